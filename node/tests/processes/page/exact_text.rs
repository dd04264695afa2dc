//! The page shows, saves and quotes data exactly. The checks share one browser and one member,
//! which requires TLS and a token.

use super::IS_HEALTHY;
use crate::browser::Browser;
use crate::security::member::Member;
use crate::security::{entry, new_token, tls};
use crate::support::{PROGRAM, Run};
use base64ct::{Base64, Encoding};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::process::Command;

/// The shells, with the flags that enable history expansion, as in an interactive session.
const SHELLS: [(&str, &[&str]); 3] = [
    ("bash", &["--norc", "-H", "-o", "history"]),
    ("zsh", &["-f", "-i", "+m", "+Z", "-s"]),
    ("fish", &["--no-config"]),
];

#[test]
#[ignore = "needs Chromium, zsh and fish; run `cargo xtask ignored`"]
fn page_keeps_data_and_commands_exact() {
    for (shell, _) in SHELLS {
        let is_installed = Command::new(shell).arg("--version").output().is_ok();
        assert!(is_installed, "NOT RUN: {shell} is not installed");
    }
    let token = new_token();
    let member = tls::start(&entry("a", "admin", &token));
    member.write_file("token", token.reveal(), 0o600);
    let mut page = Page { browser: Browser::open(&tls::url(&member)), member };
    page.browser.fill("token", token.reveal());
    page.browser.click("Log in");
    page.browser.wait_until(IS_HEALTHY);

    edits_keep_line_endings(&mut page);
    unusual_names_stay_distinct(&mut page);
    saving_keeps_expiry(&mut page);
    commands_run_in_all_shells(&mut page);
    keys_take_one_line(&mut page);
    counters_keep_all_digits(&mut page);
    diagram_labels_do_not_overlap(&mut page.browser);
    assert!(page.browser.errors().is_empty(), "{:?}", page.browser.errors());
}

struct Page {
    browser: Browser,
    member: Member,
}

impl Page {
    /// Prepares to run `program` in the environment that the page's dialogs describe.
    fn command(&self, program: &str) -> Command {
        let directory = Path::new(PROGRAM).parent().unwrap().display();
        let mut command = Command::new(program);
        command
            .current_dir(self.member.directory())
            .env_clear()
            .env("HOME", self.member.directory());
        command.env("PATH", format!("{directory}:{}", std::env::var("PATH").unwrap()));
        command.envs([("HOLM_TOKEN_FILE", "token"), ("HOLM_CA", "authority.pem")]);
        command.env("LANG", "C.UTF-8");
        command
    }

    fn holm(&self, args: &[&str]) -> String {
        let mut command = self.command(PROGRAM);
        command.env("HOLM_ENDPOINT", tls::url(&self.member));
        command.args(args).ok()
    }

    /// Writes keys at one revision, and waits until the page lists them.
    fn put<'a>(&mut self, keys: impl IntoIterator<Item = (impl Into<String>, &'a [u8])>) {
        let encode = |value| json!({ "value": Base64::encode_string(value) });
        let put: Map<_, _> =
            keys.into_iter().map(|(key, value)| (key.into(), encode(value))).collect();
        self.member.write_file("put.json", &json!({ "put": put }).to_string(), 0o600);
        let revision = self.holm(&["kv", "apply", "put.json"]);
        self.browser.wait_until(&format!(
            "[...document.querySelectorAll('#data td:nth-child(2)')]\
             .some((cell) => cell.textContent === '{}')",
            revision
        ));
    }

    /// Returns the revision and value of each key.
    fn stored(&self) -> BTreeMap<String, (u64, Vec<u8>)> {
        let parse = |line| {
            let key: Value = serde_json::from_str(line).unwrap();
            let value = Base64::decode_vec(key["value"].as_str().unwrap()).unwrap();
            (key["key"].as_str().unwrap().to_owned(), (key["revision"].as_u64().unwrap(), value))
        };
        self.holm(&["kv", "list", "-o", "json"]).lines().map(parse).collect()
    }

    /// Opens the dialog of `key`, and waits for the value.
    fn open(&mut self, key: &str) {
        self.browser.click(key);
        self.browser.wait_until("document.getElementById('value')");
    }

    /// Opens the dialog of `key`, appends to the value, and presses `buttons` in turn.
    fn edit(&mut self, key: &str, appended: &str, buttons: &[&str]) {
        self.open(key);
        self.browser
            .evaluate(&format!("document.getElementById('value').value += {}", json!(appended)));
        for button in buttons {
            self.browser.click(button);
        }
        self.browser.wait_until("!document.getElementById('dialog').open");
    }

    /// Returns the command that the dialog of each key offers, or an empty string.
    fn offered_commands(&mut self, names: &[&str]) -> Vec<String> {
        let commands = self.browser.evaluate(&format!(
            "Array.fromAsync({}, async (name) => {{
                const buttons = [...document.querySelectorAll('#data button')];
                await buttons.find((one) => one.textContent === name).onclick();
                const command = document.getElementById('command');
                return command.hidden ? '' : command.querySelector('pre').textContent;
            }})",
            json!(names)
        ));
        self.browser.click("Close");
        serde_json::from_value(commands).unwrap()
    }

    /// Runs commands in a shell, and returns the shell's standard error.
    fn run_in(&self, (shell, flags): (&str, &[&str]), commands: &[String]) -> String {
        self.member.write_file("script", &(commands.join("\n") + "\n"), 0o600);
        let script = self.member.path("script");
        let output = self.command(shell).args(flags).stdin(File::open(script).unwrap()).output();
        String::from_utf8_lossy(&output.unwrap().stderr).into_owned()
    }
}

fn edits_keep_line_endings(page: &mut Page) {
    // The key, its value, and what an appended "x\n" becomes.
    let cases = [
        ("crlf", "a\r\nb\r\n", "x\r\n"),
        ("cr", "a\rb\r", "x\n"),
        ("mixed", "a\r\nb\nc\r\r\nd", "x\n"),
        ("bom", "\u{feff}a\0\u{1b}", "x\n"),
    ];
    page.put(cases.map(|(key, value, _)| (key, value.as_bytes())));
    page.put([("binary", &b"\xff\0"[..]), ("ambiguous", "↵\r".as_bytes())]);
    let before = page.stored();
    page.edit("mixed", "", &["Save"]);
    for key in ["binary", "ambiguous"] {
        page.open(key);
        assert_eq!(page.browser.text("#dialog-buttons"), "Remove the keyClose");
        // Enter in a field presses the first `submit` button.
        assert_eq!(
            page.browser.evaluate("document.querySelector('#dialog [type=submit]') === null"),
            true
        );
        page.browser.click("Close");
    }
    assert_eq!(page.stored(), before, "saving without an edit writes nothing");
    for (key, ..) in cases {
        page.edit(key, "x\n", &["Save"]);
    }
    let after = page.stored();
    for (key, value, appended) in cases {
        assert_eq!(String::from_utf8_lossy(&after[key].1), format!("{value}{appended}"));
    }
}

fn unusual_names_stay_distinct(page: &mut Page) {
    let names = ["dns\n", " dns ", ".", "..", "a/../dns", "d\u{202e}sn"];
    page.put(names.iter().chain(&["dns"]).map(|name| (*name, &b"v"[..])));
    let escapes = "[...document.querySelectorAll('#data button .escape')]\
        .map((one) => one.innerText + getComputedStyle(one, '::before').content).join('')";
    assert_eq!(page.browser.evaluate(escapes), r#""␣""␣""\\n""\\u{202e}""#);
    assert_eq!(page.offered_commands(&["dns\n", "d\u{202e}sn"]), ["", ""]);
    let mut expected = page.stored();
    for name in names {
        page.edit(name, "2", &["Save"]);
    }
    let saved = page.stored();
    assert!(names.iter().all(|name| saved[*name].1 == b"v2"), "{saved:?}");
    page.put(names.map(|name| (name, &b"v3"[..])));
    for name in names {
        page.edit(name, "", &["Remove the key", "Remove"]);
        expected.remove(name);
    }
    assert_eq!(page.stored(), expected);
}

fn saving_keeps_expiry(page: &mut Page) {
    // The page writes the second name with a transaction.
    for key in ["lock", "lock/"] {
        page.browser.click("New");
        for (field, text) in [("key", key), ("value", "v"), ("ttl", "soon")] {
            page.browser.fill(field, text);
        }
        page.browser.click("Save");
        page.browser.wait_for_text("#dialog-problem", "Enter the TTL");
        page.browser.fill("ttl", "599s");
        assert!(page.browser.text("#command pre").contains(" --ttl 599s "));
        page.browser.click("Save");
        page.browser.wait_until("!document.getElementById('dialog').open");
        page.browser.click(key);
        page.browser.wait_for_text("#dialog", "expires in 9 min");
        assert!(page.browser.text("#command pre").contains(" --keep-ttl "));
        page.browser.click("Close");
        page.edit(key, "2", &["Save"]);
        assert_eq!(page.stored()[key].1, b"v2");
    }
    // Once the page lists a later write, the rows are up to date.
    page.put([("later", &b""[..])]);
    page.browser.wait_until(
        "[...document.querySelectorAll('#data tr')]\
         .filter((row) => /^lock.?\\d+9 minShow$/.test(row.textContent)).length === 2",
    );
}

fn commands_run_in_all_shells(page: &mut Page) {
    let values: [&[u8]; 14] = [
        b"\\'; touch ran; #",
        b"$(touch ran) `touch ran` (touch ran) \"$HOME\" {a,b} * \\\\",
        b"it's !! \\!holm '!x",
        b"=ls",
        b"~",
        b"%self",
        b"",
        b"-",
        b"--help",
        b"-----BEGIN KEY-----\n^a^b 100%s \\n '!!'\n",
        b"\xff\x00\x017",
        b"a\r\n\t\x1b[2J",
        "\u{feff}\u{a0}\u{202e}\u{f600}".as_bytes(),
        " größer ".as_bytes(),
    ];
    for shell in SHELLS {
        let key = |index: usize| format!("{}{} {index}", ["-", "=", "!"][index % 3], shell.0);
        let keys: Vec<_> = (0..values.len()).map(key).collect();
        page.put(keys.iter().zip(values));
        let before = page.stored();
        let commands = page.offered_commands(&keys.iter().map(String::as_str).collect::<Vec<_>>());
        let errors = page.run_in(shell, &commands);
        let after = page.stored();
        assert_eq!(after.len(), before.len());
        for ((key, value), command) in keys.iter().zip(values).zip(&commands) {
            let is_rewritten = after[key].0 > before[key].0 && after[key].1 == value;
            assert!(is_rewritten, "{command}\nwrote {:?}\n{errors}", after[key]);
            assert!(command.contains("--token-file") && !command.contains(char::is_control));
        }
    }
    assert!(!page.member.path("ran").exists());
}

fn keys_take_one_line(page: &mut Page) {
    let key = "a long name/".repeat(40);
    page.put([(&key, "a line\n".repeat(50).as_bytes())]);
    page.browser.click(&format!("Show the value of {key}"));
    page.browser.wait_for_text("#data", "a line");
    for width in [390, 1200] {
        page.browser.resize(width);
        page.browser.wait_until(
            "[...document.querySelectorAll('#data tr')]\
             .every((row) => row.offsetHeight < 45 && row.offsetWidth < innerWidth)",
        );
    }
}

fn counters_keep_all_digits(page: &mut Page) {
    page.holm(&["counter", "add", "big", "9007199254740993"]);
    page.browser.evaluate("{ const kind = document.getElementById('kind'); kind.value = 'counters'; kind.onchange(); }");
    page.browser.click("big");
    assert_eq!(page.browser.text("#data tbody td:last-child"), "9007199254740993");
    page.browser.fill("value", "-18014398509481988");
    let command = page.browser.text("#command pre");
    page.browser.click("Add");
    page.browser.wait_for_text("#data tbody", "-9007199254740995");
    let errors = page.run_in(SHELLS[0], &[command]);
    assert_eq!(page.holm(&["counter", "get", "big"]), "-27021597764222983", "{errors}");
}

fn diagram_labels_do_not_overlap(browser: &mut Browser) {
    let script = include_str!("diagram.js").replace("export ", "");
    let call = "import('./picture.js').then(({ drawIslands }) => checkDiagrams(drawIslands))";
    let result = browser.evaluate(&format!("{script}; {call}"));
    assert_eq!(result["faults"], json!([]));
    assert_eq!(result["diagrams"], 120);
    assert!(result["latencies"].as_u64() > Some(50), "{result}");
}
