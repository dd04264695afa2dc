//! Tests of the command line: the help of every command, exit codes, errors and JSON output. The
//! expected output is in `golden/cli`; `UPDATE=1 cargo test -p holm --test processes command_line`
//! updates those files.
//!
//! Colours and progress bars appear only on terminals, and `NO_COLOR` disables colours.

use crate::support::{
    Outcome, Process, Run, TestCluster, admit, assert_contains, free_address, holm, poll,
};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/cli").join(name)
}

/// Compares `actual` with a golden file. If `UPDATE` is set, overwrites the file first.
fn compare(name: &str, actual: &str) {
    let path = golden(name);
    if std::env::var_os("UPDATE").is_some() {
        fs::create_dir_all(path.parent().expect("a folder")).expect("made");
        fs::write(&path, actual).expect("written");
    }
    let golden_text = fs::read_to_string(&path).unwrap_or_default();
    assert!(golden_text == actual, "{name} is kept as:\n{golden_text}\nand is:\n{actual}\n{HINT}");
}

const HINT: &str =
    "run UPDATE=1 cargo test -p holm --test processes command_line, and read what changed";

/// Returns the names of the subcommands listed in a help text.
fn commands(help: &str) -> Vec<String> {
    let named = help.split("\nCommands:\n").nth(1).unwrap_or_default();
    let lines = named.lines().take_while(|line| !line.is_empty());
    // Continued lines are indented further.
    let lines = lines.filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    lines.filter_map(|line| Some(line.split_whitespace().next()?.to_owned())).collect()
}

/// The path and help text of a command.
type Help = (Vec<String>, String);

/// The help of every command.
static HELP: LazyLock<Vec<Help>> = LazyLock::new(|| collect_help(Vec::new()));

/// Recursively collects the help texts of the command at `path` and all its subcommands.
fn collect_help(path: Vec<String>) -> Vec<Help> {
    // The help shows the values of environment variables.
    let help =
        holm(&path.join(" ")).arg("--help").env_remove("HOLM_THREAD_LAYOUT").ok_without_warning();
    let inner = commands(&help).into_iter().map(|command| [&path[..], &[command]].concat());
    inner.flat_map(collect_help).chain([(path.clone(), help)]).collect()
}

#[test]
fn help_matches_golden_and_has_examples() {
    let found = &*HELP;
    assert!(found.len() > 15, "{found:?}");
    let mut names = BTreeSet::new();
    for (path, help) in found {
        let name = if path.is_empty() { "holm".to_owned() } else { path.join("-") };
        compare(&format!("help/{name}.txt"), help);
        names.insert(format!("{name}.txt"));
        let has_subcommands = !commands(help).is_empty();
        // A command without its own flags needs no example.
        let plain = !help.contains("Arguments:") && !help.contains("--endpoint");
        let plain = plain && help.matches("\n      --").count() == 0;
        // The examples of `holm members` also count for `holm members add`.
        let noun = found.iter().find(|(noun, _)| path.len() > 1 && noun[..] == path[..1]);
        let shown = [Some(help), noun.map(|(_, help)| help)].into_iter().flatten();
        let shown = shown.into_iter().any(|help| help.contains("\nExamples:\n"));
        assert!(shown || has_subcommands || plain, "{name} has no examples");
    }
    let golden_names = fs::read_dir(golden("help"))
        .expect("a folder")
        .map(|entry| entry.expect("readable").file_name().into_string().expect("a name"));
    let golden_names: BTreeSet<String> = golden_names.collect();
    assert_eq!(golden_names, names, "a command is gone, and its file is not");
}

#[test]
fn version_flag_prints_version_and_commit() {
    let printed = holm("--version").ok_without_warning();
    let rest = printed.strip_prefix(concat!("holm ", env!("CARGO_PKG_VERSION"))).expect(&printed);
    let is_checkout = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(".git").exists();
    assert!(rest.starts_with(" (") || (rest == "\n" && !is_checkout), "{printed}");
}

/// Runs the command for `line`, checks its exit code and hint, and returns its transcript.
fn transcribe(line: &str, command: &mut Command, expected: i32) -> String {
    // On a busy machine, a short timeout can expire before the connection is refused.
    let has_timed_out = |error: &str| error.contains(" within ") && !error.contains("refused");
    let Outcome { code, stderr, .. } = poll(|| command.run(), |it| !has_timed_out(&it.stderr));
    assert_eq!(code, expected, "{line}: {stderr}");
    if expected == 1 {
        let lines = stderr.lines().filter(|line| line.starts_with("holm: ")).count();
        assert_eq!(lines, 1, "{line}: {stderr}");
        assert!(stderr.contains([';', '?']), "{line} has no hint: {stderr}");
    }
    format!("$ holm {line}\n{stderr}= {expected}\n\n")
}

#[test]
fn exit_codes_and_errors_match_golden() {
    let dir = tempfile::tempdir().expect("a folder");
    fs::write(dir.path().join("holm.toml"), "cluster = \"a\"\n").expect("written");
    let cases = [
        ("--version", 0),
        ("completions bash", 0),
        ("token new --name a --role read", 0),
        ("counter get n --endpoint 127.0.0.1:1 --timeout 50ms", 1),
        ("status --endpoint https://127.0.0.1:1 --timeout 50ms", 1),
        ("kv get k --token-file nowhere", 1),
        ("serve --config holm.toml", 2),
        ("serve --config nowhere.toml", 2),
        ("counter add n much", 2),
        ("nothing", 2),
    ];
    let transcripts =
        cases.map(|(line, code)| transcribe(line, holm(line).current_dir(&dir), code));
    compare("exit-codes.txt", &transcripts.concat());
}

/// Replaces each JSON value with the name of its type.
fn shape(value: &serde_json::Value) -> serde_json::Value {
    use serde_json::Value;
    match value {
        Value::Null => "null".into(),
        Value::Bool(_) => "bool".into(),
        Value::Number(_) => "number".into(),
        Value::String(_) => "string".into(),
        Value::Array(values) => values.iter().take(1).map(shape).collect(),
        Value::Object(object) => {
            let mut fields: Value =
                object.iter().map(|(name, value)| (name.clone(), shape(value))).collect();

            // A busy machine may cause a warning about a slow disk.
            if let Some(Value::Array(problems)) = fields.get_mut("problems") {
                problems.clear();
            }
            fields
        }
    }
}

/// A valid configuration of a member with an empty directory.
const VALID_CONFIG: &str = "cluster = \"a\"\nnode = 1\ndata_dir = \"data\"\ninsecure = true\n\
    http = \"127.0.0.1:0\"\nmembers = [{ id = 1, island = \"here\" }]\n\
    islands = [{ name = \"here\" }]\nauth = \"off\"\n";
const TICKET: &str = "a/4/60rk-4csm-6mv3-ee1s-c5h6-6s35-cst9";

/// At least one failing invocation of each command, with its exit code. `DIR` is a directory that
/// contains `sound.toml` and a file named `there`, and `PORT` is in use. Commands that contact a
/// member find none.
const FAILURES: [(&str, i32); 75] = [
    ("backup DIR/new", 1),
    ("backup DIR/there", 1),
    ("bench --clients 0", 2),
    ("cert new --ca-key DIR/nothing --host a --dir DIR/new", 1),
    ("completions tcsh", 2),
    ("compact --timeout 50ms", 1),
    ("counter add n", 1),
    ("counter add n --key é", 1),
    ("counter get n", 1),
    ("counter delete n", 1),
    ("counter list", 1),
    ("courier add plant --key nonsense", 2),
    ("courier answer plant 1", 1),
    ("courier key --key-file DIR/nothing", 1),
    ("courier rekey plant --key nonsense", 2),
    ("courier requests plant", 1),
    ("courier list", 1),
    ("courier export plant DIR/nothing", 1),
    ("courier export plant DIR --key-file DIR/nothing", 1),
    ("courier export plant DIR --part-bytes 9", 2),
    ("courier remove plant", 1),
    ("courier import DIR/nothing", 1),
    ("courier import DIR/there", 1),
    ("demo --loudly", 2),
    ("init --members 3 --dir DIR", 2),
    ("inspect backup DIR/there", 1),
    ("inspect backup DIR/nothing", 1),
    ("inspect bundle DIR", 1),
    ("inspect log DIR", 1),
    ("inspect wal DIR/nothing", 1),
    ("install DIR/nothing", 1),
    ("join --ticket a/4/60rk --member 127.0.0.1 --insecure --dir DIR/new", 2),
    ("join --ticket TICKET --member 127.0.0.1:1 --insecure --dir DIR/new --timeout 50ms", 6),
    ("join --ticket TICKET --member 127.0.0.1:1 --secret-file DIR/nothing --dir DIR/new", 1),
    ("keygen --out DIR/there", 1),
    ("keys list", 1),
    ("keys revoke 1", 1),
    ("keys rotate", 1),
    ("kv apply DIR/nothing", 1),
    ("kv delete k", 1),
    ("kv delete --prefix ", 2),
    ("kv export", 1),
    ("kv get ", 1),
    ("kv get k", 1),
    ("kv import DIR/there", 1),
    ("kv import DIR/nothing", 1),
    ("kv list", 1),
    ("kv put k v", 1),
    ("kv renew k --ttl 5s", 1),
    ("kv watch", 1),
    ("lock a --timeout 50ms -- true", 125),
    ("locks", 1),
    ("members add 4 --incarnation 3fa2c1d05b7e9148", 1),
    ("members add 4 --incarnation 3fa2", 2),
    ("members demote 1", 1),
    ("members invite --ttl 2y", 2),
    ("members invite", 1),
    ("members list", 1),
    ("members promote 1", 1),
    ("members remove 1", 1),
    ("members replace 1 --address 10.0.0.1", 1),
    ("members update 1", 1),
    ("recover --config DIR/sound.toml --members 1 --wait 1ms", 1),
    ("reload --socket nothing", 1),
    ("rendezvous where k", 1),
    ("mark-new --config DIR/nothing.toml", 2),
    ("restore DIR/there --config DIR/sound.toml", 1),
    ("restore DIR/there --config DIR/nothing.toml", 2),
    ("serve --config DIR/sound.toml --http 127.0.0.1:PORT", 1),
    ("status --cluster", 1),
    ("token new --name a --role read --out DIR/there", 1),
    ("token revoke a", 1),
    ("topology", 1),
    ("transfer", 1),
    ("verify --timeout 50ms", 1),
];

#[test]
fn every_command_fails_with_code_and_hint() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port().to_string();
    let leaves = || HELP.iter().filter(|(_, help)| commands(help).is_empty());
    for name in leaves().map(|(path, _)| path.join(" ")) {
        assert!(FAILURES.iter().any(|(line, _)| line.starts_with(&name)), "no failure of {name}");
    }
    let transcripts = FAILURES.map(|(line, code)| {
        let temp_dir = tempfile::tempdir().expect("a folder");
        let dir = temp_dir.path().to_str().expect("text");
        fs::write(temp_dir.path().join("sound.toml"), VALID_CONFIG).expect("written");
        fs::write(temp_dir.path().join("there"), "an unrelated document").expect("written");
        let word =
            |word: &str| word.replace("PORT", &port).replace("TICKET", TICKET).replace("DIR", dir);
        let mut command = holm("");
        command.args(line.split(' ').map(word));
        command.env("HOLM_ENDPOINT", "127.0.0.1:1").env("HOLM_LOG", "error");
        // Client commands retry until their timeout.
        let (_, help) = leaves().find(|(path, _)| line.starts_with(&path.join(" "))).unwrap();
        if help.contains("--timeout") && !line.contains("--timeout") {
            command.arg("--timeout=25ms");
        }
        transcribe(line, &mut command, code).replace(dir, "DIR").replace(&port, "PORT")
    });
    compare("failures.txt", &transcripts.concat());
}

/// Runs a command against member 1, and returns its JSON output.
fn json(cluster: &TestCluster, line: &str) -> serde_json::Value {
    cluster.holm(1, line).args(["-o", "json"]).ok_without_warning().parse().expect("JSON")
}

/// Compares the shape of a command's JSON output with the golden file `name`.
fn compare_json(cluster: &TestCluster, name: &str, line: &str) {
    compare(&format!("json/{name}.json"), &format!("{:#}\n", shape(&json(cluster, line))));
}

#[test]
fn membership_json_output_is_stable() {
    let cluster = TestCluster::new(2, "").bootstrap_with_stable_leader();
    let views = json(&cluster, "status --cluster");
    for (view, member) in [(&views[0], 1), (&views[1], 2)] {
        assert_eq!((&view["member"], &view["status"]["node"]), (&member.into(), &member.into()));
    }
    let key = holm::config::KeyPair::random().public();
    let new = format!("--incarnation 3fa2c1d05b7e9148 --address {} --key {key}", free_address());
    for (name, line) in [
        ("members-add", &*format!("members add 9 --learner {new}")),
        ("members-update", "members update 9 --weight 3"),
        ("members-remove", "members remove 9"),
        ("members-demote", "members demote 2"),
        ("members-promote", "members promote 2"),
        ("transfer", "transfer --to 2"),
        ("transfer", "transfer --to 1"),
        ("members-replace", "members replace 2 --incarnation 3fa2c1d05b7e9148 --force"),
    ] {
        compare_json(&cluster, name, line);
    }
}

#[test]
fn machine_readable_output_is_stable() {
    let cluster = TestCluster::start(1, "");
    compare_json(&cluster, "status", "status");
    compare_json(&cluster, "status-cluster", "status --cluster");
    compare_json(&cluster, "members-list", "members list");
    compare_json(&cluster, "members-invite", "members invite");
    compare_json(&cluster, "rendezvous-where", "rendezvous where k");
    for (line, expected) in [
        ("counter add n 7", "7\n"),
        ("counter get n", "7\n"),
        ("counter delete --prefix other", "0\n"),
        ("kv put k v", "1\n"),
        ("kv get k", "v"),
        ("kv get k --revision", "1\n"),
        ("kv delete k", "2\n"),
        ("kv put k v", "3\n"),
        ("keys list", "no session keys: the first key is created with the first session\n"),
        ("keys rotate", "key 1 is now the active key\n"),
        ("keys rotate", "key 2 is now the active key\n"),
        ("keys revoke 1", "key 1 is revoked\n"),
    ] {
        assert_eq!(cluster.holm(1, line).ok_without_warning(), expected);
    }
    compare_json(&cluster, "counter-list", "counter list");
    compare_json(&cluster, "kv-list", "kv list");
    let key = holm::config::KeyPair::random().public();
    cluster.holm(1, &format!("courier add plant --key {key} --gives k")).ok();
    compare_json(&cluster, "courier-list", "courier list");
    compare_json(&cluster, "keys", "keys list");
    let expected =
        "holm: no such key: there is no session key 9; GET /v1/session-keys lists the existing";
    cluster.holm(1, "keys revoke 9").fails(5, expected);
}

#[test]
fn flag_overrides_variable_overrides_file() {
    let dir = tempfile::tempdir().expect("a folder");
    let listener = || std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let held = [listener(), listener(), listener()];
    let at = |which: usize| held[which].local_addr().expect("an address").to_string();
    let config = dir.path().join("holm.toml");
    fs::write(&config, VALID_CONFIG.replace("127.0.0.1:0", &at(0))).expect("written");
    // All three addresses are in use, so the error names the address that took precedence.
    for (variable, flag, winner) in
        [(None, None, 0), (Some(1), None, 1), (None, Some(2), 2), (Some(1), Some(2), 2)]
    {
        let mut serve = holm("serve --config");
        serve.arg(&config).args(flag.map(|flag| format!("--http={}", at(flag))));
        serve.envs(variable.map(|variable| ("HOLM_HTTP", at(variable))));
        serve.fails(1, &format!("http: can't listen on {}: ", at(winner)));
    }
}

#[test]
fn closed_pipe_is_not_an_error() {
    for line in ["completions zsh", "token new --name a --role read"] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        holm(line).stdout(writer).ok_without_warning();
    }
}

#[test]
fn completions_cover_every_command() {
    let error = holm("nothing").env("NO_COLOR", "1").run().stderr;
    assert!(!error.contains(ESCAPE), "{error}");
    let help = holm("--help").ok();
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = holm("completions").arg(shell).ok();
        for command in commands(&help) {
            assert!(script.contains(&command), "{shell} does not know {command}");
        }
    }
}

/// The start of every ANSI escape sequence.
const ESCAPE: &str = "\x1b[";
/// The timeout for an event that must eventually happen.
const TERMINAL_TIMEOUT: Timespec = Timespec { tv_sec: 60, tv_nsec: 0 };

/// A process on a pseudo-terminal. Dropping the value kills the process.
struct PtyProcess {
    screen: File,
    process: Process,
}

impl PtyProcess {
    fn start(command: &mut Command) -> Self {
        let screen = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
        grantpt(&screen).and_then(|()| unlockpt(&screen)).expect("it can be used");
        let name = ptsname(&screen, Vec::new()).expect("its name");
        let name = Path::new(OsStr::from_bytes(name.as_bytes())).to_owned();
        let open = || OpenOptions::new().read(true).write(true).open(&name).expect("its other end");
        command.stdin(open()).stdout(open()).stderr(open()).env("TERM", "xterm");
        let process = Process(command.spawn().expect("it starts"));
        // The command also holds the terminal's other end, so reading would never reach the end.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Self { screen: screen.into(), process }
    }

    /// Reads the output until it contains `word`, or until it ends.
    fn read_until(&mut self, word: &str) -> String {
        let (mut output, mut chunk) = (String::new(), [0; 4096]);
        while !output.contains(word) {
            let mut ready = [PollFd::new(&self.screen, PollFlags::IN)];
            let count = rustix::event::poll(&mut ready, Some(&TERMINAL_TIMEOUT))
                .expect("it can be waited for");
            assert!(count > 0, "nothing more comes: {output:?}");
            // Reading fails when the other end is closed.
            let Ok(count @ 1..) = self.screen.read(&mut chunk) else { break };
            output.push_str(&String::from_utf8_lossy(&chunk[..count]));
        }
        output
    }

    fn read_to_end(mut self) -> String {
        let output = self.read_until("\0 is never shown");
        assert_eq!(self.process.wait_for_exit(), Some(0), "{output}");
        output
    }
}

#[test]
fn help_is_coloured_only_on_terminal() {
    let help = || holm("members --help");
    assert_contains(&PtyProcess::start(&mut help()).read_to_end(), ESCAPE);
    let plain = PtyProcess::start(help().env("NO_COLOR", "1")).read_to_end();
    assert!(!plain.contains(ESCAPE) && plain.contains("Usage"), "{plain:?}");
    assert!(!help().ok().contains(ESCAPE));
}

#[test]
fn control_characters_are_escaped() {
    let cluster = TestCluster::start(1, "");
    let holm = |line| cluster.holm(1, line);
    let (name, escaped) = ("a\x1b[2J\n\u{9b}\u{202e}", r"a\u001b[2J\n\u009b\u202e");
    let value = format!("\x1b[2J{}", "x".repeat(100));
    holm("members update 1").args(["--island", name]).ok();
    holm("kv put").args([name, &value]).ok();
    holm("kv put").args(["long", &value[4..]]).ok();
    holm("counter add").arg(name).ok();
    let tables = ["status", "members list", "kv list", "counter list"];
    for line in tables.into_iter().chain(["members list -o json", "kv list -o json"]) {
        assert_contains(&holm(line).ok(), escaped);
    }
    holm("kv get").arg(format!("{name} is missing")).fails(5, escaped);
    // Only a terminal gets an escaped value, and shortened cells.
    assert_eq!(holm("kv get").arg(name).ok_without_warning(), value);
    assert!(PtyProcess::start(holm("kv get").arg(name)).read_to_end().starts_with(r"\u001b[2Jxx"));
    assert_contains(&holm("kv list long").ok(), &value[4..]);
    assert_contains(&PtyProcess::start(&mut holm("kv list long")).read_to_end(), "x…");
}

#[test]
fn errors_hide_misplaced_token() {
    let token = format!("holm-token-{}", "0123abcd".repeat(8));
    holm("status --token-file").arg(token).fails(1, "holm-token-… cannot be read");
}

#[test]
fn log_is_coloured_only_on_terminal() {
    for no_color in [None, Some(("NO_COLOR", "1"))] {
        let cluster = TestCluster::new(1, "");
        let mut serve = cluster.holm(1, "serve --config node1/holm.toml --bootstrap");
        let log = PtyProcess::start(serve.envs(no_color)).read_until("listening for HTTP");
        assert_contains(&log, "INFO");
        assert_eq!(log.contains(ESCAPE), no_color.is_none(), "{log:?}");
    }
}

#[test]
fn bench_on_terminal_shows_progress_bar() {
    admit();
    let output = PtyProcess::start(&mut holm("bench --clients 1 --seconds 1")).read_to_end();
    ["1 clients", ESCAPE, "p50"].iter().for_each(|expected| assert_contains(&output, expected));
}

#[test]
fn bench_in_pipe_prints_only_csv() {
    admit();
    let out = holm("bench --clients 1 --seconds 1 --csv").ok_without_warning();
    let row = out.strip_prefix("clients,increments_per_second,p50_ms,p99_ms,failed\n1,");
    let numbers = row.expect(&out).trim_end().split(',').flat_map(str::parse::<f64>);
    assert_eq!(numbers.count(), 4, "{out}");
}

#[test]
fn invalid_log_filter_is_reported() {
    for (filter, expected) in [
        ("warning", "holm: HOLM_LOG: `warning` is treated as a target, not a level; use error, "),
        ("holm=loud", "; using info; use error, warn, "),
        ("warn,holm=debug", ""),
        ("", ""),
    ] {
        let text = holm("serve --config /none").env("HOLM_LOG", filter).fails(2, expected).stderr;
        let lines = if expected.is_empty() { 1 } else { 2 };
        assert!(text.lines().count() == lines && text.contains("/none: cannot be read"), "{text}");
    }
}
