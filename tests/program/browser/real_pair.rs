//! The page before real Prometheus servers, with a Prometheus as the storage.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::driver::Browser;
use crate::program::{Program, free_port, fresh_dir};
use crate::support::Endpoint;

/// Long beside the second that survey and page each take, also on a busy machine.
const SCRAPE_SECONDS: u64 = 15;

fn prometheus(dir: &Path, name: &str, port: u16, config: &str) -> Program {
    let file = dir.join(format!("{name}.yml"));
    std::fs::write(&file, config).expect("a new file");
    let args = [
        format!("--config.file={}", file.display()),
        format!("--storage.tsdb.path={}", dir.join(name).display()),
        format!("--web.listen-address=127.0.0.1:{port}"),
        "--web.enable-remote-write-receiver".into(),
    ];
    let mut program = Program::start(dir, name, Path::new("/usr/bin/prometheus"), &args);
    program.await_ready(|| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok());
    program
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn an_unreachable_target_is_named_within_three_scrapes_and_a_refused_group_comes_first() {
    // Relaxed, here and below: lone values.
    let (is_cut, failed) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let shared = (is_cut.clone(), failed.clone());
    let exporter = Endpoint::start(move |got| {
        let fails = shared.0.load(Ordering::Relaxed) && got.head.starts_with("GET /a/host9 ");
        shared.1.fetch_add(usize::from(fails), Ordering::Relaxed);
        let status = if fails { "503 No" } else { "200 OK" };
        format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: 7\r\n\r\nload 1\n"
        )
        .into()
    });
    let dir = fresh_dir("browser-real");
    let [storage, listen, admin] =
        [(); 3].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
    let _storage = prometheus(&dir, "storage", storage.port(), "");
    let args = format!("--listen {listen} --admin {admin} --remote http://{storage}");
    let args: Vec<String> = args.split(' ').map(str::to_owned).collect();
    let mut proxy =
        Program::start(&dir, "proxy", Path::new(env!("CARGO_BIN_EXE_highlander")), &args);
    proxy.await_ready(|| TcpStream::connect(admin).is_ok());
    let _replicas = [("a", 50), ("b", 10)].map(|(name, weight)| {
        let target = |host| {
            let labels = format!("instance: '{host}:9100', __metrics_path__: /{name}/{host}");
            format!("  - {{targets: ['{}'], labels: {{{labels}}}}}\n", exporter.address)
        };
        // The second group writes to the path of another kind of storage.
        let write = |(path, group)| {
            format!(
                "- url: http://{listen}/api/v1/{path}?highlander_group={group}&highlander_source={name}\
                 &highlander_weight={weight}\n  queue_config: {{batch_send_deadline: 1s}}\n"
            )
        };
        let config = format!(
            "scrape_configs:\n- job_name: node\n  scrape_interval: {SCRAPE_SECONDS}s\n  static_configs:\n{}\
             remote_write:\n{}",
            ["host1", "host9"].map(target).concat(),
            [("write", "pair"), ("push", "wrong")].map(write).concat()
        );
        prometheus(&dir, name, free_port(), &config)
    });
    let browser = Browser::start(&dir);
    browser.open(&format!("http://{admin}/"));
    browser.until("document.querySelector('.group .why')?.textContent.match(/answers 404 for http:.*: 404 page not found/) != null");
    assert!(browser.holds("document.querySelector('.group .name').textContent === 'wrong'"));
    browser.until_text("Samples in group 'wrong' are being lost");
    browser.until("document.querySelector('#losses code').textContent.includes('job=\"node\"')");
    browser.run("document.querySelector('#details').open = true");
    browser.run(r#"document.querySelector('#series').value = 'up{instance="host9:9100"}'"#);
    browser.click("#question button");
    for known in
        ["'a' sends it", "'b' sends it", "its interval is 15s", "stored last: a sample of 'a'"]
    {
        browser.until_text(known);
    }
    is_cut.store(true, Ordering::Relaxed);
    let named =
        "In group 'pair', 'b' has 1 target that 'a' lacks: node / host9:9100, unreachable since";
    crate::support::until("a scrape fails", || failed.load(Ordering::Relaxed) > 0);
    browser.until_text(named);
    assert!(failed.load(Ordering::Relaxed) <= 3);
    browser.assert_no_errors();
}
