//! The stand-ins of `cloud.py`, and an environment in which every address of a cloud leads to them.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::http;
use crate::program::{Program, free_port};
use crate::prometheus::peer;
use crate::proxy::{Place, Proxy};

/// The stand-ins know these two.
pub const SECRET: &str = "s3cret +/&= of the client";
pub const WORKLOAD_TOKEN: &str = "the.token.of-the-workload";

pub struct Cloud {
    _program: Program,
    pub dir: PathBuf,
    port: u16,
    tls_port: u16,
    tunnel_port: u16,
}

/// A Highlander with an admin listener. All files that it writes lie in `written`.
pub struct Node {
    pub admin: u16,
    pub written: PathBuf,
}

impl Cloud {
    /// Accepted samples go on to the storage on this port, unless it is 0.
    pub fn start(dir: &Path, storage: u16) -> Cloud {
        let names = ["127.0.0.1", "issuer.test", "storage.test", "login.microsoftonline.com"];
        let made =
            rcgen::generate_simple_self_signed(names.map(String::from)).expect("a certificate");
        let files = [
            ("cloud.crt", made.cert.pem()),
            ("cloud.key", made.signing_key.serialize_pem()),
            ("secret", format!("{SECRET}\n")),
            ("workload-token", WORKLOAD_TOKEN.into()),
            ("requests.jsonl", String::new()),
        ];
        files.iter().for_each(|(name, text)| fs::write(dir.join(name), text).expect("a new file"));
        let [port, tls_port, tunnel_port] = [(); 3].map(|()| free_port());
        let mut args = vec!["-i".into(), peer("python/bin/python").display().to_string()];
        args.push(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/cloud.py").into());
        args.extend([port, tls_port, tunnel_port, storage].map(|it| it.to_string()));
        let mut program = Program::start(dir, "cloud", Path::new("/usr/bin/env"), &args);
        program.await_ready(|| TcpStream::connect(("127.0.0.1", port)).is_ok());
        Cloud { _program: program, dir: dir.to_owned(), port, tls_port, tunnel_port }
    }

    /// Puts addresses, folder and secret of the stand-ins into a text.
    pub fn fill(&self, text: &str) -> String {
        let [plain, tls, tunnel] =
            [self.port, self.tls_port, self.tunnel_port].map(|it| format!("127.0.0.1:{it}"));
        let text = text.replace("$PLAIN", &plain).replace("$TLS", &tls).replace("$TUNNEL", &tunnel);
        text.replace("$DIR", &self.dir.display().to_string()).replace("$SECRET", SECRET)
    }

    /// Returns a command that starts a program with these variables, and with none of the machine's.
    pub fn environment(&self, variables: &[&str]) -> Vec<String> {
        let always = [
            "/usr/bin/env",
            "-i",
            "HOME=$DIR",
            "SSL_CERT_FILE=$DIR/cloud.crt",
            "HTTP_PROXY=http://$PLAIN",
            "HTTPS_PROXY=http://$TUNNEL",
            "AWS_ENDPOINT_URL_STS=http://$PLAIN/sts/",
            "AWS_EC2_METADATA_SERVICE_ENDPOINT=http://$PLAIN",
            "AZURE_AUTHORITY_HOST=https://$TLS/",
            "AZURE_POD_IDENTITY_AUTHORITY_HOST=http://$PLAIN",
        ];
        always.iter().chain(variables).map(|it| self.fill(it)).collect()
    }

    /// Starts a Highlander with this section `remote_write`.
    pub fn proxy(&self, name: &str, endpoints: &str, variables: &[&str]) -> (Proxy, Node) {
        let (file, written) = (self.dir.join(format!("{name}.yml")), self.dir.join(name));
        let (address, admin) = (([127, 0, 0, 1], free_port()).into(), free_port());
        fs::create_dir(&written).expect("a new folder");
        let own = format!(
            "listen: {address}\nlog_level: debug\nhold_dir: {name}/hold\nstate: {name}/state"
        );
        fs::write(&file, self.fill(&format!("{own}\nremote_write:\n{endpoints}")))
            .expect("a new file");
        let args = vec![
            "--config".into(),
            file.display().to_string(),
            "--admin".into(),
            format!("127.0.0.1:{admin}"),
        ];
        let place = Place {
            dir: self.dir.clone(),
            name: name.into(),
            address,
            by: self.environment(variables),
            args,
        };
        (Proxy::start_at(place), Node { admin, written })
    }

    /// Returns all requests so far. One that is being written is left out.
    pub fn requests(&self) -> Vec<Value> {
        let lines = fs::read_to_string(self.dir.join("requests.jsonl")).expect("it was made");
        lines.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    pub fn set(&self, switch: &str, is_on: bool) {
        let path = self.dir.join(switch);
        if is_on { fs::write(path, "") } else { fs::remove_file(path) }.expect("a file of ours");
    }

    /// Returns all that was configured or issued as a secret.
    pub fn secrets(&self) -> Secrets {
        let requests = self.requests();
        let issued = requests.iter().filter_map(|it| it["issued"].as_array()).flatten();
        let logins = requests.iter().flat_map(|it| {
            ["authorization", "proxy-authorization"].map(|name| &it["headers"][name])
        });
        let logins = logins.filter_map(|it| it.as_str()?.strip_prefix("Basic "));
        let known = [SECRET, "s3cret", WORKLOAD_TOKEN, "secret/of+"];
        Secrets(
            issued.filter_map(Value::as_str).chain(logins).chain(known).map(String::from).collect(),
        )
    }

    /// Searches files, log, status and metrics for secrets.
    pub fn assert_no_secret_in(&self, proxy: &Proxy, node: &Node, seen_before: &str) {
        let mut texts = node.files();
        assert!(!texts.is_empty(), "the proxy has written no file");
        texts.push(("the log".to_owned(), (proxy.log() + seen_before).into_bytes()));
        texts
            .extend(["/status", "/metrics"].map(|it| {
                (it.to_owned(), http::get(node.admin, it).expect("a page").into_bytes())
            }));
        let secrets = self.secrets();
        for (place, text) in &texts {
            assert_eq!(secrets.first_in(text), None, "in {place}");
        }
    }
}

impl Node {
    /// Returns the path and the bytes of each file that the node has written.
    pub fn files(&self) -> Vec<(String, Vec<u8>)> {
        let (mut files, mut folders) = (Vec::new(), vec![self.written.clone()]);
        while let Some(folder) = folders.pop() {
            for path in fs::read_dir(folder).expect("a folder").flatten().map(|it| it.path()) {
                match path.is_dir() {
                    true => folders.push(path),
                    // The proxy deletes files while this looks.
                    false => {
                        files.push((path.display().to_string(), fs::read(path).unwrap_or_default()))
                    }
                }
            }
        }
        files
    }
}

pub struct Secrets(BTreeSet<String>);

impl Secrets {
    /// Returns a secret whose beginning is in the text.
    pub fn first_in(&self, text: &[u8]) -> Option<&String> {
        let is_in = |secret: &&String| {
            memchr::memmem::find(text, &secret.as_bytes()[..secret.len().min(24)]).is_some()
        };
        self.0.iter().find(is_in)
    }
}
