//! A headless Chromium that opens a member's page, over the DevTools protocol: JSON messages, each
//! with a zero byte at its end, through two pipes.

use crate::looking::STUCK;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The pause before a condition is looked at again.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Browser {
    process: Child,
    to: File,
    from: BufReader<File>,
    last: u64,
    session: Option<String>,
    /// Errors that the page met.
    errors: Vec<String>,
    _folder: TempDir,
}

fn program() -> &'static str {
    let names = ["chromium", "chromium-browser", "google-chrome", "chrome"];
    let is_there = |name: &&str| Command::new(name).arg("--version").output().is_ok();
    names.into_iter().find(is_there).expect("NOT RUN: Chromium is not installed")
}

impl Browser {
    /// Opens the page of the member at this host and port. Tests that call this are `ignore`d.
    pub(crate) fn open(at: &str) -> Self {
        let program = program();
        let folder = tempfile::tempdir().unwrap();
        let [to, from] = ["to", "from"].map(|name| folder.path().join(name));
        for pipe in [&to, &from] {
            assert!(Command::new("mkfifo").arg(pipe).status().unwrap().success());
        }
        // The shell opens the pipes as the numbers that Chromium reads and writes.
        let mut command = Command::new("sh");
        command.args(["-c", "exec 3<\"$1\" 4>\"$2\"; shift 2; exec \"$@\"", "sh"]);
        command.args([&to, &from]).arg(program).args([
            "--headless=new",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--remote-debugging-pipe",
        ]);
        command.arg(format!("--user-data-dir={}", folder.path().join("profile").display()));
        if rustix::process::geteuid().is_root() {
            command.arg("--no-sandbox");
        }
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let to = File::options().write(true).open(to).unwrap();
        let from = BufReader::new(File::open(from).unwrap());
        let (last, session, errors) = (0, None, Vec::new());
        let mut browser = Self { process, to, from, last, session, errors, _folder: folder };
        let target = browser.call("Target.createTarget", &json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let attached = browser.call("Target.attachToTarget", &attach);
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        browser.call("Runtime.enable", &json!({}));
        let at = at.trim_start_matches("http://");
        let opened = browser.call("Page.navigate", &json!({ "url": format!("http://{at}/") }));
        assert_eq!(opened["errorText"], Value::Null);
        browser
    }

    fn call(&mut self, method: &str, params: &Value) -> Value {
        self.last += 1;
        let mut message = json!({ "id": self.last, "method": method, "params": params });
        if let Some(session) = &self.session {
            message["sessionId"] = session.as_str().into();
        }
        self.to.write_all(format!("{message}\0").as_bytes()).unwrap();
        loop {
            let mut answer = Vec::new();
            assert_ne!(self.from.read_until(0, &mut answer).unwrap(), 0, "the browser has ended");
            answer.pop();
            let mut answer: Value = serde_json::from_slice(&answer).unwrap();
            if answer["method"] == "Runtime.exceptionThrown" {
                self.errors.push(answer["params"]["exceptionDetails"].to_string());
            }
            if answer["id"] == self.last {
                return answer["result"].take();
            }
        }
    }

    /// What a JavaScript expression gives; null after an error.
    pub(crate) fn look(&mut self, expression: &str) -> Value {
        let params =
            json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        self.call("Runtime.evaluate", &params)["result"]["value"].take()
    }

    /// Waits until an expression is true. The page may change meanwhile.
    pub(crate) fn until(&mut self, expression: &str) {
        let start = Instant::now();
        while self.look(&format!("Boolean({expression})")) != true {
            if start.elapsed() > STUCK {
                let shown = self.look("document.body.innerText");
                panic!("never {expression}\n{:#?}\n{}", self.errors, shown.as_str().unwrap_or(""));
            }
            std::thread::sleep(LOOK_PAUSE);
        }
    }

    /// Clicks the button with this text that can be clicked.
    pub(crate) fn click(&mut self, text: &str) {
        let button = format!(
            "[...document.querySelectorAll('button:enabled')].find((button) => \
             button.checkVisibility() && (button.ariaLabel ?? button.textContent) === {})",
            json!(text)
        );
        self.until(&button);
        self.look(&format!("{button}.click()"));
    }

    /// Types into a field, in place of what is there.
    pub(crate) fn fill(&mut self, id: &str, text: &str) {
        self.until(&format!("document.getElementById('{id}')"));
        self.look(&format!(
            "{{ const field = document.getElementById('{id}'); field.value = {}; \
             field.dispatchEvent(new Event('input', {{ bubbles: true }})); }}",
            json!(text)
        ));
    }

    /// The errors that pages have met so far.
    pub(crate) fn errors(&self) -> &[String] {
        &self.errors
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = fs::remove_dir_all(self._folder.path());
    }
}
