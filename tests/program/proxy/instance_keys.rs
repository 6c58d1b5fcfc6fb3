//! The keys of an AWS instance outlive their end while the metadata service, a stand-in here, gives no newer ones.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::process::Program;
use crate::proxy::handover::now_ms;
use crate::proxy::storage::{Storage, Verdict, request, scrape};
use crate::support::*;

#[test]
fn ended_keys_of_an_instance_are_used_and_their_denial_costs_no_data() {
    let is_down = Arc::new(AtomicBool::new(false));
    let flag = is_down.clone();
    let service = Endpoint::start(move |got| {
        let keys = r#"{"AccessKeyId":"ENDED","SecretAccessKey":"s","Token":"t","Expiration":"2020-01-01T00:00:00Z"}"#;
        let status = if flag.load(Ordering::SeqCst) { 500 } else { 200 };
        Verdict::refuse(status, if got.head.contains("/role ") { keys } else { "role" }).answer
    });
    let storage = Storage::start(|got| {
        match got.header("Authorization").contains("=ENDED/") && !got.has("denied") {
            true => Verdict::take(),
            false => Verdict::refuse(403, "expired"),
        }
    });
    let (folder, address) = (Folder::new(), storage.endpoint.address);
    let file = folder.path().join("h.yml");
    std::fs::write(
        &file,
        format!("remote_write: [{{url: 'http://{address}', sigv4: {{region: r}}}}]"),
    )
    .expect("a new file");
    let mut command = Command::new(env!("CARGO_BIN_EXE_highlander"));
    command
        .env_clear()
        .env("AWS_EC2_METADATA_SERVICE_ENDPOINT", format!("http://{}", service.address));
    let (program, address) =
        Program::start_by(command, "", &["--config", &file.to_string_lossy(), "--merge", "off"]);
    let push = |name| {
        Client::connect(address).ask(&request("a", 1, "", &scrape(&[name], now_ms()))).status
    };
    until("the keys are used", || push("one") == 204);
    is_down.store(true, Ordering::SeqCst);
    program.line_with("its credentials: ");
    assert_eq!(["two", "denied", "denied"].map(push), [204, 503, 503]);
}
