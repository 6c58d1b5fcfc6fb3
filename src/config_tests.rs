//! Tests of command lines and configuration files.

use super::*;
use crate::base::limits::{HOLD_BYTES_MAX, HOLD_WINDOW};
use crate::base::secret::Secret;
use crate::base::time::Millis;
use crate::cli::CommandLine;
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::election::source::MergeMode;

fn faults(cli: Cli) -> Vec<String> {
    Config::from_cli(&cli).expect_err("it is faulty")
}

fn some(text: &str) -> Option<String> {
    Some(text.to_owned())
}

#[test]
fn the_defaults_are_those_of_the_original() {
    let config = Config::from_cli(&Cli::default()).expect("the defaults are good");
    assert_eq!(config.settings.listen, ["0.0.0.0:9091".parse().expect("an address")]);
    assert_eq!(config.endpoints[0].url, "http://localhost:9090");
    assert_eq!((config.endpoints[0].host.as_str(), config.endpoints[0].port), ("localhost", 9090));
    assert_eq!(config.settings.health_tick, Millis(1000));
    assert_eq!(config.settings.health_expiry, Millis(5000));
    assert_eq!(config.settings.instance_id.len(), 16);
}

#[test]
fn every_fault_is_named_at_once() {
    let found = faults(Cli {
        listen: vec!["nowhere".into(), "127.0.0.1:1".into(), "127.0.0.1:1".into()],
        remote: some("ftp://x"),
        health_tick: some("0s"),
        health_expiry: some("soon"),
        driver: some("kqueue"),
        cores: some("1025"),
        max_groups: some("10001"),
        max_sources: some("0"),
        max_body: some("big"),
        remote_password: Some(Secret("x".into())),
        cluster_bind: some("0.0.0.0:6746"),
        cluster_advertise: some("10.0.0.1"),
        instance_id: some("a\r\nb"),
        ..Cli::default()
    });
    let flags = [
        "--listen 'nowhere'",
        "--listen '127.0.0.1:1'",
        "--remote 'ftp",
        "--health-tick ",
        "--health-expiry 'soon'",
        "--driver 'kqueue'",
        "--cores '1025' is more than 1024",
        "--max-groups '10001' is more than 10000",
        "--max-sources '0' is not a whole number of at least 1",
        "--max-body 'big'",
        "--remote-password needs",
        "--cluster-bind '0.0.0.0:6746' is no loopback",
        "--instance-id",
    ];
    for flag in flags {
        let named = found.iter().filter(|fault| fault.starts_with(flag)).count();
        assert_eq!(named, 1, "{flag}: {found:?}");
    }
    assert_eq!(found.len(), flags.len(), "{found:?}");
}

#[test]
fn how_many_groups_and_sources_there_may_be_is_read_and_bounded() {
    let of = |groups: &str, sources: &str, bind: Option<&str>| {
        let cli = Cli {
            max_groups: some(groups),
            max_sources: some(sources),
            cluster_bind: bind.map(str::to_owned),
            ..Cli::default()
        };
        Config::from_cli(&cli)
            .map(|config| (config.settings.max_groups, config.settings.max_sources))
    };
    assert_eq!(of("10000", "1000", None), Ok((10_000, 1000)));
    assert_eq!(of("1000", "1", Some("127.0.0.1")), Ok((1000, 1)));
    let config = Config::from_cli(&Cli::default()).expect("the defaults are good");
    assert_eq!((config.settings.max_groups, config.settings.max_sources), (1000, 64));
    let fault = |groups, sources, bind| of(groups, sources, bind).expect_err("it is faulty");
    assert_eq!(fault("1", "1001", None), ["--max-sources '1001' is more than 1000"]);
    let in_cluster = fault("1001", "1", Some("127.0.0.1"));
    assert_eq!(in_cluster, ["--max-groups is more than the 1000 that a cluster can have"]);
}

#[test]
fn a_cluster_is_read_from_its_flags() {
    let config = Config::from_cli(&Cli {
        cluster_bind: some("127.0.0.1"),
        cluster_connect: vec!["a:1, b ".into(), "[::1]:7,::1,".into()],
        cluster_size: some("3"),
        cluster_mode: some("mirror"),
        ..Cli::default()
    });
    let cluster = config.expect("good flags").cluster.expect("a cluster");
    let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
    assert_eq!((cluster.bind, cluster.advertise), (local(6746), local(6746)));
    let peers: Vec<(&str, u16)> =
        cluster.peers.iter().map(|(host, port)| (host.as_str(), *port)).collect();
    assert_eq!(peers, [("a", 1), ("b", 6746), ("::1", 7), ("::1", 6746)]);
    assert_eq!((cluster.size, cluster.mode), (Some(3), ClusterMode::Mirror));
    assert_eq!((cluster.name.as_str(), cluster.keys), ("highlander", None));
    assert_eq!(Config::from_cli(&Cli::default()).expect("no flags").cluster, None);
    let file = pem_files();
    for urls in [
        &["etcds://a:2379,[::1]:7/"][..],
        &[" ETCDS://a:2379, [::1]:7"],
        &["etcds://a:2379/ etcds://[::1]:7/"],
        &["etcds://a:2379", "etcds://[::1]:7"],
        &["https://a:2379", "[::1]:7"],
    ] {
        let config = Config::from_cli(&Cli {
            cluster_bind: some("127.0.0.1"),
            cluster_lease: urls.iter().map(|url| (*url).to_owned()).collect(),
            cluster_lease_ca_file: file("certificate"),
            ..Cli::default()
        });
        let etcd = config.expect("good flags").cluster.and_then(|cluster| cluster.etcd);
        let etcd = etcd.expect("an etcd");
        assert_eq!(etcd.hosts, ["a:2379", "[::1]:7"], "{urls:?}");
        assert!(etcd.tls.is_some() && etcd.login.is_none());
    }
}

#[test]
fn every_fault_of_a_cluster_is_named() {
    let cluster = Cli { cluster_bind: some("127.0.0.1:0"), ..Cli::default() };
    let lease = |url: &str| Cli { cluster_lease: vec![url.into()], ..Cli::default() };
    let connect = |peers: &str| Cli { cluster_connect: vec![peers.into()], ..Cli::default() };
    let user = Cli { cluster_lease_user: some("u"), ..lease("etcd://a:1") };
    let cases: [(Cli, &str); 24] = [
        (Cli { cluster_size: some("3"), ..Cli::default() }, "--cluster-size needs"),
        (Cli { cluster_insecure: Some(true), ..Cli::default() }, "--cluster-insecure needs"),
        (Cli { cluster_size: some("2"), ..Cli::default() }, "--cluster-size is less than 3"),
        (Cli { cluster_mode: some("both"), ..Cli::default() }, "--cluster-mode 'both'"),
        (Cli { cluster_settle: some("0s"), ..Cli::default() }, "--cluster-settle must"),
        (connect("a:b"), "--cluster-connect 'a:b'"),
        (connect("a:0"), "--cluster-connect 'a:0' has no valid port"),
        (connect("127.0.0.1:1;127.0.0.1:2"), "--cluster-connect '127.0.0.1:1;127.0.0.1:2' is no"),
        (connect("http://a:1"), "--cluster-connect 'http://a:1' is no host and port"),
        (connect("a:b:1"), "--cluster-connect 'a:b:1' is no host and port"),
        (connect("a:+1"), "--cluster-connect 'a:+1' is no host and port"),
        (connect("u:p,q@a:1"), "--cluster-connect '***@a:1' is no list of host:port"),
        (Cli { cluster_name: some("a b"), ..Cli::default() }, "--cluster-name"),
        (Cli { cluster_advertise: some("::::"), ..Cli::default() }, "--cluster-advertise '::::'"),
        (Cli { cluster_key_file: some("/nowhere"), ..Cli::default() }, "--cluster-key-file '/no"),
        (lease("a:1"), "--cluster-lease does not begin"),
        (lease("etcd://a:1,etcds://b:1"), "--cluster-lease names hosts with and without TLS"),
        (lease("etcd://u:p,q@a:1"), "--cluster-lease '***@a:1' is no list"),
        (lease("etcd://u:p%40a:1"), "--cluster-lease '***%40a:1' is no list"),
        (lease("etcd://a:1?k=p,q"), "--cluster-lease 'a:1?***' is no list"),
        (lease("etcd://a"), "--cluster-lease 'a' is no"),
        (user, "--cluster-lease-user needs"),
        (Cli { cluster_size: some("3"), ..lease("etcd://a:1") }, "--cluster-size excludes"),
        (
            Cli { cluster_lease_ca_file: some("/ca"), ..lease("etcd://a:1") },
            "--cluster-lease is etcd://",
        ),
    ];
    for (number, (flags, fault)) in cases.into_iter().enumerate() {
        let bind = if number < 2 { None } else { cluster.cluster_bind.clone() };
        let found = faults(Cli { cluster_bind: bind, ..flags });
        assert!(found.iter().any(|it| it.starts_with(fault)), "{fault}: {found:?}");
        assert!(found.len() <= 2, "{fault}: {found:?}");
    }
}

#[test]
fn the_path_of_a_remote_is_a_prefix() {
    let cases = [
        ("http://a", "", ""),
        ("http://a/", "", ""),
        ("http://a/x/y/?k=v&w", "/x/y", "k=v&w"),
        ("http://[::1]:80?k", "", "k"),
    ];
    for (text, prefix, query) in cases {
        let config = Config::from_cli(&Cli { remote: some(text), ..Cli::default() }).expect(text);
        let mount = &config.endpoints[0].mount;
        assert_eq!(mount.path, EndpointPath::Prefix(prefix.into()), "{text}");
        assert_eq!(mount.query, query.as_bytes(), "{text}");
    }
}

#[test]
fn a_remote_whose_last_segment_says_write_push_or_receive_is_whole() {
    let is_whole = |path: &str| {
        let cli = Cli { remote: some(&format!("http://a{path}?db=b")), ..Cli::default() };
        let config = Config::from_cli(&cli).expect(path);
        matches!(config.endpoints[0].mount.path, EndpointPath::Fixed(_))
    };
    let whole = ["/api/v1/prom/write", "/write/", "/push", "/receive", "/ws/api/v1/remote_write"];
    assert_eq!(whole.map(is_whole), [true; 5]);
    assert_eq!(["/thanos-receive", "/write/prometheus", "/overwrite"].map(is_whole), [false; 3]);
}

#[test]
fn a_password_is_shown_nowhere() {
    let cli = Cli {
        remote_user: some("me"),
        remote_password: Some(Secret("geheim".into())),
        ..Cli::default()
    };
    assert!(!format!("{cli:?}").contains("geheim"));
    let config = Config::from_cli(&cli).expect("it is good");
    let secret =
        config.endpoints[0].authorization.as_ref().map(|it| it.value()).expect("there is one");
    assert_eq!(secret.0, "Basic bWU6Z2VoZWlt");
    assert!(!format!("{config:?}").contains("bWU6Z2VoZWlt"));
    assert_eq!(config.warnings.len(), 1);
    let found = faults(Cli { remote: some("http://me:geheim@a"), ..Cli::default() });
    assert!(!found.concat().contains("geheim"), "{found:?}");
}

#[test]
fn a_password_may_be_saved_by_powershell() {
    let path = tempfile::NamedTempFile::new().expect("a new file").into_temp_path();
    let bytes: Vec<u8> = "\u{feff}geheim\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&path, bytes).expect("a new file");
    let config = Config::from_cli(&Cli {
        remote_user: some("me"),
        remote_password_file: Some(path.display().to_string()),
        ..Cli::default()
    });
    let secret =
        config.expect("it is good").endpoints[0].authorization.as_ref().map(|it| it.value());
    assert_eq!(secret, Some(Secret("Basic bWU6Z2VoZWlt".into())));
}

#[test]
fn sizes_have_units() {
    let of = |text: &str| {
        let cli = Cli { max_body: some(text), hold_memory: some("1GiB"), ..Cli::default() };
        Config::from_cli(&cli).map(|config| config.settings.max_body)
    };
    assert_eq!((of("32B"), of("1024")), (Ok(32), Ok(1024)));
    let told = "--max-body '32' has no unit: it can be 32B or 32MiB";
    assert_eq!(of("32"), Err(vec![told.into()]));
}

#[test]
fn what_is_kept_for_a_hand_over_is_bounded_by_default_and_as_it_is_said() {
    let config = Config::from_cli(&Cli::default()).expect("the defaults are good");
    assert_eq!(
        (config.settings.hold_window, config.settings.hold_memory),
        (HOLD_WINDOW, HOLD_BYTES_MAX)
    );
    assert_eq!(
        (config.settings.max_lag, config.settings.state, config.settings.min_coverage),
        (None, None, 80)
    );
    let said = Config::from_cli(&Cli {
        hold_window: some("5m"),
        hold_memory: some("2MiB"),
        max_decoded: some("1MiB"),
        max_lag: some("90s"),
        min_coverage: some("50 %"),
        state: some("kept"),
        ..Cli::default()
    });
    let said = said.expect("all of it is good").settings;
    assert_eq!((said.hold_window, said.hold_memory), (Millis(300_000), 2 << 20));
    assert_eq!((said.max_decoded, said.max_lag), (1 << 20, Some(Millis(90_000))));
    assert_eq!(said.min_coverage, 50);
    assert_eq!(said.state, Some(PathBuf::from("kept")));
    let found = faults(Cli {
        hold_window: some("0s"),
        hold_memory: some("much"),
        max_decoded: some(""),
        max_lag: some("late"),
        min_coverage: some("0.8"),
        ..Cli::default()
    });
    let flags = ["--hold-window", "--hold-memory", "--max-decoded", "--max-lag", "--min-coverage"];
    for flag in flags {
        assert!(found.iter().any(|fault| fault.starts_with(flag)), "{flag}: {found:?}");
    }
}

#[test]
fn series_are_merged_unless_another_mode_is_named() {
    let mode =
        |merge| Config::from_cli(&Cli { merge, ..Cli::default() }).map(|it| it.settings.merge);
    assert_eq!(mode(None), Ok(MergeMode::Series));
    assert_eq!(mode(some("series")), Ok(MergeMode::Series));
    assert_eq!(mode(some("source")), Ok(MergeMode::Source));
    assert_eq!(mode(some("Off")), Ok(MergeMode::Off));
    let found = faults(Cli { merge: some("all"), ..Cli::default() });
    assert_eq!(found, ["--merge 'all' is none of series, source, off"]);
}

/// Makes certificates and keys, which are deleted with the returned function.
fn pem_files() -> impl Fn(&str) -> Option<String> {
    let dir = tempfile::tempdir().expect("a new folder");
    let made = || rcgen::generate_simple_self_signed(vec!["a".into()]).expect("a good name");
    let (one, other) = (made(), made());
    for (name, text) in [
        ("certificate", one.cert.pem()),
        ("key", one.signing_key.serialize_pem()),
        ("other-key", other.signing_key.serialize_pem()),
        ("nothing", "no PEM in here".to_owned()),
        ("broken", "-----BEGIN CERTIFICATE-----\n???\n-----END CERTIFICATE-----\n".to_owned()),
    ] {
        std::fs::write(dir.path().join(name), text).expect("a new file");
    }
    move |name| dir.path().join(name).to_str().map(str::to_owned)
}

#[test]
fn tls_is_set_up_as_in_a_tls_config() {
    let file = pem_files();
    let config = Config::from_cli(&Cli {
        remote: some("https://a"),
        remote_ca_file: file("certificate"),
        remote_cert_file: file("certificate"),
        remote_key_file: file("key"),
        remote_server_name: some("b"),
        remote_insecure_skip_verify: Some(true),
        ..Cli::default()
    });
    let config = config.expect("all of it is good");
    let path = |name| file(name).map(PathBuf::from);
    let expected = tls::TlsSetting {
        inline: Default::default(),
        ca_file: path("certificate"),
        cert_file: path("certificate"),
        key_file: path("key"),
        server_name: some("b"),
        insecure_skip_verify: true,
        versions: Default::default(),
    };
    assert_eq!(config.endpoints[0].tls, Some(expected));
    assert!(config.warnings[0].contains("insecure"), "{:?}", config.warnings);
    let plain = Config::from_cli(&Cli::default()).expect("the defaults are good");
    assert_eq!(plain.endpoints[0].tls, None);
}

#[test]
fn every_fault_of_tls_is_named() {
    let file = pem_files();
    let https =
        || Cli { remote: some("https://a"), remote_ca_file: file("certificate"), ..Cli::default() };
    let pair = |certificate: &str, key: &str| Cli {
        remote_cert_file: file(certificate),
        remote_key_file: file(key),
        ..https()
    };
    let cases: [(Cli, &[&str]); 8] = [
        (
            Cli { remote_cert_file: file("certificate"), ..https() },
            &["--remote-cert-file needs a private key"],
        ),
        (Cli { remote_key_file: file("key"), ..https() }, &["--remote-key-file has no"]),
        (Cli { remote_ca_file: file("nowhere"), ..https() }, &["--remote-ca-file '/"]),
        (Cli { remote_ca_file: file("nothing"), ..https() }, &["--remote-ca-file '/"]),
        (Cli { remote_ca_file: file("broken"), ..https() }, &["--remote-ca-file '/"]),
        (pair("certificate", "other-key"), &["--remote-key-file '/"]),
        (pair("key", "certificate"), &["--remote-cert-file '/", "--remote-key-file '/"]),
        (Cli { remote_server_name: some("a b"), ..https() }, &["--remote-server-name 'a b'"]),
    ];
    for (flags, expected) in cases {
        let found = faults(flags);
        assert_eq!(found.len(), expected.len(), "{expected:?}: {found:?}");
        for (fault, start) in found.iter().zip(expected) {
            assert!(fault.starts_with(start), "{start}: {found:?}");
        }
    }
    let found = faults(Cli {
        remote: some("http://a"),
        remote_insecure_skip_verify: Some(true),
        remote_ca_file: None,
        ..pair("certificate", "key")
    });
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found.iter().all(|fault| fault.ends_with("is for an https:// --remote")), "{found:?}");
}

#[test]
fn the_files_for_an_etcd_are_judged_as_those_for_an_endpoint() {
    let file = pem_files();
    let of = |ca: &str, certificate: &str, key: &str| Cli {
        cluster_bind: some("127.0.0.1:0"),
        cluster_lease: vec!["etcds://a:1".into()],
        cluster_lease_ca_file: file(ca),
        cluster_lease_cert_file: file(certificate),
        cluster_lease_key_file: file(key),
        ..Cli::default()
    };
    assert!(Config::from_cli(&of("certificate", "certificate", "key")).is_ok());
    let [ca, certificate, key] =
        ["ca", "cert", "key"].map(|it| format!("--cluster-lease-{it}-file '/"));
    let cases = [
        (of("nothing", "certificate", "key"), &ca),
        (of("certificate", "broken", "key"), &certificate),
        (of("certificate", "certificate", "other-key"), &key),
    ];
    for (cli, expected) in cases {
        let found = faults(cli);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{expected}: {found:?}");
    }
}

#[test]
fn nobody_is_believed_about_others_unless_it_is_said_and_everybody_about_his_weight() {
    use crate::sender::identity::{IdentityMode, WeightPolicy};
    let config = Config::from_cli(&Cli::default()).expect("the defaults are good");
    assert_eq!(config.recognition.identity, IdentityMode::Auto);
    assert_eq!(config.recognition.weight_policy, WeightPolicy::FromSource);
    assert!(config.recognition.trusted_proxies.is_empty());
    let cli = Cli {
        source_identity: some("user"),
        trusted_proxies: vec!["10.0.0.0/8".into(), "::1".into()],
        trust_weight: some("false"),
        ..Cli::default()
    };
    let recognition = Config::from_cli(&cli).expect("all of it is good").recognition;
    assert_eq!(recognition.identity, IdentityMode::User);
    assert_eq!(recognition.weight_policy, WeightPolicy::FromRules);
    let trusted = ["10.1.2.3", "::ffff:10.1.2.3", "::1", "11.0.0.0"];
    let trusted = trusted.map(|ip| recognition.trusts(ip.parse().expect("an address")));
    assert_eq!(trusted, [true, true, true, false]);
}

/// Returns the replica labels that result from these flags and this file, which must be warned of nothing.
fn replica_labels(flags: &[&str], file: &str) -> Vec<String> {
    let folder = tempfile::tempdir().expect("a new folder");
    let path = folder.path().join("highlander.yml");
    std::fs::write(&path, format!("remote_write:\n- url: http://a/w\n{file}\n"))
        .expect("a new file");
    let args = Vec::from_iter(flags.iter().map(|it| (*it).to_owned()));
    let config = Some(path.display().to_string());
    let cli = Cli { config, ..CommandLine::parse(&args).expect("known flags").flags };
    let config = Config::checked(&cli).expect("all of it is good");
    assert_eq!(config.warnings, Vec::<String>::new());
    let names = config.recognition.replica_labels.names();
    names.map(|it| String::from_utf8_lossy(it).into_owned()).collect()
}

#[test]
fn two_replica_labels_are_the_default_and_an_empty_list_turns_them_off() {
    assert_eq!(replica_labels(&[], ""), ["prometheus_replica", "__replica__"]);
    assert_eq!(replica_labels(&[], "replica_labels: [pod]"), ["pod"]);
    assert_eq!(replica_labels(&["--replica-labels", "pod"], "replica_labels: []"), ["pod"]);
    for file in ["replica_labels: []", "replica_labels: none", "replica_labels: ''"] {
        assert_eq!(replica_labels(&[], file), Vec::<String>::new(), "{file}");
    }
    for flag in ["--replica-labels=", "--replica-labels=none"] {
        assert_eq!(
            replica_labels(&[flag], "replica_labels: [pod]"),
            Vec::<String>::new(),
            "{flag}"
        );
    }
}

#[test]
fn a_label_that_other_settings_need_is_no_default_replica_label() {
    assert_eq!(replica_labels(&["--group-labels", "__replica__"], ""), ["prometheus_replica"]);
    let with = |rules| replica_labels(&[], &format!("  write_relabel_configs: [{rules}]"));
    let picks = "{source_labels: [prometheus_replica], regex: a, action: keep}";
    assert_eq!(with(picks), ["__replica__"]);
    let drops = "{regex: prometheus_replica, action: labeldrop}";
    assert_eq!(with(drops), ["prometheus_replica", "__replica__"]);
}

#[test]
fn a_repair_is_offered_only_the_replica_labels_that_were_listed() {
    let offered = |replica_labels| {
        let config = Config::from_cli(&Cli { replica_labels, ..Cli::default() });
        config.expect("all of it is good").repair_settings().replica_labels
    };
    assert_eq!(offered(Vec::new()), Vec::<String>::new());
    assert_eq!(offered(vec!["pod".into()]), ["pod"]);
}

#[test]
fn networks_that_are_none_or_too_many_are_faults() {
    let cli = Cli { trusted_proxies: vec!["10.0.0.1/8".into(), "x".into()], ..Cli::default() };
    let expected = [
        "--trusted-proxies '10.0.0.1/8' has bits set beyond its /8 prefix: did you mean 10.0.0.0/8?",
        "--trusted-proxies 'x' is not an address or a network such as 10.0.0.7 or 10.0.0.0/8",
    ];
    assert_eq!(faults(cli), expected);
    let most = |count| vec!["10.0.0.1".to_owned(); count];
    assert!(Config::from_cli(&Cli { trusted_proxies: most(64), ..Cli::default() }).is_ok());
    let found = faults(Cli { trusted_proxies: most(65), ..Cli::default() });
    assert_eq!(found, ["--trusted-proxies names more than 64 networks"]);
}

#[test]
fn headers_that_name_tenants_are_read_unless_they_could_not_or_should_not() {
    use crate::wire::http::tenant::TenantHeaders;
    let of = |names: &[&str]| {
        let tenant_headers = names.iter().map(|name| (*name).to_owned()).collect();
        let config = Config::from_cli(&Cli {
            tenant_headers,
            replica_labels: vec!["none".into()],
            ..Cli::default()
        });
        config.map(|config| config.recognition.tenant_headers)
    };
    assert_eq!(of(&["none"]), Ok(TenantHeaders::default()));
    let two = TenantHeaders::with(&["x-area".into(), "x-team".into()]);
    assert_eq!(of(&["X-Team, X-Area"]), Ok(two));
    assert!(of(&["Authorization", "Api-Key", "X-Api-Key", "X-Auth-Token"]).is_ok());
    let found = of(&["Cookie", "Host", "a:b"]).expect_err("none of them is good");
    let expected = [
        "--tenant-headers 'Cookie' holds a secret, and",
        "--tenant-headers 'Host' is not passed on",
        "--tenant-headers 'a:b' is not a valid header name",
    ];
    assert_eq!(found.len(), expected.len());
    assert!(found.iter().zip(expected).all(|(it, start)| it.starts_with(start)), "{found:?}");
}

#[test]
fn a_cluster_without_a_key_asks_nobody_who_pushes() {
    let path = tempfile::NamedTempFile::new().expect("a new file").into_temp_path();
    std::fs::write(&path, "basic_auth_users: {}\n").expect("a new file");
    let cli = Cli {
        web_config: Some(path.display().to_string()),
        cluster_bind: Some("127.0.0.1".into()),
        ..Cli::default()
    };
    let faults = Config::from_cli(&cli).expect_err("whoever knows the name would be a node");
    assert_eq!(faults.len(), 1);
    assert!(faults[0].contains("--web-config needs --cluster-key-file"), "{faults:?}");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs IPv6")]
fn a_node_advertises_an_address_of_its_peers_family() {
    let of = |bind: &str| {
        let cli = Cli {
            remote: some("none"),
            cluster_bind: some(bind),
            cluster_connect: vec!["[::1]:7000".into()],
            cluster_insecure: Some(true),
            ..Cli::default()
        };
        Config::from_cli(&cli).map(|it| it.cluster.expect("a cluster").advertise.to_string())
    };
    assert!(format!("{:?}", of("0.0.0.0:6746")).contains("all peers are IPv6"));
    assert_eq!(of("[::]:6746").ok(), some("[::1]:6746"));
}

#[test]
fn a_word_or_a_tilde_is_no_path_below_the_files_folder() {
    let folder = tempfile::tempdir().expect("a new folder");
    let file = folder.path().join("h.yml");
    let read = |text: &str| {
        std::fs::write(&file, text).expect("a new file");
        Config::from_cli(&Cli { config: file.to_str().map(str::to_owned), ..Cli::default() })
    };
    let config = read("hold_dir: none\nstate: none").expect("it is good");
    assert_eq!((config.settings.hold_dir, config.settings.state), (HoldDirSetting::None, None));
    let home = std::env::home_dir().expect("a home directory");
    let entry = "remote_write: [{url: 'http://a', delivery: queued, queue: {dir: ~/q}}]";
    let config = read(&format!("hold_dir: ~/hold\n{entry}")).expect("it is good");
    assert_eq!(config.settings.hold_dir, HoldDirSetting::At(home.join("hold")));
    assert!(
        matches!(&config.endpoints[0].delivery, Delivery::Queued(it) if it.dir == home.join("q"))
    );
    let by_flag = Config::from_cli(&Cli { hold_dir: some("~/hold"), ..Cli::default() });
    assert_eq!(by_flag.expect("it is good").settings.hold_dir, config.settings.hold_dir);
    for (text, fault) in [("hold_dir: ''", "names no folder"), ("hold_dir: ~ann/a", "whole path")] {
        let found = read(text).expect_err(text).concat();
        assert!(found.contains(fault), "{found}");
    }
}
