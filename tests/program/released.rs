//! Files and datagrams of released builds (`tests/released`), read by the build under test.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use highlander::cluster::message::ClusterMessage;
use highlander::wire::seal::{ClusterKeys, Seal};

use crate::proxy::handover::stored;
use crate::proxy::hold_dir::holding;
use crate::support::{Endpoint, Folder, Proxy, remote_write, until};

/// The folders that have this file.
fn releases(file: &str) -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let entries = fs::read_dir(root).expect("the folder is there").flatten();
    let folders: Vec<PathBuf> =
        entries.map(|it| it.path()).filter(|it| it.join(file).exists()).collect();
    assert!(!folders.is_empty());
    folders
}

/// A copy of the files that a release has stored.
fn unpack(archive: &Path) -> Folder {
    let folder = Folder::new();

    let unpacked =
        Command::new("tar").arg("xzf").arg(archive).arg("-C").arg(folder.path()).status();
    assert!(unpacked.expect("each Debian has tar").success());
    folder
}

fn sha256(bytes: &[u8]) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs tar")]
fn a_queue_of_each_release_is_sent_whole_and_in_order() {
    for release in releases("stored.tar.gz") {
        let (folder, endpoint) = (unpack(&release.join("stored.tar.gz")), Endpoint::storage());
        let config = format!(
            "remote_write:\n- url: http://{}/api/v1/write\n  name: store\n  delivery: queued\n  \
             queue: {{dir: queue}}\n",
            endpoint.address
        );
        let path = folder.path().join("highlander.yml");
        fs::write(&path, config).expect("it is ours");
        let sums = fs::read_to_string(folder.path().join("sha256")).expect("it was unpacked");
        let sums: Vec<&str> = sums.lines().collect();
        assert!(sums.len() >= 300, "{release:?}");
        let proxy = Proxy::with("auto", endpoint.address, |cli| {
            cli.remote = None;
            cli.config = Some(path.display().to_string());
        });
        until("all of the queue is sent", || endpoint.got().len() >= sums.len());
        proxy.running.stop();
        let got = endpoint.got();
        let bodies: Vec<String> = got.iter().map(|got| sha256(&got.body)).collect();
        assert_eq!(bodies, sums, "{release:?}");
        assert!(got.iter().all(|got| got.head.to_lowercase().contains("x-scope-orgid: team\r\n")));
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs tar")]
fn after_a_state_file_of_each_release_the_promoted_source_comes_first() {
    for release in releases("stored.tar.gz") {
        let (folder, endpoint) = (unpack(&release.join("stored.tar.gz")), Endpoint::storage());
        let proxy = Proxy::with("auto", endpoint.address, |cli| {
            cli.state = Some(folder.path().join("promoted").display().to_string());
        });
        let from = |source: &str| {
            let request = remote_write(source, 50, "prometheus.WriteRequest", b"");
            let request = String::from_utf8(request).expect("it is text");
            request.replace("Host:", "X-Scope-OrgID: team\r\nHost:").into_bytes()
        };
        assert_eq!(proxy.connect().ask(&from("b")).status, 503, "{release:?}");
        assert_eq!(proxy.connect().ask(&from("a")).status, 204, "{release:?}");
        assert_eq!(endpoint.got().len(), 1);
    }
}

#[test]
fn datagrams_of_each_release_are_understood_and_written_alike() {
    for release in releases("datagrams") {
        let text = fs::read_to_string(release.join("datagrams")).expect("it is there");
        let (key, datagrams) = text.split_once('\n').expect("a key, and then datagrams");
        let seal = Seal::with_keys(&ClusterKeys::parse(key).expect("it is a key"), "highlander");
        let mut kinds = BTreeSet::new();
        for line in datagrams.lines() {
            let datagram = BASE64_STANDARD.decode(line).expect("it is base64");
            let (_, payload) = seal.open(&datagram).expect("its key is the first line");
            let message = ClusterMessage::decode(&payload).expect("its version is known");
            assert_eq!(message.encode(), payload, "{message:?}");
            kinds.insert(payload[0]);
        }
        assert!(kinds.len() >= 5, "only messages of the kinds {kinds:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs tar")]
fn held_requests_of_each_release_are_sent_from_where_the_promoted_source_has_ended() {
    for release in releases("hold.tar.gz") {
        let (folder, endpoint) = (unpack(&release.join("hold.tar.gz")), Endpoint::storage());
        let due = fs::read_to_string(folder.path().join("due")).expect("it was unpacked");
        let due: Vec<(i64, f64)> =
            due.lines().map(|it| (it.parse().expect("a time"), 2.0)).collect();
        let _proxy = Proxy::with("auto", endpoint.address, holding(&folder));
        until("the held requests are sent", || stored(&endpoint).len() >= due.len().max(1));
        assert_eq!(stored(&endpoint), due, "{release:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs tar")]
fn hours_of_a_standbys_backlog_of_each_release_are_sent_whole_and_in_order() {
    for release in releases("backlog.tar.gz") {
        let (folder, endpoint) = (unpack(&release.join("backlog.tar.gz")), Endpoint::storage());
        let due = fs::read_to_string(folder.path().join("due")).expect("it was unpacked");
        let due: Vec<(i64, f64)> =
            due.lines().map(|it| (it.parse().expect("a time"), 2.0)).collect();
        assert!(due[due.len() - 1].0 - due[0].0 > 2 * 3_600_000, "{release:?}");
        let _proxy = Proxy::with("auto", endpoint.address, holding(&folder));
        until("the backlog is sent", || stored(&endpoint).last() == due.last());
        // Rounds from before the backlog may come first.
        let backlog = stored(&endpoint).into_iter().skip_while(|it| it.0 < due[0].0);
        assert_eq!(Vec::from_iter(backlog), due, "{release:?}");
    }
}
