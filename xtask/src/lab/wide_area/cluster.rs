//! The subjects of the experiments. A [`Testbed`] is a set of machines on shaped links, and a
//! [`Cluster`] runs members of Holm or etcd on those machines, with default settings.

use super::forwarder::{DEVICE, Forwarder, Shape};
use super::http::Connection;
use crate::lab::map::{Cut, Map, Member};
use crate::lab::members::{Members, TIMEOUT, poll_until, stdout_of};
use crate::lab::network::{Network, Quality};
use crate::output;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

const HTTP_PORT: u16 = 7680;
const ETCD_PEER_PORT: u16 = 2380;
/// The kernel's limits for TCP buffers. The default maximum of 4 MiB for sending is only half of
/// the bandwidth-delay product of 100 Mbit/s and 600 ms.
const TCP_BUFFERS: &str = "cd /proc/sys/net/ipv4 && echo 4096 131072 33554432 > tcp_rmem \
    && echo 4096 16384 33554432 > tcp_wmem";

/// The kind of a machine, and the number of its island.
#[derive(Clone, Copy)]
pub(super) enum Machine {
    Listening(u8),
    Dialling(u8),
    /// The machine accepts connections only from its own island.
    Firewalled(u8),
    Witness(u8),
}

/// The machines, whose ids start at 1, and the links between their islands.
pub(super) struct Testbed {
    machines: Vec<Machine>,
    map: Map,
    network: RefCell<Network>,
    forwarder: Forwarder,
}

/// The system under test.
#[derive(Clone, Copy)]
pub(super) enum System<'a> {
    Holm(&'a Path),
    Etcd,
}

/// Running members. Dropping the cluster kills them and deletes their files.
pub(super) struct Cluster<'a> {
    testbed: &'a Testbed,
    system: System<'a>,
    directory: PathBuf,
    founders: u64,
    pub(super) members: Members,
}

/// A member's view of the election. etcd's ids are unrelated to those of the machines.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct View {
    pub(super) own_id: u64,
    pub(super) leader_id: Option<u64>,
    pub(super) term: u64,
}

impl View {
    pub(super) fn is_leader(self) -> bool {
        self.leader_id == Some(self.own_id)
    }
}

impl Testbed {
    pub(super) fn new(prefix: &str, machines: &[Machine], shape: Shape) -> Result<Self, String> {
        let map = Map::parse(&topology(machines))?;
        let mut network = Network::new(prefix);
        network.adopt_backbone()?;
        network.build(&map, Quality::default())?;

        let forwarder = Forwarder::start(&map, shape)?;
        network.divert(&map, DEVICE)?;
        Ok(Self { machines: machines.into(), map, network: network.into(), forwarder })
    }

    /// Raises the limits of all machines' TCP buffers to 32 MiB.
    pub(super) fn enlarge_tcp_buffers(&self) -> Result<(), String> {
        for member in &self.map.members {
            let namespace = self.network.borrow().member(member.id);
            output("ip", &["netns", "exec", &namespace, "sh", "-c", TCP_BUFFERS])?;
        }
        Ok(())
    }

    /// Drops all packets in the directions of `cut`, and restores the others.
    pub(super) fn cut(&self, cut: &Cut) -> Result<(), String> {
        self.network.borrow_mut().cut(&self.map, cut)
    }

    /// Returns the bytes that a machine has received from other islands, including all headers.
    pub(super) fn received_bytes(&self, id: u64) -> u64 {
        self.forwarder.received_bytes(self.address(id))
    }

    fn member(&self, id: u64) -> &Member {
        self.map.members.iter().find(|member| member.id == id).expect("a machine")
    }

    fn address(&self, id: u64) -> Ipv4Addr {
        self.member(id).ip_address()
    }
}

/// Returns the topology file for `machines`.
fn topology(machines: &[Machine]) -> String {
    let mut islands = BTreeSet::new();
    let mut firewalled = BTreeSet::new();
    let mut text = String::new();

    for (id, machine) in (1..).zip(machines) {
        let address = format!("address = \"10.77.0.{id}\"\n");
        let (island, keys) = match *machine {
            Machine::Listening(island) => (island, address),
            Machine::Dialling(island) => (island, String::new()),
            Machine::Firewalled(island) => {
                firewalled.insert(island);
                (island, address)
            }
            Machine::Witness(island) => (island, address + "witness = true\n"),
        };
        islands.insert(island);
        text += &format!("[[members]]\nid = {id}\nisland = \"i{island}\"\n{keys}");
    }

    for from in islands {
        text += &format!("[[islands]]\nname = \"i{from}\"\n");
        for to in firewalled.iter().filter(|to| **to != from) {
            text += &format!("[[links]]\nfrom = \"i{from}\"\nto = \"i{to}\"\ndial = false\n");
        }
    }
    text
}

impl<'a> Cluster<'a> {
    /// Starts a new cluster on the first `founders` machines.
    pub(super) fn start(
        testbed: &'a Testbed,
        system: System<'a>,
        directory: &Path,
        founders: usize,
    ) -> Result<Self, String> {
        let file = directory.join("topology.toml");
        let directory = directory.join("cluster");
        std::fs::create_dir_all(&directory)
            .and_then(|()| std::fs::write(&file, topology(&testbed.machines[..founders])))
            .map_err(|error| format!("{}: {error}", file.display()))?;

        let program = if let System::Holm(program) = system { program } else { "etcd".as_ref() };
        let members = Members::new(program, &directory, &testbed.map, &testbed.network.borrow());
        let founders = founders as u64;
        let mut cluster = Self { testbed, system, directory, founders, members };

        if let System::Holm(program) = system {
            crate::lab::init(program, &file, &cluster.directory)?;
            for id in 1..=founders {
                cluster.disable_authentication(id)?;
            }
        }

        for id in 1..=founders {
            cluster.spawn(id, &["--bootstrap"])?;
        }
        Ok(cluster)
    }

    /// Adds a Holm member on the machine `id` with a join ticket from the member `inviter`.
    /// `parameters` are appended to the query of the invitation.
    pub(super) fn join(&mut self, id: u64, inviter: u64, parameters: &str) -> Result<(), String> {
        let invite = format!("POST /v1/members/invite?node={id}{parameters}");
        let invitation = self.request(inviter, &invite, b"")?;

        let member = self.testbed.member(id);
        let mut command = self.members.command(id, &["join"]);
        command.env("HOLM_AUTH", "off");
        command.args(["--ticket", invitation["ticket"].as_str().unwrap_or_default()]);
        command.args(["--member", &self.testbed.address(inviter).to_string()]);
        command.args(["--island", &member.island]).arg("--dir").arg(self.members.directory(id));
        command.arg("--secret-file").arg(self.members.directory(1).join("secrets"));
        if let Some(address) = member.listen_address()? {
            command.args(["--address", &address.to_string()]);
        }
        stdout_of(command)?;

        self.disable_authentication(id)?;
        self.restart(id)
    }

    pub(super) fn restart(&mut self, id: u64) -> Result<(), String> {
        self.spawn(id, &[])
    }

    pub(super) fn connect(&self, id: u64) -> Result<Connection, String> {
        let address = SocketAddr::from((self.testbed.address(id), HTTP_PORT));
        Connection::open(address, TIMEOUT).map_err(|error| format!("member {id}: {error}"))
    }

    pub(super) fn request(&self, id: u64, request: &str, body: &[u8]) -> Result<Value, String> {
        self.connect(id)?.request(request, body).map_err(|error| format!("member {id}: {error}"))
    }

    /// Returns the status of a Holm member, or `null` if the member does not respond.
    pub(super) fn status(&self, id: u64) -> Value {
        self.request(id, "GET /v1/status", b"").unwrap_or_default()
    }

    /// Returns the leader and the term that member `id` reports, or `None` if it does not respond.
    pub(super) fn view(&self, id: u64) -> Option<View> {
        if let System::Holm(_) = self.system {
            let status = self.status(id);
            let leader_id = status["leader"].as_u64();
            let term = status["term"].as_u64()?;
            return Some(View { own_id: id, leader_id, term });
        }

        // etcd encodes its numbers as strings.
        let status = self.request(id, "POST /v3/maintenance/status", b"{}").ok()?;
        let number = |value: &Value| value.as_str()?.parse().ok();
        let own_id = number(&status["header"]["member_id"])?;
        let term = number(&status["raftTerm"])?;
        Some(View { own_id, leader_id: number(&status["leader"]), term })
    }

    /// Returns the highest term among the running members.
    pub(super) fn term(&self) -> u64 {
        self.members.ids().into_iter().filter_map(|id| Some(self.view(id)?.term)).max().unwrap_or(0)
    }

    /// Waits until all running members follow one of them, and returns that member.
    pub(super) fn leader(&self) -> Result<u64, String> {
        self.wait_for("a leader", || {
            let views = self.members.ids().into_iter().map(|id| Some((id, self.view(id)?)));
            let views: Vec<_> = views.collect::<Option<_>>()?;

            let (id, leader) = views.iter().find(|(_, view)| view.is_leader())?;
            views.iter().all(|(_, view)| view.leader_id == leader.leader_id).then_some(*id)
        })
    }

    /// Writes `bytes` random bytes through the member `id`. The length of `key` must be a multiple
    /// of four, because etcd decodes the key as Base64.
    pub(super) fn put(&self, id: u64, key: &str, bytes: usize) -> Result<(), String> {
        let mut value = random_bytes(bytes);
        if let System::Holm(_) = self.system {
            self.request(id, &format!("PUT /v1/kv/{key}"), &value)?;
            return Ok(());
        }

        // Letters are valid Base64, in which four characters encode three bytes.
        value.extend(random_bytes(bytes.div_ceil(3) * 4 - bytes));
        let value: String = value.iter().map(|byte| char::from(b'a' + byte % 26)).collect();
        let body = json!({ "key": key, "value": value }).to_string();
        self.request(id, "POST /v3/kv/put", body.as_bytes())?;
        Ok(())
    }

    /// Returns whether the member `id` has applied a write to `key`.
    pub(super) fn has_key(&self, id: u64, key: &str) -> bool {
        if let System::Holm(_) = self.system {
            return self.request(id, &format!("GET /v1/kv/{key}?consistency=local"), b"").is_ok();
        }

        let body = json!({ "key": key, "serializable": true, "count_only": true }).to_string();
        self.request(id, "POST /v3/kv/range", body.as_bytes())
            .is_ok_and(|range| range["count"] == "1")
    }

    /// Polls until `poll` returns a result. The error of a timeout includes the members' logs.
    pub(super) fn wait_for<T>(
        &self,
        what: &str,
        poll: impl FnMut() -> Option<T>,
    ) -> Result<T, String> {
        let error = || format!("waited {TIMEOUT:?} for {what}\n{}", self.members.logs());
        poll_until(poll).ok_or_else(error)
    }

    /// Starts the member `id`. `holm_flags` don't apply to etcd.
    fn spawn(&mut self, id: u64, holm_flags: &[&str]) -> Result<(), String> {
        let http = format!("{}:{HTTP_PORT}", self.testbed.address(id));
        if let System::Holm(_) = self.system {
            // All clients share one address.
            let flags = ["--http", &http, "--http-connections-per-address-max", "1024"];
            self.members.serve(id, &[&flags, holm_flags].concat())?;
        } else {
            let command = self.etcd_command(id, &http);
            self.members.spawn(id, command)?;
        }
        Ok(())
    }

    /// Returns the command that runs etcd as member `id`, and serves clients at the address `http`.
    fn etcd_command(&self, id: u64, http: &str) -> Command {
        let mut command = self.members.command(id, &["--name", &id.to_string()]);

        let peer = |id| format!("http://{}:{ETCD_PEER_PORT}", self.testbed.address(id));
        let peers: Vec<_> = (1..=self.founders).map(|id| format!("{id}={}", peer(id))).collect();
        command.args(["--initial-cluster", &peers.join(",")]);
        for flag in ["--listen-peer-urls", "--initial-advertise-peer-urls"] {
            command.args([flag, &peer(id)]);
        }

        for flag in ["--listen-client-urls", "--advertise-client-urls"] {
            command.args([flag, &format!("http://{http}")]);
        }
        command.arg("--data-dir").arg(self.members.directory(id));
        command
    }

    /// Lets the member serve HTTP to the other namespaces of the lab without tokens. A release
    /// that is measured for comparison ignores `HOLM_AUTH`.
    fn disable_authentication(&self, id: u64) -> Result<(), String> {
        let file = self.members.directory(id).join("holm.toml");
        let setting = "auth = \"off\"\n";
        std::fs::read_to_string(&file)
            .and_then(|text| std::fs::write(&file, text.replace(setting, "") + setting))
            .map_err(|error| format!("{}: {error}", file.display()))
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        for id in self.members.ids() {
            self.members.kill(id);
        }

        // The guard deletes whatever remains.
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

/// Returns incompressible bytes from a xorshift generator.
fn random_bytes(length: usize) -> Vec<u8> {
    let mut state = RandomState::new().hash_one(0) | 1;
    let mut bytes = Vec::new();
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }

    bytes.truncate(length);
    bytes
}
