//! Runs the commands, variables and probes of the files in `packaging/` as local processes. Paths
//! move into a temporary directory, and ports to free ones on loopback.

use crate::security::{entry, new_token};
use crate::support::{
    PROGRAM, Process, RUNTIME, Run, TestCluster, WAIT_TIMEOUT, assert_contains, command, poll,
    request, write_file,
};
use holm::server::client::{Access, Client, Endpoint};
use holm_server::tls::{FileLabels, client_config};
use rustix::process::{Pid, Signal, getuid, kill_process};
use serde_json::Value;
use std::fs::{self, File};
use std::process::{Command, Stdio};

const UNIT: &str = include_str!("../../packaging/holm@.service");
const IMAGE: &str = include_str!("../../packaging/Containerfile");
const COMPOSE: &str = include_str!("../../packaging/compose.yaml");
const STATEFUL_SET: &str = include_str!("../../packaging/statefulset.yaml");

/// Returns the rest of each line that starts with `key`.
fn values<'a>(file: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    file.lines().filter_map(move |line| line.trim().strip_prefix(key))
}

/// Joins the words of a list such as `["serve", "--check"]`.
fn words(file: &str, key: &str) -> String {
    serde_json::from_str::<Vec<String>>(values(file, key).next().unwrap()).unwrap().join(" ")
}

struct Deployment {
    cluster: TestCluster,
    /// The assignments `NAME=VALUE`, separated by spaces.
    variables: String,
    serve: String,
}

impl Deployment {
    fn unit() -> Self {
        let variables = Vec::from_iter(values(UNIT, "Environment=")).join(" ");
        let serve = values(UNIT, "ExecStart=/usr/local/bin/holm ").collect();
        Self { cluster: TestCluster::new(1, ""), variables, serve }
    }

    /// Prepares three members with TLS and a token.
    fn containers(variables: impl Iterator<Item = String>, serve: String) -> Self {
        let (token, tls) = (new_token(), "tls_cert = '../tls.pem'\ntls_key = '../tls.key'");
        let cluster = TestCluster::new(3, &format!("{tls}{}", entry("admin", "admin", &token)));
        write_file(&cluster.path("token"), token.reveal().as_bytes(), 0o600);
        let write = |name, text| write_file(&cluster.path(name), text, 0o600);
        write("ca.pem", include_str!("../certificates/authority.pem"));
        write("tls.pem", include_str!("../certificates/member.pem"));
        write("tls.key", include_str!("../certificates/member.key"));
        let variables = Vec::from_iter(values(IMAGE, "ENV ").map(String::from).chain(variables));
        Self { cluster, variables: variables.join(" "), serve }
    }

    fn localize(&self, id: u64, text: &str) -> String {
        let (http, files) = (self.cluster.endpoint(id).to_string(), format!("node{id}"));
        let replacements = [
            ("/run/holm/%i/", &*format!("{files}/")),
            ("/dev/shm/", &format!("{files}/")),
            ("*:", "0.0.0.0:"),
            ("%i", &files),
            ("%S", "/var/lib"),
            ("$(POD)", &files),
            ("/etc/holm/node/", &format!("{files}/")),
            ("/etc/holm/topology/", ""),
            ("/etc/holm/", ""),
            ("/var/lib", &format!("volume{id}")),
            ("127.0.0.1:7680", &http),
            ("0.0.0.0:7680", &http),
            ("0.0.0.0:7600", &self.cluster.peer_address(id)),
        ];
        replacements.iter().fold(text.into(), |text, (from, to)| text.replace(from, to))
    }

    /// Builds a `holm` command in the environment of member `id`.
    fn holm(&self, id: u64, line: &str) -> Command {
        let mut holm = command("env", &self.localize(id, &self.variables));
        holm.arg(PROGRAM).args(self.localize(id, line).split(' '));
        holm.current_dir(self.cluster.directory());
        if line.starts_with("join") {
            holm.env("HOLM_AUTH", "off");
        }
        holm
    }

    fn start(&self, id: u64) -> Process {
        let log = File::create(self.cluster.log_of(id)).unwrap();
        self.holm(id, &self.serve).stderr(log).background()
    }

    /// Forms the cluster, restarts each member in turn, then one without its volume, and then all.
    /// `prepare` follows the first start of each member.
    fn roll(&self, prepare: impl Fn(u64), is_ready: impl Fn(u64) -> bool) {
        let client = |id, line| {
            self.cluster.holm(id, &format!("{line} --ca ca.pem --token-file token")).ok()
        };
        let mut members = [1, 2, 3].map(|id| self.start(id));
        (1..=3).for_each(prepare);
        poll(|| (1..=3).all(&is_ready), |ready| *ready);
        for (id, member) in [3, 2, 1].into_iter().zip(members.iter_mut().rev()) {
            terminate(member);
            let count = client(id % 3 + 1, "counter add restarts");
            *member = self.start(id);
            poll(|| is_ready(id), |ready| *ready);
            assert_eq!(client(id, "counter get restarts --consistency local"), count);
        }
        terminate(&mut members[0]);
        fs::remove_dir_all(self.cluster.path("volume1")).unwrap();
        members[0] = self.start(1);
        self.cluster.wait_for_log(1, "the cluster exists");
        assert!(!is_ready(1));

        for (id, member) in (1..).zip(&mut members) {
            terminate(member);
            fs::remove_dir_all(self.cluster.path(&format!("volume{id}"))).unwrap();
        }
        for (id, member) in (1..).zip(&mut members) {
            *member = self.start(id);
            self.cluster.wait_for_log(id, "is not marked as new");
        }
    }
}

fn terminate(member: &mut Process) {
    kill_process(Pid::from_child(&member.0), Signal::TERM).unwrap();
    assert_eq!(member.wait_for_exit(), Some(0));
}

#[test]
fn compose_file_survives_rolling_restart() {
    let variables = values(COMPOSE, "- HOLM_").map(|rest| format!("HOLM_{rest}"));
    let compose = Deployment::containers(variables, words(COMPOSE, "command:"));
    let check = words(COMPOSE, "test:").replace("CMD holm ", "");
    compose.roll(|_| (), |id| compose.holm(id, &check).run().code == 0);
}

#[test]
fn stateful_set_survives_rolling_restart() {
    let variables = values(STATEFUL_SET, "- { name: HOLM_")
        .map(|rest| format!("HOLM_{}", rest.replace(", value: \"", "=").replace("\" }", "")));
    let pods = Deployment::containers(variables, words(STATEFUL_SET, "args:"));
    let labels = FileLabels { cert: "cert", key: "key", ca: "ca" };
    let tls = client_config(&labels, &pods.cluster.path("ca.pem"), None).unwrap().config;
    let client = Client::with(Access { token: None, tls: Some(tls) });
    let succeeds = |id, probe: Value| {
        let url = format!("{}://127.0.0.1:{}", probe["scheme"].as_str().unwrap(), probe["port"]);
        let endpoint = Endpoint::parse(&pods.localize(id, &url.to_lowercase())).unwrap();
        let get = request(&format!("GET {}", probe["path"].as_str().unwrap()));
        let response = RUNTIME.block_on(client.send(&endpoint, &get, WAIT_TIMEOUT));
        response.is_ok_and(|response| response.status == 200)
    };

    // A secret has no subdirectories, so the pods lack the marks of `holm init`.
    for id in 1..=3 {
        fs::remove_dir_all(pods.cluster.path(&format!("node{id}/mark"))).unwrap();
    }
    let mark = |id| {
        pods.cluster.wait_for_log(id, "is not marked as new");
        pods.holm(id, "mark-new --config /etc/holm/$(POD)/holm.toml").ok();
    };
    pods.roll(mark, |id| {
        values(STATEFUL_SET, "httpGet:").all(|it| succeeds(id, it.parse().unwrap()))
    });
}

#[test]
fn commands_in_unit_environment_share_data_dir() {
    let mut unit = Deployment::unit();
    let mut member = unit.start(1);
    unit.cluster.add(1, 5);
    unit.cluster.holm(1, "backup saved").ok();
    terminate(&mut member);
    fs::remove_dir_all(unit.cluster.path("volume1")).unwrap();
    // Any other setting may come from a variable too.
    fs::rename(unit.cluster.path("node1/member.key"), unit.cluster.path("moved.key")).unwrap();
    let shipped = unit.variables.clone();
    unit.variables += " HOLM_KEY=moved.key HOLM_CONFIG=node1/holm.toml";
    unit.holm(1, "restore saved --config a --config b --data-dir c").fails(2, "HOLM_DATA_DIR");
    for line in ["serve --check", "restore saved", "serve --check --bootstrap-if-empty"] {
        assert_contains(&unit.holm(1, line).ok(), "volume1/holm/node1");
    }
    let plan = unit.holm(1, "recover --members 1 --wait 10ms").run().stdout;
    assert_contains(&plan, "volume1/holm/node1");
    let _first = unit.start(1);
    assert_eq!(unit.cluster.hits(1), 5);

    let ticket = unit.cluster.holm(1, "members invite --learner").ok();
    let (flags, sponsor) = (unit.cluster.register(2), unit.cluster.peer_address(1));
    unit.variables = shipped.replace("/run/holm/", "").replace("%i", "node2");
    unit.holm(1, &format!("join --ticket {ticket} --member {sponsor} {flags}")).ok();
    let _second =
        unit.holm(1, &unit.serve.replace("%i", "node2")).stderr(Stdio::null()).background();
    assert_eq!(unit.cluster.hits(2), 5);
}

#[test]
fn installed_member_keeps_data_and_agrees_with_commands() {
    let unit = Deployment::unit();
    let mut member = unit.start(1);
    unit.cluster.add(1, 5);
    unit.cluster.holm(1, "backup saved").ok();
    terminate(&mut member);

    // Before the installation, the file names another directory than the unit.
    fs::create_dir_all(unit.cluster.path("root/var")).unwrap();
    fs::rename(unit.cluster.path("volume1"), unit.cluster.path("root/var/lib")).unwrap();
    unit.cluster.holm(1, "restore saved --stage --config node1/holm.toml").ok();
    unit.holm(1, &format!("{} --check", unit.serve)).fails(2, "holds a staged backup");

    let install = format!("install node1 --root root --user {}", getuid().as_raw());
    unit.cluster.holm(1, &install).fails(1, "move the outdated directory aside");
    fs::remove_dir_all(unit.cluster.path("node1/data")).unwrap();
    unit.cluster.holm(1, &install).ok();
    unit.cluster.holm(1, &install).ok();

    // The installed file needs no variable.
    let mut serve = unit.cluster.holm(1, "serve --config root/etc/holm/node1/holm.toml");
    let _member = serve.stderr(Stdio::null()).background();
    assert_eq!(unit.cluster.hits(1), 5);

    write_file(&unit.cluster.path("node1/member.key"), "another key", 0o600);
    unit.cluster.holm(1, &install).fails(1, "already installed");
}

#[test]
fn unit_reload_fails_if_running_member_rejects_valid_file() {
    let unit = Deployment::unit();
    let reload: String = values(UNIT, "ExecReload=/usr/local/bin/holm ").collect();
    let open = unit.cluster.config(1);
    let _member = unit.start(1);
    unit.cluster.add(1, 1);

    unit.cluster.configure(1, &format!("{open}{}", entry("admin", "admin", &new_token())));
    unit.holm(1, &reload).ok();

    unit.cluster.configure(1, &open);
    unit.holm(1, &reload).fails(1, "were not reloaded");
}

#[test]
fn grown_cluster_is_restored_only_with_current_topology() {
    let mut cluster = TestCluster::start(1, "");
    let ticket = cluster.holm(1, "members invite --learner").ok();
    let flags = cluster.register(2);
    let join = format!("join --ticket {ticket} --member {} {flags}", cluster.peer_address(1));

    // Neither another's secrets nor an installed member's directory is a new member's to use.
    fs::create_dir_all(cluster.path("node2")).unwrap();
    for (name, error) in [("secrets", "would be overwritten"), ("holm.toml.retired", "installed")] {
        let path = cluster.path("node2").join(name);
        write_file(&path, "another's", 0o600);
        cluster.holm(1, &join).fails(1, error);
        fs::remove_file(path).unwrap();
    }
    cluster.holm(1, &join).ok();

    // This is the state after an interruption, with a wrong secret.
    fs::remove_file(cluster.path("node2/holm.toml")).unwrap();
    write_file(&cluster.path("node2/secrets"), "wrong", 0o600);
    cluster.holm(1, &format!("{join} --no-relay")).fails(6, "was already admitted");

    let current = cluster.holm(1, "topology").ok();
    assert_eq!(current.trim(), cluster.read("node2/topology.toml").trim());
    cluster.holm(1, "backup saved").ok();

    let stage = |flags| {
        let script =
            format!("cat saved | \"$0\" restore - --stage --config node1/holm.toml {flags}");
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, PROGRAM]).current_dir(cluster.directory());
        shell
    };
    let refusal = stage("--data-dir all").fails(1, "lacks members of the backup: 2");
    assert_contains(&refusal.stderr, "if the file is older than the backup, run `holm topology");
    let whole = "restore saved --config node1/holm.toml --data-dir all";
    cluster.holm(1, whole).fails(1, "lacks members of the backup: 2");
    stage("--data-dir fewer --allow-fewer-members").ok();

    let changes = cluster.holm(1, "topology --backup saved --update topology.toml").ok();
    assert_eq!(changes, "topology.toml: added member 2\ntopology.toml is up to date");
    assert_eq!(cluster.read("topology.toml").trim(), current.trim());
    stage("--data-dir all").ok();
}

#[test]
fn rewritten_topology_prints_each_change() {
    let mut cluster = TestCluster::start(1, "");
    let current = cluster.read("topology.toml");
    let other_key = holm_transport::KeyPair::random().public();
    let island = values(&current, "island = ").next().unwrap();
    let entry =
        format!("[[members]]\nid = 7\nisland = {island}\naddress = 'b'\nkey = '{other_key}'");
    let outdated = format!("{current}weight = 3\n{entry}\n");
    let expected = |path| {
        format!("{path}: removed member 7\n{path}: changed `weight` of member 1 from 3 to 1\n")
    };

    write_file(&cluster.path("copy"), &outdated, 0o600);
    assert_contains(&cluster.holm(1, "topology --update copy").ok(), &expected("copy"));

    // Without a change, the file keeps its comments.
    let commented = format!("# a comment\n{current}");
    write_file(&cluster.path("copy"), &commented, 0o600);
    assert_eq!(cluster.holm(1, "topology --update copy").ok(), "copy is up to date");
    assert_eq!(cluster.read("copy"), commented);

    let ticket = cluster.holm(1, "members invite --learner").ok();
    let flags = cluster.register(2);
    fs::create_dir_all(cluster.path("node2")).unwrap();
    write_file(&cluster.path("node2/topology.toml"), &outdated, 0o600);
    let join = format!("join --ticket {ticket} --member {} {flags}", cluster.peer_address(1));
    assert_contains(&cluster.holm(1, &join).ok(), &expected("node2/topology.toml"));
}

#[cfg(target_os = "linux")]
#[test]
fn unit_is_ready_only_once_member_listens() {
    use std::net::{TcpListener, TcpStream};
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    assert_eq!(Vec::from_iter(values(UNIT, "Type=")), ["notify"]);
    let unit = Deployment::unit();
    let peer_address = unit.cluster.peer_address(1);

    // The path of a socket has at most 107 bytes, which the temporary directory may exceed.
    let name = format!("holm-notify-{peer_address}");
    let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    manager.set_nonblocking(true).unwrap();
    let receive = || {
        let mut message = [0; 64];
        let length = manager.recv(&mut message).ok()?;
        Some(String::from_utf8_lossy(&message[..length]).into_owned())
    };
    let mut serve = unit.holm(1, &unit.serve);
    serve.env("NOTIFY_SOCKET", format!("@{name}"));

    // Opening the port for peers is the last step of a start that can fail.
    let other_program = TcpListener::bind(&peer_address).unwrap();
    serve.fails(1, &peer_address);
    assert_eq!(receive(), None);
    drop(other_program);

    // The other test threads may hold a copy of the closed listener until their children start.
    poll(|| TcpStream::connect(&peer_address), Result::is_err).unwrap_err();
    let _member = serve.stderr(Stdio::null()).background();
    assert_eq!(poll(receive, Option::is_some).unwrap(), "READY=1");
    TcpStream::connect(&peer_address).unwrap();
    TcpStream::connect(unit.cluster.endpoint(1).to_string()).unwrap();
}

#[test]
#[ignore = "needs user namespaces; run `cargo xtask ignored`"]
fn member_under_unit_mounts_has_store_limit() {
    let unit = Deployment::unit();
    let setting = |key| values(UNIT, key).next().unwrap();
    assert_eq!(setting("ProtectSystem="), "strict");
    let state = unit.localize(1, &format!("%S/{}", setting("StateDirectory=")));
    let proc = format!("subset={},hidepid={}", setting("ProcSubset="), setting("ProtectProc="));
    let script = format!(
        r#"mkdir -p {state}; mount --bind {state} {state}; mount --rbind . "$PWD"; cd "$PWD"
        mount -o remount,bind,ro "$PWD"; mount -o remount,bind,ro /
        mount -t proc -o {proc} proc /proc; exec env "$@""#
    );
    let unshare = || {
        let mut unshare = command("unshare", "--map-root-user --mount --pid --kill-child sh -ec");
        unshare.args([&script, "sh"]).current_dir(unit.cluster.directory());
        unshare
    };
    let probe = unshare().arg("true").output();
    assert!(probe.as_ref().is_ok_and(|it| it.status.success()), "NOT RUN: no mounts: {probe:?}");

    // The member can't take the mark out of its read-only directory, and `holm install` has not.
    unit.holm(1, "mark-new --config node1/holm.toml").ok();
    let _member = unshare().args(unit.holm(1, &unit.serve).get_args()).background();
    unit.cluster.add(1, 1);
    let limit = || unit.cluster.json(1, &request("GET /v1/status"))["store"]["limit_bytes"].take();
    let limit = poll(limit, Value::is_u64);
    assert!(limit.as_u64() < Some(1 << 50), "the limit is {limit} bytes");
}

#[test]
#[ignore = "needs user namespaces; run `cargo xtask ignored`"]
fn member_as_process_1_stops_on_sigquit() {
    let unshare = || command("unshare", "--map-root-user --pid --kill-child sh -c");
    let probe = unshare().arg("true").output();
    let is_supported = probe.as_ref().is_ok_and(|output| output.status.success());
    assert!(is_supported, "NOT RUN: no namespaces: {probe:?}");

    // The signal is sent when standard input closes.
    let script = r#"exec 3<&0; (read line <&3; kill -QUIT 1) & exec "$0" serve --dev --http $1"#;
    let cluster = TestCluster::new(1, "");
    let address = cluster.endpoint(1).to_string();
    let mut member = unshare().args([script, PROGRAM, &address]).stdin(Stdio::piped()).background();
    poll(|| std::net::TcpStream::connect(&address), Result::is_ok).unwrap();

    drop(member.0.stdin.take());
    assert_eq!(member.wait_for_exit(), Some(0));
}

#[test]
fn dev_member_keeps_data_only_in_data_dir() {
    // The cluster supplies only a directory and a port.
    let cluster = TestCluster::new(1, "");
    fs::create_dir(cluster.path("tmp")).unwrap();
    for (flags, count) in [("", 1), ("--data-dir kept", 1), ("--data-dir kept", 2)] {
        let mut dev =
            cluster.holm(1, &format!("serve --dev --http {} {flags}", cluster.endpoint(1)));
        let mut member = dev.env("TMPDIR", cluster.path("tmp")).stderr(Stdio::null()).background();
        assert_eq!(cluster.add(1, 1), count);
        cluster.holm(1, "keys rotate").ok();
        terminate(&mut member);
        assert_eq!(fs::read_dir(cluster.path("tmp")).unwrap().count(), 0);
    }
    cluster.holm(1, "serve --dev --http 0.0.0.0").fails(2, "must be a loopback address");
}

#[test]
fn dev_member_removes_only_data_of_killed_members() {
    // The cluster supplies only a directory and ports.
    let cluster = TestCluster::new(3, "");
    fs::create_dir_all(cluster.path("tmp/holm-dev-unrelated")).unwrap();
    let count_directories = || fs::read_dir(cluster.path("tmp")).unwrap().count();
    let start = |id| {
        let mut dev = cluster.holm(id, &format!("serve --dev --http {}", cluster.endpoint(id)));
        let member = dev.env("TMPDIR", cluster.path("tmp")).stderr(Stdio::null()).background();
        assert_eq!(cluster.add(id, 1), 1);
        member
    };

    // Dropping a process kills it.
    let _running = start(1);
    drop(start(2));
    assert_eq!(count_directories(), 3);

    terminate(&mut start(3));
    assert_eq!(count_directories(), 2);
}

#[test]
fn dev_member_with_no_auth_accepts_any_address() {
    // The port is taken, so the member passes all checks without serving other machines.
    let listener = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
    let dev = format!("serve --dev --no-auth --http {}", listener.local_addr().unwrap());
    let cluster = TestCluster::new(1, "");
    cluster.holm(1, &dev).fails(1, "can't listen on 0.0.0.0");
    cluster.holm(1, "serve --config node1/holm.toml --no-auth").fails(2, "cannot be used with");
}
