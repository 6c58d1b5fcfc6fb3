//! The files of `dist/release`: the chart's two pods run the image between a real pair and an
//! `https://` storage. `tests/program/package.rs` installs the Debian package.
//!
//! The test does the kubelet's part: it turns the rendered pod into a bundle for runc, without
//! resource limits and seccomp profile. Crun would refuse machines with both versions of cgroups.

use std::fs::{self, Permissions};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::Site;
use crate::namespaces::{Network, STORAGE_IP};
use crate::pair::SETTLED_SCRAPES;
use crate::program::{Program, fresh_dir};
use crate::prometheus::{Batches, Prometheus, SCRAPE_MS, Setup, peer};
use crate::signals::Signals;
use crate::stage::{SERIES, note};
use crate::storage::{Kind, Storage};
use crate::target::{Target, now_ms};
use crate::verdict::{ADDED, Expected, Replicas, Verdict};
use crate::wait::{arrived, await_that};
use crate::{http, yaml};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const ARCH: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
/// The pods' search domain: the chart names the nodes without it.
const DOMAIN: &str = "default.svc.cluster.test";

#[test]
fn a_pair_writes_through_the_released_image_and_chart_to_https_until_sigterm() {
    let dir = fresh_dir("release");
    release(&dir);
    assert_files(&dir);
    let chart = Chart::render(&dir);
    Network::within("release", 2, |network| {
        let storage = Storage::start(&dir, Kind::OldVictoria);
        let (_tls, certificate) = terminate_tls(&dir, &storage);
        let _dns = serve_names(&dir, network);
        let mut pods =
            [0, 1].map(|it| Pod::start(&dir, it, &network.site(it), &chart, &certificate));
        for pod in &mut pods {
            pod.await_cluster();
            pod.assert_confined();
        }
        fail_over(&dir, &pods, &storage);
        let grace = Duration::from_secs(number(&chart.pod()["terminationGracePeriodSeconds"]));
        for pod in &mut pods {
            // Runc passes the signal on to process 1, and returns its exit code.
            assert_eq!(pod.runc.stop(grace).code(), Some(0));
        }
    });
}

fn release(dir: &Path) {
    // Xz would take longer than all the rest.
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/dist/release"));
    command.env("DPKG_DEB_COMPRESSOR_TYPE", "none");
    output(command.arg(dir).arg(env!("CARGO_BIN_EXE_highlander")));
}

fn assert_files(dir: &Path) {
    let name = format!("highlander-{VERSION}");
    let (top, licenses) = (format!("{name}-linux-{ARCH}"), format!("{name}-{ARCH}-licenses.txt"));
    let checked = shell(dir, "LC_ALL=C sha256sum --check SHA256SUMS");
    for file in [
        &format!("{top}.tar.gz"),
        &format!("highlander_{VERSION}_{ARCH}.deb"),
        &format!("{name}-{ARCH}.oci.tar"),
        &format!("{name}.tgz"),
        &licenses,
    ] {
        assert!(checked.contains(&format!("{file}: OK\n")), "{file}: {checked}");
    }

    let version = shell(dir, &format!("tar -xf {top}.tar.gz && {top}/bin/highlander --version"));
    assert!(version.starts_with(&format!("highlander {VERSION} (")), "{version}");
    for file in [
        "man/man1/highlander.1.gz",
        "bash-completion/completions/highlander",
        "zsh/site-functions/_highlander",
        "fish/vendor_completions.d/highlander.fish",
        "doc/highlander/licenses.txt",
        "doc/highlander/CHANGELOG.md",
    ] {
        assert!(dir.join(&top).join("share").join(file).is_file(), "{file}");
    }

    let licenses = fs::read_to_string(dir.join(licenses)).expect("a text");
    for part in ["\nmonoio-", "\nfxhash-", "/zstd/LICENSE", "\nlibc6 ", "\nca-certificates "] {
        assert!(licenses.contains(part), "{part}");
    }
    assert!(!licenses.contains("\ncriterion-"), "only benchmarks link it");
}

/// Each replica writes to another pod, the promoted one dies, and each scrape is stored once.
fn fail_over(dir: &Path, pods: &[Pod; 2], storage: &Storage) {
    let target = Target::start(SERIES);
    let signals = Signals::watch_at(dir, pods.iter().map(|it| (it.admin(), it.runc.log_file())));
    let setup = |replica, replica_label| Setup {
        batches: Batches::EachScrape,
        replica_label,
        ..Setup::new(replica, "")
    };
    let writes = pods.each_ref().map(|pod| [SocketAddr::new(pod.ip, 9091)]);
    let first = Prometheus::start(dir, &setup(1, "a"), &target, &writes[0]);
    storage.await_fresh();
    let from_ms = now_ms();
    let second = Prometheus::start_apart(dir, &mut setup(2, "b"), &[1], &target, &writes[1]);
    await_that("the standby has sent", || second.has_sent());
    target.await_scrapes(2, SETTLED_SCRAPES);
    first.assert_nothing_failed();
    first.kill();
    storage.await_run_of(2);

    let expected = Expected {
        series: SERIES + ADDED.len(),
        replicas: Replicas::Exactly(&[1, 2]),
        scrapes: target.scrapes(),
        scrape_ms: SCRAPE_MS,
        from_ms,
        to_ms: now_ms(),
    };
    let look = || Verdict::of(&storage.samples(), &expected);
    let verdict = arrived(Batches::EachScrape.arrival_max(), look, |it| it.missing() > 0);
    note("release", &verdict);
    verdict.assert_whole();
    second.assert_nothing_failed();
    signals.explain(&["lost_standby", "HighlanderNoStandby"]);
    signals.assert_quiet();
}

/// Starts an haproxy as `https://storage`, and returns its certificate too.
fn terminate_tls(dir: &Path, storage: &Storage) -> (Program, String) {
    let signed = rcgen::generate_simple_self_signed(["storage".to_owned()]).expect("a certificate");
    let certificate = signed.cert.pem();
    write(&dir.join("tls.pem"), &(signed.signing_key.serialize_pem() + &certificate));
    let config = format!(
        "defaults\n  timeout connect 1m\n  timeout client 5m\n  timeout server 5m\n\
         listen tls\n  bind {STORAGE_IP}:443 ssl crt tls.pem\n  server storage 127.0.0.1:{}\n",
        storage.port()
    );
    write(&dir.join("tls.conf"), &config);
    let args = ["-db", "-f", "tls.conf"].map(String::from);
    let mut haproxy = Program::start(dir, "tls", Path::new("/usr/sbin/haproxy"), &args);
    haproxy.await_ready(|| TcpStream::connect((STORAGE_IP, 443)).is_ok());
    (haproxy, certificate)
}

/// Starts a DNS server that knows only the storage and the pods.
fn serve_names(dir: &Path, network: &Network) -> Program {
    let flags = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"];
    let mut args = flags.map(String::from).to_vec();
    args.extend(["--local=/#/".into(), format!("--host-record=storage.{DOMAIN},{STORAGE_IP}")]);
    for (index, Site { ip, .. }) in network.sites().iter().enumerate() {
        args.push(format!("--host-record=highlander-{index}.highlander-nodes.{DOMAIN},{ip}"));
    }
    let mut dnsmasq = Program::start(dir, "dns", Path::new("/usr/sbin/dnsmasq"), &args);
    dnsmasq.await_ready(|| TcpStream::connect((STORAGE_IP, 53)).is_ok());
    dnsmasq
}

/// The objects of the released chart.
struct Chart(Vec<Value>);

impl Chart {
    fn render(dir: &Path) -> Chart {
        let mut helm = Command::new(peer("helm"));
        helm.args(["template", "highlander"]).arg(dir.join(format!("highlander-{VERSION}.tgz")));
        helm.args(["--set", "remoteWrite[0].url=https://storage/api/v1/write"]);
        Chart(yaml::documents(&output(&mut helm)))
    }

    fn object(&self, kind: &str, name: &str) -> &Value {
        let found = self.0.iter().find(|it| it["kind"] == kind && it["metadata"]["name"] == name);
        found.unwrap_or_else(|| panic!("no {kind} {name}"))
    }

    fn pod(&self) -> &Value {
        &self.object("StatefulSet", "highlander")["spec"]["template"]["spec"]
    }

    fn container(&self) -> &Value {
        &self.pod()["containers"][0]
    }

    /// Applies the pod's settings to the runtime configuration that umoci derived from the image.
    fn configure(&self, bundle: &Path, ip: IpAddr) {
        let file = bundle.join("config.json");
        let config = fs::read(&file).expect("umoci writes it");
        let mut config: Value = serde_json::from_slice(&config).expect("JSON");
        let (user, rights) = (&self.pod()["securityContext"], &self.container()["securityContext"]);
        config["root"]["readonly"] = rights["readOnlyRootFilesystem"].clone();

        let process = &mut config["process"];
        assert_eq!(process["user"], json!({"uid": user["runAsUser"], "gid": user["runAsGroup"]}));
        assert_eq!(rights["capabilities"], json!({"drop": ["ALL"]}));
        process["capabilities"] = json!({});
        process["noNewPrivileges"] = json!(rights["allowPrivilegeEscalation"] == false);
        process["terminal"] = json!(false);
        process["rlimits"] = json!([]);
        for arg in list(&self.container()["args"]) {
            let arg = text(arg).replace("$(POD_IP)", &ip.to_string());
            list_mut(&mut process["args"]).push(json!(arg));
        }

        // Runc is started in the pod's network.
        list_mut(&mut config["linux"]["namespaces"]).retain(|it| it["type"] != "network");
        let mut bind = |from: &Path, to: &str, access: &str| {
            let mount = json!({"source": from, "destination": to, "options": ["bind", access]});
            list_mut(&mut config["mounts"]).push(mount);
        };
        let resolver = bundle.join("resolv.conf");
        write(&resolver, &format!("nameserver {STORAGE_IP}\nsearch {DOMAIN}\noptions ndots:5\n"));
        self.give(&resolver, 0o644);
        bind(&resolver, "/etc/resolv.conf", "ro");
        for mount in list(&self.container()["volumeMounts"]) {
            let access = if mount["readOnly"] == true { "ro" } else { "rw" };
            bind(&self.volume(bundle, text(&mount["name"])), text(&mount["mountPath"]), access);
        }
        write(&file, &config.to_string());
    }

    /// Creates the folder of a volume, with its files.
    fn volume(&self, bundle: &Path, name: &str) -> PathBuf {
        let folder = bundle.join(name);
        fs::create_dir(&folder).expect("a new folder");
        self.give(&folder, 0o2777);
        let volume = list(&self.pod()["volumes"]).iter().find(|it| it["name"] == name);
        let volume = volume.expect("each mount has a volume");
        let (files, mode) = if let Some(map) = volume.get("configMap") {
            (&self.object("ConfigMap", text(&map["name"]))["data"], 0o644)
        } else if let Some(secret) = volume.get("secret") {
            let mode = u32::from_str_radix(text(&secret["defaultMode"]), 8).expect("octal");
            (&self.object("Secret", text(&secret["secretName"]))["stringData"], mode)
        } else {
            assert!(volume["emptyDir"].is_object(), "{volume}");
            return folder;
        };
        for (name, content) in files.as_object().expect("files by name") {
            write(&folder.join(name), text(content));
            self.give(&folder.join(name), mode);
        }
        folder
    }

    /// Gives a file to root and the pod's `fsGroup`.
    fn give(&self, file: &Path, mode: u32) {
        let group = number(&self.pod()["securityContext"]["fsGroup"]) as u32;
        chown(file, Some(0), Some(group)).expect("root may");
        fs::set_permissions(file, Permissions::from_mode(mode)).expect("root may");
    }
}

struct Pod {
    runc: Program,
    bundle: PathBuf,
    id: String,
    ip: IpAddr,
}

impl Pod {
    fn start(dir: &Path, index: usize, site: &Site, chart: &Chart, certificate: &str) -> Pod {
        // The id names a cgroup, which all test runs on this machine can see.
        let id = format!("highlander-{index}-{}", std::process::id());
        shell(dir, "mkdir -p image && tar -xf highlander-*.oci.tar -C image");
        let image = text(&chart.container()["image"]);
        shell(dir, &format!("umoci unpack --image image:{image} {id}"));
        let bundle = dir.join(&id);
        let state = fs::metadata(bundle.join("rootfs/var/lib/highlander")).expect("a folder");
        assert_eq!((state.uid(), state.gid(), state.mode() & 0o777), (65532, 65532, 0o755));

        // No public CA signs for a test. A `ca_file` would not show that the image's CAs are read.
        let trusted = bundle.join("rootfs/etc/ssl/certs/ca-certificates.crt");
        let public = fs::read_to_string(&trusted).expect("the image has CAs");
        let mozilla = fs::read_dir("/usr/share/ca-certificates/mozilla").expect("Debian's CAs");
        assert_eq!(public.matches("BEGIN CERTIFICATE").count(), mozilla.count());
        write(&trusted, &(public + certificate));

        chart.configure(&bundle, site.ip);
        // If the test is killed, SIGTERM reaches the container. SIGKILL would end only runc.
        let run = ["setpriv", "--pdeathsig", "TERM", "runc", "--root", "runc", "run", &id];
        let args = [&site.by[1..], &run.map(String::from)].concat();
        let runc = Program::start(&bundle, "pod", Path::new(&site.by[0]), &args);
        Pod { runc, bundle, id, ip: site.ip }
    }

    fn admin(&self) -> SocketAddr {
        SocketAddr::new(self.ip, 9092)
    }

    /// Waits until the pod is ready and has found the other by its name.
    fn await_cluster(&mut self) {
        let admin = self.admin();
        let has_both = |metrics: String| metrics.contains("\nhighlander_cluster_members 2\n");
        self.runc.await_ready(|| {
            http::get_at(admin, "/-/ready").is_ok()
                && http::get_at(admin, "/metrics").is_ok_and(has_both)
        });
    }

    /// Asks the kernel for the user, the capabilities and the root of the running program.
    fn assert_confined(&self) {
        let state = output(self.control().args(["state", &self.id]));
        let state: Value = serde_json::from_str(&state).expect("JSON");
        let process = PathBuf::from(format!("/proc/{}", state["pid"]));
        let status = fs::read_to_string(process.join("status")).expect("it runs");
        for line in ["Uid:\t65532\t", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1"] {
            assert!(status.contains(line), "{status}");
        }
        let mounts = fs::read_to_string(process.join("mountinfo")).expect("it runs");
        assert!(mounts.contains("/rootfs / ro"), "{mounts}");
    }

    fn control(&self) -> Command {
        let mut runc = Command::new("runc");
        runc.arg("--root").arg(self.bundle.join("runc"));
        runc
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        let _ = self.control().args(["delete", "--force", &self.id]).output();
    }
}

fn shell(dir: &Path, line: &str) -> String {
    output(Command::new("sh").args(["-c", line]).current_dir(dir))
}

/// Asserts success and returns the standard output.
fn output(command: &mut Command) -> String {
    let output = command.output().expect(".ci/install brings it");
    let [out, err] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "{command:?}: {}\n{out}{err}", output.status);
    out.into_owned()
}

fn write(file: &Path, content: &str) {
    fs::write(file, content).expect("a writable folder");
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a text")
}

fn number(value: &Value) -> u64 {
    value.as_u64().expect("a number")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

fn list_mut(value: &mut Value) -> &mut Vec<Value> {
    value.as_array_mut().expect("a list")
}
