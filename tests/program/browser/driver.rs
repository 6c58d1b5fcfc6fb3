//! A real Chromium, controlled by WebDriver: JSON over plain HTTP to its chromedriver.

use std::fs::{self, Permissions};
use std::io::BufReader;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use ureq::http::{Request, Response};
use ureq::{Agent, Body};

use crate::program::{Program, free_port};

/// The longest time for a change to appear on the page: the machine may be busy with a compiler.
const APPEARS: Duration = Duration::from_secs(120);

/// The longest time for one answer of chromedriver; the start of a browser is the slowest.
const ANSWER_MAX: Duration = Duration::from_secs(90);

pub struct Browser {
    address: SocketAddr,
    session: String,
    // Declared last, so that the session ends before chromedriver does.
    _chromedriver: Program,
}

impl Browser {
    /// Starts a browser whose files lie in `dir`.
    pub fn start(dir: &Path) -> Browser {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let port = format!("--port={}", address.port());
        let mut chromedriver =
            Program::start(dir, "chromedriver", Path::new("/usr/bin/chromedriver"), &[port]);
        chromedriver.await_ready(|| TcpStream::connect(address).is_ok());
        let args = [
            "--headless=new",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--window-size=1280,900",
            "--hide-scrollbars",
            // The browser loads only the page that it is given.
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--disable-quic",
            &format!("--user-data-dir={}", dir.join("profile").display()),
        ];
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "goog:chromeOptions": { "args": args, "binary": bound_to_its_driver(dir) },
            "goog:loggingPrefs": { "browser": "ALL" },
        } } });
        let session = ask(address, "POST", "/session", &wanted)["sessionId"].clone();
        let session = session.as_str().expect("a session has a name").to_owned();
        Browser { address, session, _chromedriver: chromedriver }
    }

    pub fn open(&self, url: &str) {
        self.post("/url", &json!({ "url": url }));
    }

    /// Runs a script in the page and returns its result.
    pub fn run(&self, script: &str) -> Value {
        self.run_with(script, &json!([]))
    }

    /// Runs a script with arguments in the page and returns its result.
    pub fn run_with(&self, script: &str, arguments: &Value) -> Value {
        self.post("/execute/sync", &json!({ "script": script, "args": arguments }))
    }

    pub fn holds(&self, expression: &str) -> bool {
        self.run(&format!("return Boolean({expression})")) == Value::Bool(true)
    }

    /// Waits until an expression is true in the page.
    pub fn until(&self, expression: &str) {
        let deadline = Instant::now() + APPEARS;
        while !self.holds(expression) {
            if Instant::now() >= deadline {
                let (page, console) = (self.text(), self.console());
                panic!("never: {expression}; the page says\n{page}\nand the console {console:#}");
            }
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Waits until one place of the page contains a text, even below the visible part.
    pub fn until_text(&self, text: &str) {
        self.until(&format!(
            "[...document.querySelectorAll('body *')].some((it) => it.children.length === 0 \
             && it.textContent.includes({}) && it.checkVisibility())",
            json!(text)
        ));
    }

    /// All visible text of the page.
    pub fn text(&self) -> String {
        self.run("return document.body.innerText").as_str().unwrap_or_default().to_owned()
    }

    /// Clicks on the element that a CSS selector finds, as a person would: it fails if another
    /// element covers it.
    pub fn click(&self, selector: &str) {
        let found = self.post("/element", &json!({ "using": "css selector", "value": selector }));
        let id = found.as_object().and_then(|it| it.values().next()).and_then(Value::as_str);
        let id = id.expect("an element has a name");
        self.post(&format!("/element/{id}/click"), &json!({}));
    }

    /// Sets the size of the window, in CSS pixels.
    pub fn resize(&self, width: u32, height: u32) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", &size);
    }

    /// Sets the preferred colour scheme, `light` or `dark`.
    pub fn prefer(&self, scheme: &str) {
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.devtools("Emulation.setEmulatedMedia", &json!({ "features": features }));
    }

    pub fn set_zone(&self, zone: &str) {
        self.devtools("Emulation.setTimezoneOverride", &json!({ "timezoneId": zone }));
    }

    /// Saves the visible part of the page as a PNG.
    pub fn screenshot(&self, path: &PathBuf) {
        let coded = ask(self.address, "GET", &self.path("/screenshot"), &Value::Null);
        let picture = BASE64_STANDARD.decode(coded.as_str().expect("base64")).expect("base64");
        fs::write(path, picture).expect("the directory is there");
    }

    /// Asserts that the console has no errors.
    pub fn assert_no_errors(&self) {
        assert_eq!(self.console(), json!([]));
    }

    /// Messages of the console since the last call.
    fn console(&self) -> Value {
        self.post("/se/log", &json!({ "type": "browser" }))
    }

    fn devtools(&self, command: &str, parameters: &Value) {
        self.post("/goog/cdp/execute", &json!({ "cmd": command, "params": parameters }));
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        ask(self.address, "POST", &self.path(path), body)
    }

    fn path(&self, path: &str) -> String {
        format!("/session/{}{path}", self.session)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // A panic here would leave the browser of a failed test behind.
        let _ = exchange(self.address, "DELETE", &self.path(""), &Value::Null);
    }
}

/// Writes a script that runs Chromium and ends it together with its chromedriver.
fn bound_to_its_driver(dir: &Path) -> PathBuf {
    let program = dir.join("chromium");
    fs::write(
        &program,
        "#!/bin/sh\nHOME=${0%/*} exec setpriv --pdeathsig KILL -- chromium \"$@\"\n",
    )
    .expect("the directory is there");
    fs::set_permissions(&program, Permissions::from_mode(0o755)).expect("it is our own");
    program
}

/// Sends a command to chromedriver and returns its value.
fn ask(address: SocketAddr, method: &str, path: &str, body: &Value) -> Value {
    let mut answer = exchange(address, method, path, body).expect("chromedriver answers");
    let text = BufReader::new(answer.body_mut().as_reader());
    let mut value: Value = serde_json::from_reader(text).expect("it answers in JSON");
    assert_eq!(answer.status(), 200, "{path}: {value:#}");
    value["value"].take()
}

fn exchange(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &Value,
) -> Result<Response<Body>, ureq::Error> {
    let config = Agent::config_builder().proxy(None).http_status_as_error(false);
    let agent = Agent::from(config.timeout_global(Some(ANSWER_MAX)).build());
    let request = Request::builder().method(method).uri(format!("http://{address}{path}"));
    match body {
        Value::Null => agent.run(request.body(())?),
        _ => agent.run(request.header("Content-Type", "application/json").body(body.to_string())?),
    }
}
