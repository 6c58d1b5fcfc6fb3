//! A proxy that all sources share before one Highlander, with default settings.
//!
//! Highlander then sees one address, and connections that say little: nginx opens one for each
//! request, and haproxy keeps some and sends requests of all sources over each. Scrapes are further
//! apart here than `--health-expiry`, so a source that seems to have gone would be lost.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use crate::failover::fail_over;
use crate::pair::{BIGGER, Pair};
use crate::program::{Program, free_port};
use crate::prometheus::{Edition, Setup};
use crate::stage::{SERIES, Stage};
use crate::storage::Kind;

pub struct Ingress {
    program: Program,
    address: SocketAddr,
}

impl Ingress {
    /// An nginx that knows only where to send the requests. The log has the status of each answer,
    /// and the end of its connection.
    fn nginx(dir: &Path, to: SocketAddr) -> Ingress {
        let config = |address| {
            let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
                .map(|name| format!("  {name}_temp_path {name};\n"));
            format!(
                "daemon off;\nmaster_process off;\npid nginx.pid;\nevents {{}}\nhttp {{\n{}  \
                 log_format answers '$status $upstream_http_connection';\n  \
                 access_log /dev/stdout answers;\n  \
                 server {{ listen {address}; location / {{ proxy_pass http://{to}; }} }}\n}}\n",
                paths.concat()
            )
        };
        let place = format!("{}/", dir.display());
        Ingress::start(dir, "/usr/sbin/nginx", config, &["-e", "stderr", "-p", &place, "-c"])
    }

    /// An haproxy with the timeouts of its package; it has none of its own.
    pub fn haproxy(dir: &Path, to: SocketAddr) -> Ingress {
        let config = |address| {
            format!(
                "defaults\n  mode http\n  timeout connect 5s\n  timeout client 50s\n  \
                 timeout server 50s\nlisten highlander\n  bind {address}\n  server node {to}\n"
            )
        };
        Ingress::start(dir, "/usr/sbin/haproxy", config, &["-db", "-f"])
    }

    fn start(
        dir: &Path,
        binary: &str,
        config: impl FnOnce(SocketAddr) -> String,
        args: &[&str],
    ) -> Ingress {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let file = dir.join("ingress.conf");
        fs::write(&file, config(address)).expect("a configuration file");
        let file = file.display().to_string();
        let args: Vec<String> =
            args.iter().chain([&file.as_str()]).map(|arg| (*arg).to_owned()).collect();
        let mut program = Program::start(dir, "ingress", Path::new(binary), &args);
        program.await_ready(|| TcpStream::connect(address).is_ok());
        Ingress { program, address }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Runs a pair for some scrapes, in which the same source stays promoted; then that one dies. Returns
/// what still runs.
fn stay_and_fail_over(name: &'static str, ingress: fn(&Path, SocketAddr) -> Ingress) -> Pair {
    let flags = ["--health-expiry", "2s", "--health-expiry-max", "8s"];
    let stage = Stage::set(name, SERIES, Kind::OldVictoria, &flags).behind(ingress);
    let [heavy, light] = Pair::setups([Edition::Old, Edition::Old]);
    let heavy = Setup { parameters: "highlander_weight=50&highlander_source=a", ..heavy };
    let light = Setup { parameters: "highlander_source=b", ..light };
    let pair = Pair::start(stage, [heavy, light].map(|setup| Setup { scrape_seconds: 4, ..setup }));
    pair.assert_told(&[BIGGER]);
    fail_over(pair, Duration::from_secs(8))
}

#[test]
fn behind_an_nginx_the_seat_stays_until_its_source_dies_and_nothing_is_missing() {
    let pair = stay_and_fail_over("ingress-nginx", Ingress::nginx);
    let log = pair.stage.ingress.expect("it was started").program.log();
    assert!(log.contains("204 close"), "no connection for each request, but {log}");
}

#[test]
fn behind_an_haproxy_the_seat_stays_until_its_source_dies_and_nothing_is_missing() {
    stay_and_fail_over("ingress-haproxy", Ingress::haproxy);
}
