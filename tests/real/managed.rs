//! Storages that want a signature or a token, and proxies on the way to them. All are [stand-ins](crate::cloud).

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::capture::Capture;
use crate::cloud::{Cloud, Node, SECRET, WORKLOAD_TOKEN};
use crate::http;
use crate::namespaces::Network;
use crate::pair::{HEAVY, LIGHT, Pair};
use crate::program::{Program, free_port, fresh_dir};
use crate::prometheus::{Batches, Edition, Prometheus, SCRAPE_SECONDS, Setup, peer};
use crate::proxy::Proxy;
use crate::signals::Signals;
use crate::stage::{SERIES, Stage};
use crate::storage::Kind;
use crate::target::Target;
use crate::wait::await_that;

/// The URL of an endpoint up to its name, its further keys, and the owner that the storage must find.
type Stanza<'s> = (&'s str, &'s str, &'s str);

const STORE: &str = "http://$PLAIN/store";
const OAUTH2: &str =
    "oauth2: {client_id: header, client_secret: '$SECRET', token_url: 'http://$PLAIN/token'}";
const STATIC_KEYS: &str =
    "sigv4: {region: eu-west-1, access_key: STATIC, secret_key: secret/of+STATIC}";
const TENANT: &str = "11111111-1111-1111-1111-111111111111";

/// Has a Prometheus write by each stanza through Highlander, and with `is_compared` also by itself. Returns the
/// requests at the stand-ins.
fn write_by(
    cloud: &Cloud,
    name: &str,
    stanzas: &[Stanza<'_>],
    variables: &[&str],
    is_compared: bool,
) -> Vec<Value> {
    let entries = |way: &str| -> String {
        let entry = |(number, (url, keys, _)): (usize, &Stanza<'_>)| {
            format!(
                "- {{name: e{number}, url: '{url}/{name}/{way}/a%20b:{number}?z=1&a=%2F', headers: {{X-Scope-OrgID: t}}, {keys}}}\n"
            )
        };
        stanzas.iter().enumerate().map(entry).collect()
    };
    let (before, target) = (cloud.requests().len(), Target::start(10));
    let (proxy, node) = cloud.proxy(name, &entries("through"), variables);
    let signals = Signals::watch(&cloud.dir, [&proxy]);
    let own = if is_compared { entries("direct") } else { String::new() };
    let config = format!(
        "global: {{scrape_interval: {SCRAPE_SECONDS}s}}\nscrape_configs:\n- {{job_name: load, metrics_path: /replica/1, \
         static_configs: [{{targets: ['127.0.0.1:{}']}}]}}\nremote_write:\n- {{url: 'http://{}/w'}}\n{own}",
        target.port(),
        proxy.address()
    );
    let config = config.replace("- {url", "- {queue_config: {batch_send_deadline: 1s}, url");
    fs::write(cloud.dir.join(format!("{name}-prometheus.yml")), cloud.fill(&config))
        .expect("a new file");
    let mut command = cloud.environment(variables);
    command.push(peer("prometheus").display().to_string());
    command.extend([
        format!("--config.file={name}-prometheus.yml"),
        format!("--storage.tsdb.path={name}.data"),
    ]);
    command.push(format!("--web.listen-address=127.0.0.1:{}", free_port()));
    let mut prometheus = Program::start(
        &cloud.dir,
        &format!("{name}-prometheus"),
        Path::new(&command[0]),
        &command[1..],
    );
    let ways = &["through", "direct"][..1 + usize::from(is_compared)];
    let stored = |requests: &[Value], way: &str, number: usize| {
        // The stand-ins may still be noting requests of the last call, which has another name.
        let path = format!("/store/{name}/{way}/a b:{number}");
        let is_first_try = |it: &&Value| it["headers"]["retry-attempt"].is_null();
        requests.iter().filter(is_first_try).find(|it| it["path"] == path).cloned()
    };
    prometheus.await_ready(|| {
        let requests = cloud.requests().split_off(before);
        (0..stanzas.len())
            .all(|number| ways.iter().all(|way| stored(&requests, way, number).is_some()))
    });
    let requests = cloud.requests().split_off(before);
    signals.explain(&["HighlanderNoStandby"]);
    match stanzas.iter().any(|(url, ..)| url.ends_with("/moved")) {
        true => signals.assert_fault_said("endpoint", "so each request goes out twice"),
        false => signals.assert_quiet(),
    }
    prometheus.kill();
    for (number, (_, keys, owner)) in stanzas.iter().enumerate() {
        let all = Vec::from_iter(ways.iter().filter_map(|way| stored(&requests, way, number)));
        assert!(all.iter().all(|it| it["owner"] == *owner), "{keys}: {all:#?}");
        assert!(all.iter().all(|it| at_storage(it) == at_storage(&all[0])), "{keys}: {all:#?}");
    }
    let at_issuers = |is_ours: bool| -> BTreeSet<String> {
        let is_to_issuer =
            |it: &&Value| !it["path"].to_string().contains("a b:") && it["method"] != "CONNECT";
        let is_its =
            |it: &&Value| it["headers"]["user-agent"].to_string().contains("highlander") == is_ours;
        requests.iter().filter(is_to_issuer).filter(is_its).map(at_issuer).collect()
    };
    if is_compared {
        assert_eq!(at_issuers(true), at_issuers(false), "{name}");
    }
    cloud.assert_no_secret_in(&proxy, &node, "");
    requests
}

/// Returns the headers of a request, but for times, nonces and Highlander's own name.
fn at_storage(request: &Value) -> Value {
    let mut headers = request["headers"].as_object().expect("a map").clone();
    headers.remove("x-highlander-instance");
    // After a redirect Go names the first URL, whose query may be a secret.
    headers.remove("referer");
    for (name, value) in &mut headers {
        let text = value.as_str().expect("a text");
        *value = match name.as_str() {
            "authorization" if text.starts_with("AWS") => {
                text.replace("referer;", "").split(", ").nth(1).into()
            }
            "authorization" => text.split(' ').next().into(),
            "x-amz-date" | "x-amz-security-token" | "content-length" => Value::Null,
            _ => continue,
        };
    }
    json!([headers, request["query"]])
}

/// Returns all of a request that an issuer decides by. The name of a session is a nonce unless it was given.
fn at_issuer(request: &Value) -> String {
    let mut form = request["form"].clone();
    if form["RoleSessionName"].as_str().is_some_and(|it| it != "given") {
        form["RoleSessionName"] = Value::Null;
    }
    let names = [
        "content-type",
        "metadata",
        "x-aws-ec2-metadata-token",
        "x-aws-ec2-metadata-token-ttl-seconds",
    ];
    let login = request["headers"]["authorization"].as_str().filter(|it| !it.starts_with("AWS"));
    let rest = ["method", "path", "query", "status", "owner"].map(|key| &request[key]);
    json!([rest, form, login, names.map(|name| &request["headers"][name])]).to_string()
}

#[test]
fn aws_keys_are_found_where_prometheus_finds_them_and_botocore_takes_each_signature() {
    let cloud = Cloud::start(&fresh_dir("managed-aws"), 0);
    let files = [
        (
            "credentials",
            "[plain]\naws_access_key_id = PROFILE\naws_secret_access_key = secret/of+PROFILE\n",
        ),
        (
            "config",
            "[profile chained]\nsource_profile = plain\nrole_arn = arn:aws:iam::111111111111:role/chained\nrole_session_name = given\n",
        ),
    ];
    fs::create_dir(cloud.dir.join(".aws")).expect("a new folder");
    files.iter().for_each(|(name, text)| {
        fs::write(cloud.dir.join(".aws").join(name), text).expect("a new file")
    });
    let role = "sigv4: {region: us-east-2, role_arn: 'arn:aws:iam::111111111111:role/writer', external_id: outsider, service_name: osis}";
    let stanzas = [
        (STORE, STATIC_KEYS, "STATIC in eu-west-1 for aps"),
        ("http://$PLAIN/moved", STATIC_KEYS, "STATIC in eu-west-1 for aps"),
        (STORE, "sigv4: {region: eu-west-1}", "ENVIRONMENT in eu-west-1 for aps"),
        (STORE, "sigv4: {region: eu-west-1, profile: plain}", "PROFILE in eu-west-1 for aps"),
        (STORE, "sigv4: {region: eu-west-1, profile: chained}", "chained in eu-west-1 for aps"),
        (STORE, role, "writer in us-east-2 for osis"),
    ];
    let keys = ["AWS_ACCESS_KEY_ID=ENVIRONMENT", "AWS_SECRET_ACCESS_KEY=secret/of+ENVIRONMENT"];
    write_by(&cloud, "keys", &stanzas, &keys, true);
    let places: [(&str, &[&str]); 3] = [
        (
            "web",
            &[
                "AWS_WEB_IDENTITY_TOKEN_FILE=$DIR/workload-token",
                "AWS_ROLE_ARN=arn:aws:iam::111111111111:role/web",
            ],
        ),
        (
            "container",
            &[
                "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://$PLAIN/container",
                "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=$DIR/workload-token",
            ],
        ),
        ("instance", &[]),
    ];
    for (name, variables) in places {
        let stanzas = [
            (STORE, "sigv4: {region: eu-west-1}", &*format!("{name} in eu-west-1 for aps")),
            stanzas[5],
        ];
        write_by(&cloud, name, &stanzas, variables, true);
    }
    // Prometheus signs with an empty region here.
    let stanza = (STORE, "sigv4: {}", "instance in eu-north-1 for aps");
    write_by(&cloud, "region", &[stanza], &["AWS_REGION=eu-north-1"], false);
}

fn tinyproxy(dir: &Path) -> (Program, u16) {
    let port = free_port();
    let config = format!(
        "Port {port}\nListen 127.0.0.1\nBasicAuth me s3cret\nLogLevel Connect\nLogFile \"tinyproxy.requests\"\n"
    );
    fs::write(dir.join("tinyproxy.conf"), config).expect("a new file");
    let args = ["-d", "-c", "tinyproxy.conf"].map(String::from);
    let mut program = Program::start(dir, "tinyproxy", Path::new("/usr/bin/tinyproxy"), &args);
    program.await_ready(|| TcpStream::connect(("127.0.0.1", port)).is_ok());
    (program, port)
}

#[test]
fn tokens_are_asked_for_and_proxies_are_used_as_by_prometheus() {
    let cloud = Cloud::start(&fresh_dir("managed-oauth2"), 0);
    let (_tinyproxy, port) = tinyproxy(&cloud.dir);
    let tiny = format!("proxy_url: 'http://me:s3cret@127.0.0.1:{port}'");
    let with = |keys: &str| OAUTH2.replace('}', &format!(", {keys}}}"));
    let of_form = "oauth2: {client_id: form, client_secret_file: secret, token_url: 'https://$TLS/token?v=2', \
                   scopes: [a, 'b:c'], endpoint_params: {audience: x y}, tls_config: {ca_file: cloud.crt, server_name: issuer.test}}";
    let (plain, secure) = (
        format!("{}, {tiny}", with(&tiny)),
        format!("{}, {tiny}", with(&tiny).replace("http://$PLAIN", "https://$TLS")),
    );
    let behind = |key: &str| {
        format!("proxy_from_environment: true, proxy_connect_header: {{X-For: [{key}]}}")
    };
    let far = format!(
        "{}, {}",
        with(&behind("token")).replace("http://$PLAIN", "https://issuer.test"),
        behind("data")
    );
    let excepted = format!("{OAUTH2}, proxy_url: 'http://$TUNNEL', no_proxy: 127.0.0.0/8");
    let signed = format!("{STATIC_KEYS}, {tiny}");
    let stanzas = [
        (STORE, OAUTH2, "header"),
        ("http://$PLAIN/moved", of_form, "form"),
        (STORE, &plain, "header"),
        ("https://$TLS/store", &secure, "header"),
        ("https://storage.test/store", &far, "header"),
        (STORE, &excepted, "header"),
        ("http://$PLAIN/moved", &signed, "STATIC in eu-west-1 for aps"),
    ];
    let requests = write_by(&cloud, "tokens", &stanzas, &[], true);
    let is_ours = |it: &&Value| it["method"] == "CONNECT" && it["headers"]["user-agent"].is_null();
    let tunnels = BTreeSet::from_iter(
        requests
            .iter()
            .filter(is_ours)
            .map(|it| json!([it["path"], it["headers"]["x-for"]]).to_string()),
    );
    assert_eq!(
        Vec::from_iter(tunnels),
        [r#"["issuer.test:443","token"]"#, r#"["storage.test:443","data"]"#]
    );
    let is_proxied = |it: &&Value| {
        it["headers"]["via"].is_string()
            && it["headers"]["user-agent"].to_string().contains("highlander")
    };
    assert!(requests.iter().filter(is_proxied).any(|it| it["path"] == "/token"));
    let log = fs::read_to_string(cloud.dir.join("tinyproxy.requests")).expect("its log");
    assert!(log.contains(&cloud.fill("CONNECT $TLS ")), "{log}");
}

#[test]
fn a_proxy_that_refuses_costs_no_data_and_is_named() {
    let cloud = Cloud::start(&fresh_dir("managed-proxy"), 0);
    let (_tinyproxy, port) = tinyproxy(&cloud.dir);
    let target = Target::start(10);
    for (number, name, url) in [(1, "plain", STORE), (2, "tunnel", "https://$TLS/store")] {
        let (proxy, _) =
            cloud.proxy(name, &format!("- {{url: '{url}', proxy_url: '127.0.0.1:{port}'}}"), &[]);
        let signals = Signals::watch(&cloud.dir, [&proxy]);
        assert_eq!(http::status(proxy.address(), "/").ok(), Some(502), "{name}");
        let sender = replica(&cloud, number, "", &target, &proxy);
        await_that("the source tries again", || sender.samples_retried() > 0.0);
        sender.assert_nothing_failed();
        signals.assert_wait_said("its proxy answers 407");
    }
}

#[test]
fn a_new_token_that_is_denied_too_ends_a_read_and_costs_a_sender_nothing() {
    let cloud = Cloud::start(&fresh_dir("managed-denied"), 0);
    // The issuer redirects, as one behind an ingress does.
    let stanza = format!(
        "- {{url: 'http://$PLAIN/forbidden', {}}}",
        OAUTH2.replace("/token", "/moved-token")
    );
    let (proxy, node) = cloud.proxy("proxy", &stanza, &[]);
    let ask = || http::status(proxy.address(), "/?highlander_source=a").expect("an answer");
    assert_eq!(ask(), 503);
    await_that("the new token is denied too", || ask() != 503);
    let words = http::get(proxy.address().port(), "/?highlander_source=a")
        .expect_err("it is denied")
        .to_string();
    assert!(words.starts_with("status 403: not with Bearer ****"), "{words}");
    assert!(cloud.requests().iter().filter(|it| it["issued"][0].is_string()).count() > 1);
    let target = Target::start(10);
    let sender = replica(&cloud, HEAVY, "highlander_source=a", &target, &proxy);
    let count = |what| sender.metric(&format!("prometheus_remote_storage_samples_{what}_total"));
    await_that("the sender retries a request", || count("retried") > 0.0);
    assert_eq!(count("failed"), 0.0);
    cloud.assert_no_secret_in(&proxy, &node, &words);
}

/// Starts a replica that writes to a proxy with these parameters.
fn replica(
    cloud: &Cloud,
    number: u64,
    parameters: &'static str,
    target: &Target,
    to: &Proxy,
) -> Prometheus {
    let setup = Setup { batches: Batches::EachScrape, ..Setup::new(number, parameters) };
    Prometheus::start(&cloud.dir, &setup, target, &[to.address()])
}

#[test]
fn a_redirect_from_https_to_http_is_followed_only_without_credentials() {
    let (cloud, target) = (Cloud::start(&fresh_dir("managed-to-http"), 0), Target::start(10));
    let [(open, _), (guarded, _)] = [("open", ""), ("guarded", OAUTH2)].map(|(name, keys)| {
        cloud.proxy(name, &format!("- {{url: 'https://$TLS/moved-to-http/{name}', {keys}}}"), &[])
    });
    let signals = [&open, &guarded].map(|it| Signals::watch(&cloud.dir, [it]));
    let [_first, second] = [(HEAVY, &open), (LIGHT, &guarded)]
        .map(|(number, to)| replica(&cloud, number, "highlander_source=a", &target, to));
    let at =
        |path: &str| Vec::from_iter(cloud.requests().into_iter().filter(|it| it["path"] == path));
    await_that("the endpoint without credentials follows", || !at("/store/open").is_empty());
    await_that("the endpoint with credentials is redirected twice", || {
        at("/moved-to-http/guarded").len() > 1
    });
    assert_eq!(at("/store/guarded"), [] as [Value; 0]);
    let redirected = at("/moved-to-http/guarded");
    assert!(redirected.iter().all(|it| it["headers"]["authorization"].is_string()));
    await_that("the source tries again", || second.samples_retried() > 0.0);
    // The storage takes nothing without credentials.
    signals[0].assert_loss_said(&open, "denied", "401");
    signals[1].assert_wait_said("not followed: the credentials would go without TLS");
}

#[test]
fn copies_for_the_next_leader_carry_no_secret() {
    Network::within("managed-copies", 0, |_| {
        let mut capture = Capture::start();
        let (cloud, target) = (Cloud::start(&fresh_dir("managed-copies"), 0), Target::start(10));
        let peers = [free_port(), free_port()];
        // Without a key and without TLS, the bytes between the nodes can be read.
        let nodes = peers.map(|own| {
            let config = format!(
                "- {{name: token, url: '{STORE}/token', {OAUTH2}}}\n\
                 - {{name: keys, url: '{STORE}/keys', sigv4: {{region: eu-west-1}}}}\n\
                 cluster_bind: 127.0.0.1:{own}\ncluster_connect: [127.0.0.1:{}, 127.0.0.1:{}]",
                peers[0], peers[1]
            );
            cloud.proxy(&format!("node-{own}"), &config, &[])
        });
        let signals = Signals::watch(&cloud.dir, nodes.iter().map(|(proxy, _)| proxy));
        // With a common target, all of a standby's samples may be covered as they come, and none is written down.
        let other_target = Target::start(10);
        // One of the two replicas writes to the follower, which relays its requests.
        let _replicas = [
            replica(
                &cloud,
                HEAVY,
                "highlander_source=heavy&highlander_weight=50",
                &target,
                &nodes[0].0,
            ),
            replica(&cloud, LIGHT, "highlander_source=light", &other_target, &nodes[1].0),
        ];
        let has = |bytes: &[u8], text: &str| memchr::memmem::find(bytes, text.as_bytes()).is_some();
        let sources = ["heavy", "light"];
        let holds = |node: &Node, source| {
            node.files().iter().any(|it| has(&it.1, source) && has(&it.1, "__name__"))
        };
        await_that("leader and follower have samples of both replicas in their files", || {
            nodes.iter().all(|(_, node)| sources.iter().all(|source| holds(node, source)))
        });
        // A node also fills its files by leading, as both may do in turn on a busy machine.
        await_that("requests of both replicas are copied", || {
            let copies =
                Vec::from_iter(capture.flows().values().filter(|it| has(it, "POST /copies")));
            sources.iter().all(|source| copies.iter().any(|it| has(it, source)))
        });
        let before = cloud.requests().len();
        await_that("both endpoints store some more requests", || {
            let requests = cloud.requests().split_off(before);
            let stored = |path| {
                requests.iter().filter(|it| it["path"] == path && it["status"] == 204).count()
            };
            stored("/store/token").min(stored("/store/keys")) >= 3
        });
        nodes.iter().for_each(|(proxy, node)| cloud.assert_no_secret_in(proxy, node, ""));
        let ports = [peers, nodes.each_ref().map(|it| it.0.address().port())].concat();
        let (of_nodes, others): (Vec<_>, Vec<_>) =
            capture.flows().iter().partition(|(ends, _)| ends.iter().any(|it| ports.contains(it)));
        let secrets = cloud.secrets();
        for (ends, bytes) in &of_nodes {
            assert_eq!(secrets.first_in(bytes), None, "between the ports {ends:?}");
        }
        for path in ["POST /store/token", "POST /store/keys"] {
            let is_found =
                others.iter().any(|it| has(it.1, path) && secrets.first_in(it.1).is_some());
            assert!(is_found, "the search misses the credential of {path}");
        }
        // The two share no series, so each gets a seat of its own.
        signals.explain(&["HighlanderNoStandby"]);
        signals.assert_quiet();
    });
}

/// Returns a request without the headers that name the server, the client or the length.
fn at_azure(request: &Value) -> Value {
    let mut headers = request["headers"].as_object().expect("a map").clone();
    headers.retain(|name, _| !["host", "user-agent", "content-length"].contains(&name.as_str()));
    json!([request["method"], request["path"], request["query"], request["form"], headers])
}

/// Debian builds Prometheus without `azuread`. The expected requests are those that Prometheus 3.12.0, with
/// azidentity 1.13.1 and MSAL 1.6.0, sent to these stand-ins for such stanzas.
#[test]
fn each_identity_of_azure_gets_its_token() {
    let cloud = Cloud::start(&fresh_dir("managed-azure"), 0);
    let application =
        "azuread: {oauth: {client_id: app, client_secret: '$SECRET', tenant_id: Tenant.Example}}";
    let workload = format!(
        "azuread: {{cloud: AzureChina, workload_identity: {{client_id: pod, tenant_id: {TENANT}}}}}"
    );
    let stanzas = [
        (STORE, application, "app"),
        (STORE, &workload, "pod"),
        (STORE, "azuread: {managed_identity: {client_id: user}}", "user"),
        (
            STORE,
            "azuread: {scope: 'api://own/.default', managed_identity: {client_id: ''}}",
            "machine",
        ),
    ];
    let variables = ["AZURE_FEDERATED_TOKEN_FILE=$DIR/workload-token"];
    let mut requests = write_by(&cloud, "azure", &stanzas, &variables, false);
    let variables = ["IDENTITY_ENDPOINT=http://$PLAIN/app-service", "IDENTITY_HEADER=$SECRET"];
    requests.extend(write_by(&cloud, "app-service", &stanzas[2..3], &variables, false));
    let get = |path: &str, query: Value, headers: Value| json!(["GET", path, query, {}, headers]);
    let discovery = |tenant: &str| {
        let authorize = format!("https://$TLS/{}/oauth2/v2.0/authorize", tenant.to_lowercase());
        let query = json!({"api-version": "1.1", "authorization_endpoint": cloud.fill(&authorize)});
        [
            get("/common/discovery/instance", query, json!({})),
            get(&format!("/{tenant}/v2.0/.well-known/openid-configuration"), json!({}), json!({})),
        ]
    };
    let login = |domain: &str, mut form: Value| {
        form["grant_type"] = "client_credentials".into();
        form["scope"] =
            format!("https://monitor.azure.{domain}//.default openid offline_access profile")
                .into();
        let headers = json!({"content-type": "application/x-www-form-urlencoded; charset=utf-8"});
        json!(["POST", format!("/{TENANT}/oauth2/v2.0/token"), {}, form, headers])
    };
    let of_workload = json!({
        "client_id": "pod",
        "client_assertion": WORKLOAD_TOKEN,
        "client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
        "client_info": "1",
    });
    let of_user = |version: &str| json!({"api-version": version, "client_id": "user", "resource": "https://monitor.azure.com/"});
    let of_machine =
        |query| get("/metadata/identity/oauth2/token", query, json!({"metadata": "true"}));
    let tokens = [
        login("com", json!({"client_id": "app", "client_secret": SECRET})),
        login("cn", of_workload),
        of_machine(of_user("2018-02-01")),
        of_machine(json!({"api-version": "2018-02-01", "resource": "api://own"})),
        get("/app-service", of_user("2019-08-01"), json!({"x-identity-header": SECRET})),
    ];
    let discoveries = [discovery("Tenant.Example"), discovery(TENANT)].concat();
    let is_to_issuer = |it: &&Value| !it["path"].to_string().contains("a b:");
    let asked = Vec::from_iter(requests.iter().filter(is_to_issuer).map(at_azure));
    let texts = |all: &[Value]| BTreeSet::from_iter(all.iter().map(Value::to_string));
    assert_eq!(texts(&asked), texts(&[&discoveries[..], &tokens].concat()));
    let count = asked.iter().filter(|it| discoveries.contains(it)).count();
    assert_eq!(count, discoveries.len(), "a renewal needs no discovery");
    // The stand-ins may still be noting requests of the last proxy, which has another configuration.
    let is_of_last = |it: &Value| it["path"].to_string().contains("app-service");
    let count = || cloud.requests().iter().filter(|it| !is_of_last(it)).count();
    let before = count();
    let command = cloud.environment(&[]);
    let mut check = Command::new(&command[0]);
    check
        .args(&command[1..])
        .args([env!("CARGO_BIN_EXE_highlander"), "check"])
        .arg(cloud.dir.join("azure.yml"));
    assert!(check.output().expect("it runs").status.success());
    assert_eq!(count(), before, "`check` asks no server");
}

/// Tokens live 10 s. The issuer is down for longer, and the promoted replica is killed in the middle of that. Then
/// the storage is down for longer than a token lives, and then all tokens are revoked twice.
fn outlives_outages(name: &'static str, delivery: &str) {
    let mut around = None;
    let stage = Stage::set_with(name, SERIES, Kind::Prometheus, |dir, port| {
        let cloud = Cloud::start(dir, port);
        let (proxy, node) =
            cloud.proxy("proxy", &format!("- {{url: '{STORE}/all', {OAUTH2}, {delivery}}}"), &[]);
        around = Some((cloud, node));
        proxy
    });
    let (cloud, node) = around.expect("they were started");
    let setups =
        Pair::setups([Edition::New; 2]).map(|it| Setup { batches: Batches::Default, ..it });
    let mut pair = Pair::start(stage, setups);
    let status = || http::get(node.admin, "/status").expect("a page");
    cloud.set("issuer-down", true);
    let mut seen = String::new();
    await_that("the status says why samples wait", || {
        seen = status();
        ["has no credentials", "answers 503: closed for repairs", "waits for new credentials"]
            .iter()
            .all(|words| seen.contains(words))
    });
    let retried = || pair.replica(HEAVY).samples_retried();
    if delivery.ends_with("direct") {
        await_that("the source tries again", || retried() > 0.0);
    } else {
        pair.stage.target.await_scrapes(HEAVY, 3);
        assert_eq!(retried(), 0.0, "a queue takes samples meanwhile");
    }
    pair.kill(HEAVY);
    thread::sleep(Duration::from_secs(15));
    cloud.set("issuer-down", false);
    let await_stored = || {
        let before = cloud.requests().len();
        await_that("a request is stored", || {
            cloud.requests()[before..].iter().any(|it| it["status"] == 204)
        });
    };
    await_stored();
    cloud.set("storage-down", true);
    thread::sleep(Duration::from_secs(15));
    // Now the queue and the hold are fullest.
    cloud.assert_no_secret_in(&pair.stage.proxy, &node, &seen);
    cloud.set("storage-down", false);
    await_stored();
    for count in 1..=2 {
        cloud.set("revoke", true);
        await_stored();
        await_stored();
        assert!(cloud.requests().iter().filter(|it| it["status"] == 401).count() >= count);
    }
    seen += &status();
    pair.stage.storage.await_run_of(LIGHT);
    pair.assert_whole(&[HEAVY, LIGHT]);
    cloud.assert_no_secret_in(&pair.stage.proxy, &node, &seen);
}

#[test]
fn outages_of_issuer_and_storage_and_a_failover_cost_a_direct_endpoint_nothing() {
    outlives_outages("managed-direct", "delivery: direct");
}

#[test]
fn outages_of_issuer_and_storage_and_a_failover_cost_a_queue_nothing() {
    let delivery = "delivery: queued, queue: {dir: proxy/queue, max_size: 256MiB}";
    outlives_outages("managed-queued", delivery);
}
