//! A real etcd, alone or in a cluster, with a login or TLS.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use highlander::base::limits::LEASE_KEYS_PER_REQUEST;
use highlander::cluster::etcd_api::{KeyNames, LeaseId, TRANSACTION_PATH};
use highlander::cluster::group_status::GroupKey;
use serde_json::{Value, json};

use crate::program::{Program, free_port, fresh_dir};

/// Debian installs it here.
const BINARY: &str = "/usr/bin/etcd";

pub struct Server {
    dir: PathBuf,
    args: Vec<String>,
    host: String,
    program: Program,
}

impl Server {
    pub fn start(test: &str) -> Server {
        Server::start_cluster(test, 1).remove(0)
    }

    /// Starts a server whose leases last 15 s, so that none runs out on a busy machine. etcd raises each
    /// lease to one and a half election timeouts, and takes up to one of them to start.
    pub fn start_with_long_leases(test: &str) -> Server {
        Server::start_with(test, 1, &["--election-timeout", "10000"]).remove(0)
    }

    /// Starts a cluster of `count` servers.
    pub fn start_cluster(test: &str, count: usize) -> Vec<Server> {
        Server::start_with(test, count, &[])
    }

    fn start_with(test: &str, count: usize, flags: &[&str]) -> Vec<Server> {
        let peers: Vec<u16> = (0..count).map(|_| free_port()).collect();
        let member = |(index, port): (usize, &u16)| format!("m{index}=http://127.0.0.1:{port}");
        let all: Vec<String> = peers.iter().enumerate().map(member).collect();
        let mut servers: Vec<Server> = (0..count)
            .map(|index| {
                let dir = fresh_dir(&format!("etcd-{test}-{index}"));
                let mut args = vec!["--name".into(), format!("m{index}")];
                args.extend(["--initial-cluster".into(), all.join(",")]);
                args.extend(flags.iter().map(|flag| flag.to_string()));
                Server::spawn(dir, peers[index], "http", args)
            })
            .collect();
        for server in &mut servers {
            server.await_health();
        }
        servers
    }

    /// Starts a single server that speaks TLS and requires client certificates.
    pub fn start_with_tls(test: &str) -> (Server, Certificates) {
        let dir = fresh_dir(&format!("etcd-{test}"));
        let files = Certificates::make(&dir);
        let peer = free_port();
        let mut args = vec!["--name".into(), "m0".into(), "--client-cert-auth".into()];
        args.extend(["--initial-cluster".into(), format!("m0=http://127.0.0.1:{peer}")]);
        for (flag, file) in [
            ("--trusted-ca-file", files.certificate("ca")),
            ("--cert-file", files.certificate("server")),
            ("--key-file", files.key("server")),
        ] {
            args.extend([flag.into(), file.display().to_string()]);
        }
        let mut server = Server::spawn(dir, peer, "https", args);
        let host = server.host();
        server.program.await_ready(|| TcpStream::connect(&host).is_ok());
        (server, files)
    }

    fn spawn(dir: PathBuf, peer: u16, scheme: &str, mut args: Vec<String>) -> Server {
        let host = format!("127.0.0.1:{}", free_port());
        let (url, peer_url) = (format!("{scheme}://{host}"), format!("http://127.0.0.1:{peer}"));
        for (flag, value) in [
            ("--data-dir", dir.join("data").display().to_string()),
            // At the default cost, a login on a busy machine takes longer than a lease lasts.
            ("--bcrypt-cost", "4".into()),
            ("--listen-client-urls", url.clone()),
            ("--advertise-client-urls", url),
            ("--listen-peer-urls", peer_url.clone()),
            ("--initial-advertise-peer-urls", peer_url),
        ] {
            args.extend([flag.into(), value]);
        }
        let program = Program::start(&dir, "etcd", Path::new(BINARY), &args);
        Server { dir, args, host, program }
    }

    pub fn host(&self) -> String {
        self.host.clone()
    }

    pub fn signal(&self, signal: rustix::process::Signal) {
        self.program.signal(signal);
    }

    pub fn kill(&mut self) {
        self.program.kill();
    }

    /// Starts the server again on its old data.
    pub fn start_again(&mut self) {
        self.program = Program::start(&self.dir, "etcd", Path::new(BINARY), &self.args);
        self.await_health();
    }

    /// Allows only `user` to use keys that begin with `prefix`; root may use all.
    pub fn enable_login(&self, user: &str, password: &str, prefix: &str) {
        for (path, body) in Server::login_requests(user, password, prefix) {
            self.post(&path, &body);
        }
    }

    /// Paths and bodies of the requests that turn logins on.
    pub fn login_requests(user: &str, password: &str, prefix: &str) -> Vec<(String, Value)> {
        use base64::Engine as _;
        let coded = |text: &str| base64::prelude::BASE64_STANDARD.encode(text);
        let after = format!("{}0", prefix.trim_end_matches('/'));
        let range = json!({
            "permType": "READWRITE", "key": coded(prefix), "range_end": coded(&after),
        });
        let requests = [
            ("user/add", json!({"name": "root", "password": "root"})),
            ("user/add", json!({"name": user, "password": password})),
            ("role/add", json!({"name": "root"})),
            ("role/add", json!({"name": "lessee"})),
            ("role/grant", json!({"name": "lessee", "perm": range})),
            ("user/grant", json!({"user": "root", "role": "root"})),
            ("user/grant", json!({"user": user, "role": "lessee"})),
            ("enable", json!({})),
        ];
        requests.map(|(path, body)| (format!("/v3/auth/{path}"), body)).into()
    }

    /// Gives keys of the nodes' cluster to another holder, without an end.
    pub fn hold(&self, keys: &[GroupKey], holder: &str) {
        let no_lease = LeaseId(0);
        for some in keys.chunks(LEASE_KEYS_PER_REQUEST) {
            let take =
                KeyNames::of("cluster").acquire_keys_request(some, holder.as_bytes(), no_lease);
            self.post(TRANSACTION_PATH, &serde_json::from_slice(&take).expect("it is JSON"));
        }
    }

    /// Counts the leases that have run out. A lease that its holder gives back is not among them.
    pub fn expired_leases(&self) -> u64 {
        let answer = ureq::get(format!("http://{}/metrics", self.host)).call();
        let metrics = answer.and_then(|mut it| it.body_mut().read_to_string()).expect("it runs");
        let name = "etcd_debugging_server_lease_expired_total ";
        metrics.lines().find_map(|it| it.strip_prefix(name)?.parse().ok()).expect("it counts them")
    }

    fn post(&self, path: &str, body: &Value) {
        let url = format!("http://{}{path}", self.host);
        let answer = ureq::post(url).send(body.to_string());
        assert!(answer.is_ok(), "{path}: {answer:?}");
    }

    fn await_health(&mut self) {
        let url = format!("http://{}/health", self.host);
        self.program.await_ready(|| {
            let answer = ureq::get(&url).call();
            let body = answer.and_then(|mut answer| answer.body_mut().read_to_string());
            body.is_ok_and(|body| body.contains("\"true\""))
        });
    }
}

/// Certificates and keys in a directory.
pub struct Certificates {
    dir: PathBuf,
}

impl Certificates {
    /// Creates the authority `ca` with `server`, `client` and `nameless`, which has no common name,
    /// and the authority `other` with `forged`.
    fn make(dir: &Path) -> Certificates {
        let files = Certificates { dir: dir.to_owned() };
        for name in ["ca", "other"] {
            files.certify(name, &["-addext", "keyUsage=critical,keyCertSign"]);
        }
        let signed = [("server", "ca"), ("client", "ca"), ("nameless", "ca"), ("forged", "other")];
        for (name, by) in signed {
            let (certificate, key) = (files.certificate(by), files.key(by));
            let (certificate, key) = (certificate.display().to_string(), key.display().to_string());
            let mut args = vec!["-CA", &certificate, "-CAkey", &key];
            args.extend(["-addext", "basicConstraints=critical,CA:FALSE"]);
            args.extend(["-addext", "subjectAltName=IP:127.0.0.1"]);
            args.extend(["-addext", "extendedKeyUsage=serverAuth,clientAuth"]);
            files.certify(name, &args);
        }
        files
    }

    pub fn certificate(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.pem"))
    }

    pub fn key(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.key"))
    }

    fn certify(&self, name: &str, args: &[&str]) {
        let subject = if name == "nameless" { "/O=none".to_owned() } else { format!("/CN={name}") };
        let made = Command::new("openssl")
            .args(["req", "-x509", "-nodes", "-days", "2", "-subj", &subject])
            .args(["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"])
            .arg("-keyout")
            .arg(self.key(name))
            .arg("-out")
            .arg(self.certificate(name))
            .args(args)
            .output()
            .expect("openssl: .ci/install brings it");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        assert!(fs::metadata(self.key(name)).is_ok());
    }
}
