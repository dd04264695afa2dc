//! Runs the steps of `docs/guide/tutorial.md`, and checks that the page shows this program.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const PAGE: &str = include_str!("../../../docs/guide/tutorial.md");
/// The addresses on the page, which the test replaces with free ones.
const PAGE_ADDRESSES: [&str; 4] =
    ["127.0.0.1:7601", "127.0.0.1:7602", "127.0.0.1:7603", "127.0.0.1:7604"];

/// Returns the contents of the page's code blocks in `language`.
fn code_blocks(language: &str) -> Vec<String> {
    let page = PAGE.replace("\r\n", "\n");
    let fence = format!("```{language}\n");
    let blocks = page.split(&fence).skip(1);
    blocks.map(|rest| rest.split_once("```").expect("a closing fence").0.to_owned()).collect()
}

#[test]
fn page_shows_the_whole_program() {
    let program = include_str!("../src/main.rs").replace("\r\n", "\n");
    assert_eq!(code_blocks("rust,ignore").join("\n"), program);
}

#[test]
fn page_shows_the_dependencies() {
    let manifest = include_str!("../Cargo.toml").replace("\r\n", "\n");
    let dependencies = code_blocks("toml").concat().replace("../holm/node", "../../node");
    assert!(manifest.contains(&format!("\n{dependencies}\n")), "{dependencies}");
}

/// The reader's working directory, and free replacements for [`PAGE_ADDRESSES`].
struct Project {
    directory: TempDir,
    addresses: Vec<String>,
}

impl Project {
    fn new() -> Self {
        // Ports below the ephemeral range, so that no outgoing connection can take the port of a
        // member that is down.
        let first_port = 10_000 + std::process::id() % 20_000;
        let candidates = (first_port..).map(|port| format!("127.0.0.1:{port}"));
        let addresses = candidates.filter(|address| TcpListener::bind(address).is_ok());
        let directory = tempfile::tempdir().expect("a temporary directory");
        Self { directory, addresses: addresses.take(PAGE_ADDRESSES.len()).collect() }
    }

    /// Builds the command `cargo run -- ARGUMENTS`, after checking that the page shows that line.
    /// `ticket` replaces the word `TICKET`.
    fn command(&self, arguments: &str, ticket: &str) -> Command {
        assert!(PAGE.contains(&format!("cargo run -- {arguments}")), "not shown: {arguments}");
        let mut command = Command::new(env!("CARGO_BIN_EXE_counter"));
        command.current_dir(&self.directory);
        for word in arguments.split(' ') {
            command.arg(match PAGE_ADDRESSES.iter().position(|address| *address == word) {
                Some(index) => &self.addresses[index],
                None if word == "TICKET" => ticket,
                None => word,
            });
        }
        command
    }

    fn run(&self, member: usize) -> Terminal {
        Terminal::start(self.command(&format!("run cluster/node{member}"), ""))
    }

    fn join(&self, ticket: &str) -> Terminal {
        let arguments = "join cluster/node4 127.0.0.1:7604 127.0.0.1:7601 TICKET";
        Terminal::start(self.command(arguments, ticket))
    }
}

/// A running member with its standard input and output. Dropping the terminal kills the process.
struct Terminal {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Terminal {
    fn start(mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("the program starts");
        let output = BufReader::new(process.stdout.take().expect("piped output"));
        Self { process, output }
    }

    /// Types a line, and returns the line that the program prints.
    fn enter(&mut self, line: &str) -> String {
        writeln!(self.process.stdin.as_mut().expect("piped input"), "{line}").expect("it runs");
        let mut output = String::new();
        self.output.read_line(&mut output).expect("UTF-8 output");
        assert!(!output.is_empty(), "the program exited after `{line}`");
        output.trim_end().to_owned()
    }

    /// Repeats a read-only command until it prints `expected`.
    fn wait_for(&mut self, line: &str, expected: &str) {
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let output = self.enter(line);
            if output == expected {
                return;
            }
            assert!(Instant::now() < deadline, "`{line}` prints `{output}`, not `{expected}`");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Ends the input, as Ctrl-D does, and checks that the program exits with success.
    fn close(mut self) {
        drop(self.process.stdin.take());
        assert!(self.process.wait().expect("the program exits").success());
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Killing fails if the process has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn cluster_survives_crash_and_adds_member() {
    let project = Project::new();
    let init = "init cluster 127.0.0.1:7601 127.0.0.1:7602 127.0.0.1:7603";
    assert!(project.command(init, "").status().expect("the program starts").success());
    let mut terminals: Vec<Terminal> = (1..=3).map(|member| project.run(member)).collect();
    terminals[0].wait_for("get", "0");
    assert_eq!(terminals[0].enter("add 5"), "5");
    assert_eq!(terminals[1].enter("add 2"), "7");
    assert_eq!(terminals[2].enter("get"), "7");

    // Crash the leader, write without it, and restart it.
    let leader: usize = terminals[0].enter("leader").parse().expect("a member id");
    drop(terminals.remove(leader - 1));
    assert_eq!(terminals[0].enter("add 10"), "17");
    terminals.insert(leader - 1, project.run(leader));
    terminals[leader - 1].wait_for("get", "17");

    // Add a fourth member.
    let ticket = terminals[0].enter("invite");
    assert!(ticket.starts_with("counter/4/"), "{ticket}");
    let cluster = project.directory.path().join("cluster");
    fs::create_dir(cluster.join("node4")).expect("a new directory");
    fs::copy(cluster.join("node1/secrets"), cluster.join("node4/secrets")).expect("the secrets");
    let mut fourth = project.join(&ticket);
    fourth.wait_for("get", "17");
    #[cfg(unix)]
    {
        let key_file = fs::metadata(cluster.join("node4/member.key")).expect("a key file");
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&key_file) & 0o777, 0o600);
    }
    let voters = "1: Voter, 2: Voter, 3: Voter, 4: Voter";
    assert!(PAGE.contains(voters));
    fourth.wait_for("members", voters);

    // Stop all members, and start them again with the same commands.
    fourth.close();
    terminals.into_iter().for_each(Terminal::close);
    let _founders: Vec<Terminal> = (1..=3).map(|member| project.run(member)).collect();
    project.join(&ticket).wait_for("get", "17");

    // The directory belongs to member 4, and is of no use with another member's ticket.
    let mut other = project.join(&ticket.replace("/4/", "/5/"));
    drop(other.process.stdin.take());
    assert!(!other.process.wait().expect("the program exits").success());
}
