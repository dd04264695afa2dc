//! A headless Chromium that opens a member's web page. The test controls Chromium with the DevTools
//! protocol: null-terminated JSON messages over two pipes.

use crate::support::{Process, poll};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use tempfile::TempDir;

pub(crate) struct Browser {
    _process: Process,
    to: File,
    from: BufReader<File>,
    last_id: u64,
    session: Option<String>,
    /// The JavaScript exceptions that the page has thrown.
    errors: Vec<String>,
    _dir: TempDir,
}

fn program() -> &'static str {
    let names = ["chromium", "chromium-browser", "google-chrome", "chrome"];
    let is_installed = |name: &&str| Command::new(name).arg("--version").output().is_ok();
    names.into_iter().find(is_installed).expect("NOT RUN: Chromium is not installed")
}

impl Browser {
    /// Opens the web page at `url`, or at `HOST:PORT`. Tests that call this function must be marked
    /// `ignore`.
    pub(crate) fn open(url: &str) -> Self {
        let program = program();
        let dir = tempfile::tempdir().unwrap();
        let [to, from] = ["to", "from"].map(|name| dir.path().join(name));
        for pipe in [&to, &from] {
            assert!(Command::new("mkfifo").arg(pipe).status().unwrap().success());
        }
        // The shell opens the pipes as descriptors 3 and 4, which Chromium reads and writes.
        let mut command = Command::new("sh");
        command.args(["-c", "exec 3<\"$1\" 4>\"$2\"; shift 2; exec \"$@\"", "sh"]);
        command.args([&to, &from]).arg(program).args([
            "--headless=new",
            "--disable-gpu",
            "--disable-quic",
            "--ignore-certificate-errors",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--remote-debugging-pipe",
        ]);
        command.arg(format!("--user-data-dir={}", dir.path().join("profile").display()));
        if rustix::process::geteuid().is_root() {
            command.arg("--no-sandbox");
        }
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let to = File::options().write(true).open(to).unwrap();
        let from = BufReader::new(File::open(from).unwrap());
        let (last_id, session, errors) = (0, None, Vec::new());
        let mut browser =
            Self { _process: Process(process), to, from, last_id, session, errors, _dir: dir };
        let target = browser.call("Target.createTarget", &json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let attached = browser.call("Target.attachToTarget", &attach);
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        browser.call("Runtime.enable", &json!({}));
        browser.navigate(url);
        browser
    }

    pub(crate) fn navigate(&mut self, url: &str) {
        let url = if url.contains("://") { url.to_owned() } else { format!("http://{url}/") };
        assert_eq!(self.call("Page.navigate", &json!({ "url": url }))["errorText"], Value::Null);
    }

    /// Sets the width of the viewport in pixels.
    pub(crate) fn resize(&mut self, width: u32) {
        let size = json!({ "width": width, "height": 0, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", &size);
        self.wait_until(&format!("innerWidth === {width}"));
    }

    fn call(&mut self, method: &str, params: &Value) -> Value {
        self.last_id += 1;
        let mut message = json!({ "id": self.last_id, "method": method, "params": params });
        if let Some(session) = &self.session {
            message["sessionId"] = session.as_str().into();
        }
        self.to.write_all(format!("{message}\0").as_bytes()).unwrap();
        loop {
            let mut response = Vec::new();
            assert_ne!(self.from.read_until(0, &mut response).unwrap(), 0, "the browser has ended");
            response.pop();
            let mut response: Value = serde_json::from_slice(&response).unwrap();
            if response["method"] == "Runtime.exceptionThrown" {
                self.errors.push(response["params"]["exceptionDetails"].to_string());
            }
            if response["id"] == self.last_id {
                return response["result"].take();
            }
        }
    }

    /// Evaluates a JavaScript expression and returns its value, or null after an error.
    pub(crate) fn evaluate(&mut self, expression: &str) -> Value {
        let params =
            json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        self.call("Runtime.evaluate", &params)["result"]["value"].take()
    }

    /// Waits until a JavaScript expression is true. The page may navigate meanwhile.
    #[track_caller]
    pub(crate) fn wait_until(&mut self, expression: &str) {
        let observe = || {
            let is_true = self.evaluate(&format!("Boolean({expression})")) == true;
            (is_true, expression, self.errors.clone(), self.evaluate("document.body.innerText"))
        };
        poll(observe, |(is_true, ..)| *is_true);
    }

    /// Returns the text content of the first element that matches a CSS selector.
    pub(crate) fn text(&mut self, selector: &str) -> String {
        let text =
            self.evaluate(&format!("document.querySelector({}).textContent", json!(selector)));
        text.as_str().unwrap_or_else(|| panic!("no element matches {selector}")).to_owned()
    }

    /// Waits until the first element that matches a CSS selector contains `text`.
    pub(crate) fn wait_for_text(&mut self, selector: &str, text: &str) {
        let (selector, text) = (json!(selector), json!(text));
        self.wait_until(&format!(
            "document.querySelector({selector}).textContent.includes({text})"
        ));
    }

    /// Clicks the enabled, visible button with this label.
    pub(crate) fn click(&mut self, text: &str) {
        self.wait_until(&Self::try_click(text));
    }

    /// Returns an expression that clicks the button if it exists, and is true if it did. Between
    /// two expressions, the page could replace the button.
    pub(crate) fn try_click(text: &str) -> String {
        format!(
            "[...document.querySelectorAll('button:enabled')].filter((button) => \
             button.checkVisibility() && (button.ariaLabel ?? button.textContent) === {})\
             .some((button) => (button.click(), true))",
            json!(text)
        )
    }

    /// Presses the mouse on the first element that matches a CSS selector, once a user could.
    pub(crate) fn tap(&mut self, selector: &str) {
        let locate = format!(
            "{{ const target = document.querySelector({}); target.scrollIntoView(); \
             const {{ left, top, width, height }} = target.getBoundingClientRect(); \
             const [x, y] = [left + width / 2, top + height / 2]; \
             target.contains(document.elementFromPoint(x, y)) ? {{ x, y }} : null }}",
            json!(selector)
        );
        let (_, point) = poll(|| (selector, self.evaluate(&locate)), |(_, point)| !point.is_null());

        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({ "type": kind, "x": point["x"], "y": point["y"], "button": "left",
                "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", &event);
        }
    }

    /// Replaces the text of an input field.
    pub(crate) fn fill(&mut self, id: &str, text: &str) {
        self.wait_until(&format!("document.getElementById('{id}')"));
        self.evaluate(&format!(
            "{{ const field = document.getElementById('{id}'); field.value = {}; \
             field.dispatchEvent(new Event('input', {{ bubbles: true }})); }}",
            json!(text)
        ));
    }

    /// Returns the JavaScript exceptions thrown so far.
    pub(crate) fn errors(&self) -> &[String] {
        &self.errors
    }
}
