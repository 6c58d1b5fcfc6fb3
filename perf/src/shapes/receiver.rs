//! A measured program, set up for a shape, with storages of its own.

use std::cell::RefCell;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use monoio::net::TcpStream;
use tempfile::TempDir;

use super::catalogue::{Feature, Identity, Shape};
use super::rules;
use crate::fault::Fault;
use crate::fleet::INTERVAL_MS;
use crate::machine::free_address;
use crate::node::Node;
use crate::process::Process;
use crate::scrapes::{CLUSTER_LABEL, REPLICA_LABEL};
use crate::sender::{Answers, WRITE_PATH};
use crate::storage::{Storage, Tenant};
use crate::tls::{PASSWORD_HASH, Tls, USER};

pub struct Programs {
    pub highlander: PathBuf,
    pub beside: Option<PathBuf>,
    pub highlander_args: String,
    pub vmagent: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Highlander,
    /// The build of `--beside`.
    Beside,
    /// The same build as `Highlander`, whose status page nobody has open.
    WithoutPage,
    Vmagent,
    Haproxy,
}

pub struct Receiver {
    pub role: Role,
    /// One for each node.
    pub processes: Vec<Process>,
    pub addresses: Vec<SocketAddr>,
    /// The admin listener of the first node.
    pub admin: Option<SocketAddr>,
    pub storages: Vec<Storage>,
    pub answers: Rc<RefCell<Answers>>,
    /// Dropped after the processes that write there.
    folders: Vec<TempDir>,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Role::Highlander => "Highlander",
            Role::Beside => "beside",
            Role::WithoutPage => "without the page",
            Role::Vmagent => "vmagent",
            Role::Haproxy => "haproxy",
        }
    }

    pub fn is_peer(self) -> bool {
        matches!(self, Role::Vmagent | Role::Haproxy)
    }
}

impl Receiver {
    /// A peer runs once, also beside two nodes.
    pub async fn start(
        role: Role,
        shape: &Shape,
        programs: &Programs,
        tls: Option<&Tls>,
    ) -> Result<Receiver, Fault> {
        let start_storage =
            |_| Storage::start(vec![Tenant::default()], tls.map(|it| it.acceptor.clone()));
        let create_folder = |_| {
            let folder = TempDir::with_prefix("highlander-perf-")?;
            tls.map_or(Ok(()), |tls| tls.save(folder.path())).map(|()| folder)
        };
        let nodes = if role.is_peer() { 1 } else { shape.nodes };
        let mut receiver = Receiver {
            role,
            processes: Vec::new(),
            addresses: Vec::new(),
            admin: None,
            storages: (0..shape.storages).map(start_storage).collect::<Result<_, Fault>>()?,
            answers: Rc::default(),
            folders: (0..nodes).map(create_folder).collect::<Result<_, Fault>>()?,
        };
        match (role, &programs.beside) {
            (Role::Vmagent, _) => receiver.start_vmagent(shape, &programs.vmagent).await?,
            (Role::Haproxy, _) => receiver.start_haproxy().await?,
            (Role::Beside, Some(beside)) => receiver.start_nodes(shape, beside, programs).await?,
            _ => receiver.start_nodes(shape, &programs.highlander, programs).await?,
        }
        Ok(receiver)
    }

    /// Returns the sum of a figure over all nodes.
    pub fn total(&self, figure: fn(&Process) -> Result<f64, Fault>) -> Result<f64, Fault> {
        self.processes.iter().map(figure).sum()
    }

    async fn start_nodes(
        &mut self,
        shape: &Shape,
        program: &Path,
        programs: &Programs,
    ) -> Result<(), Fault> {
        let mut flags = format!("--config config.yml {}", programs.highlander_args);
        if shape.identity == Identity::Label {
            // The default, spelled out for builds up to 1.3.0, which have none.
            flags += &format!(" --replica-labels {REPLICA_LABEL} --replica-labels __replica__");
        }
        if shape.groups > 1 {
            flags += &format!(" --group-labels {CLUSTER_LABEL}");
        }
        let mut keys = String::new();
        match shape.feature {
            Some(Feature::Tls) => {
                let server = "tls_server_config: {cert_file: cert.pem, key_file: key.pem}";
                let users = format!("basic_auth_users: {{{USER}: '{PASSWORD_HASH}'}}");
                self.write("web.yml", &format!("{server}\n{users}\n"))?;
                flags += " --web-config web.yml";
                keys = format!(
                    ", tls_config: {{ca_file: cert.pem}}, \
                     basic_auth: {{username: {USER}, password: {USER}}}"
                );
            }
            Some(Feature::Queue) => keys += ", delivery: queued, queue: {dir: queue}",
            Some(Feature::Relabelling) => {
                keys = format!(", write_relabel_configs: {}", rules::yaml());
            }
            Some(Feature::Unread) => flags += " --merge off",
            _ => {}
        }
        let entries = self.urls(shape).map(|url| format!("  - {{url: '{url}'{keys}}}\n"));
        self.write("config.yml", &format!("remote_write:\n{}", String::from_iter(entries)))?;
        let folders = Vec::from_iter(self.folders.iter().map(TempDir::path));
        for Node { process, address, admin } in Node::start_all(program, &flags, &folders).await? {
            self.processes.push(process);
            self.addresses.push(address);
            self.admin.get_or_insert(admin);
        }
        Ok(())
    }

    async fn start_vmagent(&mut self, shape: &Shape, program: &Path) -> Result<(), Fault> {
        let address = free_address()?;
        // Snappy, as Highlander sends it: zstd would cost vmagent more.
        let mut flags = format!(
            "-httpListenAddr={address} -remoteWrite.forcePromProto -remoteWrite.tmpDataPath=queue \
             -streamAggr.dedupInterval={INTERVAL_MS}ms"
        );
        flags.extend(self.urls(shape).map(|url| format!(" -remoteWrite.url={url}")));
        if shape.identity == Identity::Label {
            flags += &format!(" -streamAggr.dropInputLabels={REPLICA_LABEL}");
        }
        if shape.has(Feature::Relabelling) {
            self.write("rules.yml", &rules::yaml())?;
            flags += " -remoteWrite.urlRelabelConfig=rules.yml";
        }
        if shape.has(Feature::Tls) {
            flags += &format!(
                " -tls -tlsCertFile=cert.pem -tlsKeyFile=key.pem -remoteWrite.tlsCAFile=cert.pem \
                 -httpAuth.username={USER} -httpAuth.password={USER} \
                 -remoteWrite.basicAuth.username={USER} -remoteWrite.basicAuth.password={USER}"
            );
        }
        self.start_peer(program, &flags, address).await
    }

    /// Like Highlander, haproxy forwards replica `a`, and throws the requests of `b` away.
    async fn start_haproxy(&mut self) -> Result<(), Fault> {
        let (address, storage) = (free_address()?, self.storages[0].address);
        // haproxy can only wait for a body that fits its buffer.
        let config = [
            "global",
            "  maxconn 100",
            "  tune.bufsize 262144",
            "listen push",
            &format!("  bind {address}"),
            "  mode http",
            "  timeout connect 5s",
            "  timeout client 60s",
            "  timeout server 60s",
            "  acl standby url_param(highlander_source) -m str b",
            "  http-request wait-for-body time 10s if standby",
            "  http-request return status 204 if standby",
            "  http-reuse always",
            &format!("  server storage {storage}\n"),
        ];
        self.write("haproxy.cfg", &config.join("\n"))?;
        self.start_peer(Path::new("haproxy"), "-db -f haproxy.cfg", address).await
    }

    async fn start_peer(
        &mut self,
        program: &Path,
        flags: &str,
        address: SocketAddr,
    ) -> Result<(), Fault> {
        let mut process = Process::start(self.role.name(), program, flags, self.folders[0].path())?;
        process.wait_until(async || TcpStream::connect_addr(address).await.is_ok()).await?;
        self.processes.push(process);
        self.addresses.push(address);
        Ok(())
    }

    fn urls(&self, shape: &Shape) -> impl Iterator<Item = String> {
        let scheme = if shape.has(Feature::Tls) { "https" } else { "http" };
        self.storages.iter().map(move |it| format!("{scheme}://{}{WRITE_PATH}", it.address))
    }

    /// Gives each node a file.
    fn write(&self, name: &str, content: &str) -> Result<(), Fault> {
        Ok(self.folders.iter().try_for_each(|it| fs::write(it.path().join(name), content))?)
    }
}
