//! Tests of the command line: the help of every command, exit codes, errors and JSON output. The
//! expected output is in `golden/cli`; `UPDATE=1 cargo test -p holm --test processes command_line`
//! updates those files.
//!
//! Colours and progress bars appear only on terminals, and `NO_COLOR` disables colours.

use holm::server::cluster::{Cluster, free_ports};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_holm");
/// The timeout for an event that must eventually happen.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

fn command(args: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    for (name, _) in std::env::vars_os() {
        // The caller's settings are not meant for these commands.
        if name.to_str().is_some_and(|name| name.starts_with("HOLM_")) {
            command.env_remove(name);
        }
    }
    command.args(args).env("COLUMNS", "100").stdin(Stdio::null());
    command
}

fn run(args: &[&str]) -> Output {
    command(args).output().expect("it ran")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("text")
}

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

/// Recursively collects the help texts of the command at `path` and all its subcommands.
fn collect_help(path: &[String], found: &mut Vec<(Vec<String>, String)>) {
    let args: Vec<&str> = path.iter().map(String::as_str).chain(["--help"]).collect();
    let output = run(&args);
    assert!(output.status.success() && output.stderr.is_empty(), "{args:?}");
    let help = text(&output.stdout);
    let inner = commands(&help);
    found.push((path.to_vec(), help));
    for command in inner {
        collect_help(&[path, &[command]].concat(), found);
    }
}

#[test]
fn help_matches_golden_and_has_examples() {
    let mut found = Vec::new();
    collect_help(&[], &mut found);
    for hidden in ["pack", "take"] {
        collect_help(&["courier".into(), hidden.into()], &mut found);
    }
    assert!(found.len() > 15, "{found:?}");
    let mut names = BTreeSet::new();
    for (path, help) in &found {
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
    let printed = text(&run(&["--version"]).stdout);
    let rest = printed.strip_prefix(concat!("holm ", env!("CARGO_PKG_VERSION"))).expect(&printed);
    let is_checkout = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(".git").exists();
    assert!(rest.starts_with(" (") || (rest == "\n" && !is_checkout), "{printed}");
}

#[test]
fn exit_codes_and_errors_match_golden() {
    let dir = tempfile::tempdir().expect("a folder");
    let config = dir.path().join("holm.toml");
    fs::write(&config, "cluster = \"a\"\n").expect("written");
    let config = config.to_str().expect("text");
    let cases: [(&[&str], i32); 10] = [
        (&["--version"], 0),
        (&["completions", "bash"], 0),
        (&["token", "new", "--name", "a", "--role", "read"], 0),
        (&["counter", "get", "n", "--endpoint", "127.0.0.1:1", "--timeout", "50ms"], 1),
        (&["status", "--endpoint", "https://127.0.0.1:1", "--timeout", "50ms"], 1),
        (&["kv", "get", "k", "--token-file", "nowhere"], 1),
        (&["serve", "--config", config], 2),
        (&["serve", "--config", "nowhere.toml"], 2),
        (&["counter", "add", "n", "much"], 2),
        (&["nothing"], 2),
    ];
    let mut transcript = String::new();
    for (args, expected) in cases {
        let output = run(args);
        assert_eq!(output.status.code(), Some(expected), "{args:?}: {}", text(&output.stderr));
        let error = text(&output.stderr).replace(config, "holm.toml");
        let args = args.join(" ").replace(config, "holm.toml");
        transcript += &format!("$ holm {args}\n{error}= {expected}\n\n");
        if expected == 1 {
            let lines = error.lines().filter(|line| line.starts_with("holm: ")).count();
            assert_eq!(lines, 1, "{args}: {error}");
            assert!(error.contains(';') || error.contains('?'), "{args} has no hint: {error}");
        }
    }
    compare("exit-codes.txt", &transcript);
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
            object.iter().map(|(name, value)| (name.clone(), shape(value))).collect()
        }
    }
}

/// A valid configuration of a member with an empty directory.
const VALID_CONFIG: &str = "cluster = \"a\"\nnode = 1\ndata_dir = \"data\"\ninsecure = true\n\
    http = \"127.0.0.1:0\"\nmembers = [{ id = 1, island = \"here\" }]\n\
    islands = [{ name = \"here\" }]\n";
const TICKET: &str = "a/4/60rk-4csm-6mv3-ee1s-c5h6-6s35-cst9";

/// At least one failing invocation of each command, with its exit code. `DIR` is a directory that
/// contains `sound.toml` and a file named `there`, and `PORT` is in use. Commands that contact a
/// member find none.
const FAILURES: [(&str, i32); 70] = [
    ("backup DIR/new", 1),
    ("backup DIR/there", 1),
    ("bench --clients 0", 2),
    ("completions tcsh", 2),
    ("counter add n", 1),
    ("counter add n --key é", 1),
    ("counter get n", 1),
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
    // The former names of `export` and `import`.
    ("courier pack plant DIR/nothing", 1),
    ("courier pack plant DIR --key-file DIR/nothing", 1),
    ("courier pack plant DIR --part-bytes 9", 2),
    ("courier take DIR/nothing", 1),
    ("courier take DIR/there", 1),
    ("demo --loudly", 2),
    ("init --members 3 --dir DIR", 2),
    ("inspect backup DIR/there", 1),
    ("inspect backup DIR/nothing", 1),
    ("inspect bundle DIR", 1),
    ("inspect wal DIR/nothing", 1),
    ("join --ticket a/4/60rk --member 127.0.0.1 --insecure --dir DIR/new", 2),
    ("join --ticket TICKET --member 127.0.0.1:1 --insecure --dir DIR/new --timeout 50ms", 1),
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
    ("rendezvous where k", 1),
    ("restore DIR/there --config DIR/sound.toml", 1),
    ("restore DIR/there --config DIR/nothing.toml", 2),
    ("serve --config DIR/sound.toml --http 127.0.0.1:PORT", 1),
    ("snapshot --timeout 50ms", 1),
    ("status --cluster", 1),
    ("token new --name a --role read --out DIR/there", 1),
    ("transfer", 1),
    ("verify --timeout 50ms", 1),
];

#[test]
fn every_command_fails_with_code_and_hint() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port().to_string();
    let mut all = Vec::new();
    collect_help(&[], &mut all);
    let leaves = all.iter().filter(|(_, help)| commands(help).is_empty());
    let mut untried: BTreeSet<String> = leaves.map(|(path, _)| path.join(" ")).collect();
    let run_line = |line: &str| {
        let temp_dir = tempfile::tempdir().expect("a folder");
        let dir = temp_dir.path().to_str().expect("text");
        fs::write(temp_dir.path().join("sound.toml"), VALID_CONFIG).expect("written");
        fs::write(temp_dir.path().join("there"), "an unrelated document").expect("written");
        let word =
            |word: &str| word.replace("DIR", dir).replace("PORT", &port).replace("TICKET", TICKET);
        let args: Vec<String> = line.split(' ').map(word).collect();
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let mut command = command(&args);
        command.env("HOLM_ENDPOINT", "127.0.0.1:1").env("HOLM_LOG", "error");
        let output = command.output().expect("it ran");
        (output.status.code(), text(&output.stderr).replace(dir, "DIR").replace(&port, "PORT"))
    };
    // Run the commands in parallel, because many retry until their timeout.
    let outputs = std::thread::scope(|scope| {
        let running = FAILURES.map(|(line, _)| {
            scope.spawn({
                let run_line = &run_line;
                move || run_line(line)
            })
        });
        running.map(|one| one.join().expect("it ran"))
    });
    let mut transcript = String::new();
    for ((line, expected), (code, error)) in FAILURES.into_iter().zip(outputs) {
        untried.retain(|leaf| !line.starts_with(leaf.as_str()));
        assert_eq!(code, Some(expected), "{line}: {error}");
        transcript += &format!("$ holm {line}\n{error}= {expected}\n\n");
        if expected == 1 {
            let lines = error.lines().filter(|line| line.starts_with("holm: ")).count();
            assert_eq!(lines, 1, "{line}: {error}");
            assert!(error.contains(';') || error.contains('?'), "{line} has no hint: {error}");
        }
    }
    assert!(untried.is_empty(), "no failure of {untried:?} is tried");
    compare("failures.txt", &transcript);
}

/// Runs a command and returns its JSON output, after comparing the output's shape with a golden
/// file.
fn json(name: &str, endpoint: &str, args: &[&str]) -> serde_json::Value {
    let more = ["-o", "json", "--endpoint", endpoint, "--timeout", "30s"];
    let output = run(&[args, &more].concat());
    assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
    assert_eq!(text(&output.stderr), "", "{args:?}");
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    if !name.is_empty() {
        compare(&format!("json/{name}.json"), &format!("{:#}\n", shape(&json)));
    }
    json
}

#[tokio::test]
async fn membership_json_output_is_stable() {
    // A leadership transfer is aborted after two election timeouts, which must suffice on a busy
    // machine.
    let settings = "election_timeout_ms = 1000";
    let cluster = Cluster::start(Path::new(PROGRAM), 2, settings, WAIT_TIMEOUT).await;
    let mut cluster = cluster.expect("a cluster");
    let leader = cluster.leader(WAIT_TIMEOUT).await.expect("a leader is elected");
    let endpoint = cluster.endpoint(leader).to_string();
    let (leader, other) = (leader.to_string(), (3 - leader).to_string());
    let views = json("", &endpoint, &["status", "--cluster"]);
    for (view, member) in [(&views[0], 1), (&views[1], 2)] {
        assert_eq!((&view["member"], &view["status"]["node"]), (&member.into(), &member.into()));
    }
    let pair = holm::config::KeyPair::generate(&mut |bytes| bytes.fill(7)).public().to_string();
    let new = ["--incarnation", "3fa2c1d05b7e9148", "--address", "127.0.0.1:1", "--key", &pair];
    let add = [&["members", "add", "9", "--learner"][..], &new].concat();
    json("members-add", &endpoint, &add);
    json("members-update", &endpoint, &["members", "update", "9", "--weight", "3"]);
    json("members-remove", &endpoint, &["members", "remove", "9"]);
    json("members-demote", &endpoint, &["members", "demote", &other]);
    json("members-promote", &endpoint, &["members", "promote", &other]);
    json("transfer", &endpoint, &["transfer", "--to", &other]);
    json("transfer", &endpoint, &["transfer", "--to", &leader]);
    let replacement_args = ["--incarnation", "3fa2c1d05b7e9148", "--force"];
    let replace = [&["members", "replace", &other][..], &replacement_args].concat();
    json("members-replace", &endpoint, &replace);
}

#[tokio::test]
async fn machine_readable_output_is_stable() {
    let cluster = Cluster::start(Path::new(PROGRAM), 1, "", WAIT_TIMEOUT).await.expect("a cluster");
    let endpoint = cluster.endpoints()[0].to_string();
    json("status", &endpoint, &["status"]);
    json("status-cluster", &endpoint, &["status", "--cluster"]);
    json("members-list", &endpoint, &["members", "list"]);
    json("members-invite", &endpoint, &["members", "invite"]);
    json("rendezvous-where", &endpoint, &["rendezvous", "where", "k"]);
    for (args, expected) in [
        (&["counter", "add", "n", "7"][..], "7\n"),
        (&["counter", "get", "n"], "7\n"),
        (&["kv", "put", "k", "v"], "1\n"),
        (&["kv", "get", "k"], "v"),
        (&["kv", "get", "k", "--revision"], "1\n"),
        (&["kv", "delete", "k"], "2\n"),
        (&["keys", "list"], "no session keys: the first key is created with the first session\n"),
        (&["keys", "rotate"], "key 1 is now the active key\n"),
        (&["keys", "rotate"], "key 2 is now the active key\n"),
        (&["keys", "revoke", "1"], "key 1 is revoked\n"),
    ] {
        let output = run(&[args, &["--endpoint", &endpoint]].concat());
        assert_eq!((output.status.code(), text(&output.stdout)), (Some(0), expected.into()));
        assert_eq!(text(&output.stderr), "", "{args:?}");
    }
    json("counter-list", &endpoint, &["counter", "list"]);
    assert!(run(&["kv", "put", "k", "v", "--endpoint", &endpoint]).status.success());
    json("kv-list", &endpoint, &["kv", "list"]);
    let key = holm::config::KeyPair::random().public().to_string();
    run(&["courier", "add", "plant", "--key", &key, "--gives", "k", "--endpoint", &endpoint]);
    json("courier-list", &endpoint, &["courier", "list"]);
    let output = run(&["keys", "list", "-o", "json", "--endpoint", &endpoint]);
    let json = serde_json::from_slice(&output.stdout).expect("JSON");
    compare("json/keys.json", &format!("{:#}\n", shape(&json)));
    let output = run(&["keys", "revoke", "9", "--endpoint", &endpoint]);
    let expected_error =
        "holm: no such key: there is no session key 9; GET /v1/session-keys lists the existing";
    assert!(text(&output.stderr).starts_with(expected_error), "{}", text(&output.stderr));
}

#[test]
fn flag_overrides_variable_overrides_file() {
    let dir = tempfile::tempdir().expect("a folder");
    let listener = || std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let held = [listener(), listener(), listener()];
    let at = |which: usize| held[which].local_addr().expect("an address").to_string();
    let config = dir.path().join("holm.toml");
    fs::write(&config, VALID_CONFIG.replace("127.0.0.1:0", &at(0))).expect("written");
    let config = config.to_str().expect("text");
    // All three addresses are in use, so the error names the address that took precedence.
    let refused = |variable: Option<String>, flag: Option<String>| {
        let mut command = command(&["serve", "--config", config]);
        command.args(flag.into_iter().flat_map(|flag| ["--http".to_owned(), flag]));
        command.envs(variable.map(|variable| ("HOLM_HTTP", variable)));
        let output = command.output().expect("it ran");
        assert_eq!(output.status.code(), Some(1));
        text(&output.stderr)
    };
    for (variable, flag, winner) in
        [(None, None, 0), (Some(1), None, 1), (None, Some(2), 2), (Some(1), Some(2), 2)]
    {
        let error = refused(variable.map(at), flag.map(at));
        let expected = format!("http: can't listen on {}: ", at(winner));
        assert!(error.contains(&expected), "{variable:?} {flag:?}: {error}");
    }
}

#[test]
fn closed_pipe_is_not_an_error() {
    for args in [&["completions", "zsh"][..], &["token", "new", "--name", "a", "--role", "read"]] {
        let mut command = command(args);
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it ran");
        drop(child.stdout.take());
        let mut error = String::new();
        child.stderr.take().expect("piped").read_to_string(&mut error).expect("text");
        let status = child.wait().expect("it ended");
        assert_eq!((status.code(), error.as_str()), (Some(0), ""), "{args:?}");
    }
}

#[test]
fn completions_cover_every_command() {
    let output = command(&["nothing"]).env("NO_COLOR", "1").output().expect("it ran");
    assert!(!output.stderr.contains(&0x1b), "{}", text(&output.stderr));
    let help = text(&run(&["--help"]).stdout);
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = text(&run(&["completions", shell]).stdout);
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
    child: Child,
}

impl PtyProcess {
    fn start(args: &[&str], no_color: bool) -> Self {
        let screen = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
        grantpt(&screen).and_then(|()| unlockpt(&screen)).expect("it can be used");
        let name = ptsname(&screen, Vec::new()).expect("its name");
        let name = Path::new(OsStr::from_bytes(name.as_bytes())).to_owned();
        let open = || OpenOptions::new().read(true).write(true).open(&name).expect("its other end");
        let mut command = Command::new(env!("CARGO_BIN_EXE_holm"));
        command.args(args).stdin(open()).stdout(open()).stderr(open());
        command.env("TERM", "xterm").env_remove("NO_COLOR").env_remove("HOLM_LOG");
        if no_color {
            command.env("NO_COLOR", "1");
        }
        let child = command.spawn().expect("it starts");
        // The command also holds the terminal's other end. Drop it, or reading never reaches the
        // end.
        drop(command);
        Self { screen: screen.into(), child }
    }

    /// Reads the output until it contains `word`, or until it ends.
    fn read_until(&mut self, word: &str) -> String {
        let (mut output, mut chunk) = (String::new(), [0; 4096]);
        while !output.contains(word) {
            let mut ready = [PollFd::new(&self.screen, PollFlags::IN)];
            let count = poll(&mut ready, Some(&TERMINAL_TIMEOUT)).expect("it can be waited for");
            assert!(count > 0, "nothing more comes: {output:?}");
            // Reading fails when the other end is closed.
            let Ok(count @ 1..) = self.screen.read(&mut chunk) else { break };
            output.push_str(&String::from_utf8_lossy(&chunk[..count]));
        }
        output
    }

    fn read_to_end(mut self) -> String {
        let output = self.read_until("\0 is never shown");
        assert!(self.child.wait().expect("it ended").success(), "{output}");
        output
    }
}

impl Drop for PtyProcess {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs `holm` without a terminal. Returns standard output and standard error.
fn piped(args: &[&str]) -> (String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holm"));
    let output = command.args(args).stdin(Stdio::null()).env_remove("NO_COLOR").output();
    let output = output.expect("it ran");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (text(output.stdout), text(output.stderr))
}

#[test]
fn help_is_coloured_only_on_terminal() {
    let args = ["members", "--help"];
    assert!(PtyProcess::start(&args, false).read_to_end().contains(ESCAPE));
    let plain = PtyProcess::start(&args, true).read_to_end();
    assert!(!plain.contains(ESCAPE) && plain.contains("Usage"), "{plain:?}");
    assert!(!piped(&args).0.contains(ESCAPE));
}

#[tokio::test]
async fn control_characters_are_escaped() {
    let cluster = Cluster::start(Path::new(PROGRAM), 1, "", WAIT_TIMEOUT).await.expect("a cluster");
    let endpoint = cluster.endpoints()[0].to_string();
    let at = ["--endpoint", endpoint.as_str()];
    let (name, escaped) = ("a\x1b[2J\n\u{9b}\u{202e}", r"a\u001b[2J\n\u009b\u202e");
    let value = format!("\x1b[2J{}", "x".repeat(100));
    for args in [
        &["members", "update", "1", "--island", name][..],
        &["kv", "put", name, &value],
        &["kv", "put", "long", &value[4..]],
        &["counter", "add", name],
    ] {
        assert!(run(&[args, &at].concat()).status.success(), "{args:?}");
    }
    for args in [
        &["status"][..],
        &["members", "list"],
        &["members", "list", "-o", "json"],
        &["kv", "list"],
        &["kv", "list", "-o", "json"],
        &["counter", "list"],
        &["kv", "get", &format!("{name} is missing")],
    ] {
        let (out, error) = piped(&[args, &at].concat());
        assert!(out.contains(escaped) || error.contains(escaped), "{args:?}: {out} {error}");
    }
    // Only a terminal gets an escaped value, and shortened cells.
    let get = [&["kv", "get", name][..], &at].concat();
    let list = [&["kv", "list", "long"][..], &at].concat();
    assert_eq!(piped(&get).0, value);
    assert!(PtyProcess::start(&get, false).read_to_end().starts_with(r"\u001b[2Jxx"));
    assert!(piped(&list).0.contains(&value[4..]));
    assert!(PtyProcess::start(&list, false).read_to_end().contains("x…"));
}

#[test]
fn errors_hide_misplaced_token() {
    let token = format!("holm-token-{}", "0123abcd".repeat(8));
    let (_, error) = piped(&["status", "--token-file", &token]);
    assert!(error.contains("holm-token-… cannot be read"), "{error}");
}

#[test]
fn log_is_coloured_only_on_terminal() {
    let temp_dir = tempfile::tempdir().expect("a folder");
    let dir = temp_dir.path().join("c");
    piped(&["init", "--members", "1", "--dir", dir.to_str().expect("text")]);
    let config = dir.join("node1/holm.toml");
    let ports = free_ports(2).expect("ports");
    let [links, http] = [0, 1].map(|nth: usize| format!("127.0.0.1:{}", ports[nth]));
    for (no_color, bootstrap_flag) in [(false, Some("--bootstrap")), (true, None)] {
        let config = config.to_str().expect("text");
        let listens = ["--listen", links.as_str(), "--http", http.as_str()];
        let mut args = [&["serve", "--config", config], &listens[..]].concat();
        args.extend(bootstrap_flag);
        let log = PtyProcess::start(&args, no_color).read_until("listening for HTTP");
        assert!(log.contains("INFO"), "{log:?}");
        assert_eq!(log.contains(ESCAPE), !no_color, "{log:?}");
    }
}

#[test]
fn progress_bar_appears_only_on_terminal() {
    let args = ["bench", "--clients", "1", "--seconds", "1"];
    let output = PtyProcess::start(&args, false).read_to_end();
    assert!(output.contains("1 clients") && output.contains(ESCAPE), "{output:?}");
    let (out, error) = piped(&args);
    assert!(out.contains("p50"), "{out}");
    assert!(!out.contains(ESCAPE) && error.is_empty(), "{out} {error}");
}

#[test]
fn bench_prints_csv() {
    let (out, _) = piped(&["bench", "--clients", "1", "--seconds", "1", "--csv"]);
    let row = out.strip_prefix("clients,increments_per_second,p50_ms,p99_ms,failed\n1,");
    let numbers = row.expect(&out).trim_end().split(',').flat_map(str::parse::<f64>);
    assert_eq!(numbers.count(), 4, "{out}");
}
