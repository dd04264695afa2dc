//! The commands of the scripted cluster. Each command prints only the state that it changed.
//!
//! ```text
//! nodes 3 [unformed] [SETTING=VALUE…]   creates the members (settings: see `Settings`)
//! nodes 3 witness=3         creates two data voters and a witness
//! form 1 2 …                bootstraps these members, with all members as voters
//! add 4                     adds a member with an empty disk, outside the configuration
//! load 2 term=6 1 1 4       restarts member 2 with a log of these terms
//!
//! tick 1 [15]               ticks one member, or `all`
//! silence 2 3               ticks these members for the minimum election timeout
//! campaign 1                ticks member 1 until it campaigns
//! elect 1                   silences the other members, lets member 1 campaign, and stabilizes
//! advance 30                ticks all members 30 times, and stabilizes after each tick
//! suspend 200               advances the clock by 200 ms without a tick
//!
//! propose 1 a b*9000        proposes two commands in one batch, the second of 9000 bytes
//! read 1 [2]                requests two reads in one batch
//! lease 1                   requests a lease read
//! unsent 1 7 | forget 1 7   reports forwarded request 7 as unsent, or as abandoned
//! change 1 voter=4 learner=5 joining=6 remove=3 [expected=1] [explicit]
//! change 1 witness=4        adds a witness
//! leave 1                   ends an `explicit` joint configuration
//! transfer 1 2              transfers leadership from member 1 to member 2
//!
//! deliver [1|*] [2|*] [kind] [first|last]   delivers the matching messages in flight
//! drop … | copy …           drops the matching messages, or delivers copies of them
//! stabilize                 delivers messages silently until none is in flight
//! send 1->2 term=3 …        delivers a hand-written message (syntax: see `parse`)
//! cut 1 2 | cut 1->2 | isolate 1 | heal     cuts or restores links
//! quietly COMMAND           runs a command without printing messages
//!
//! slow 2 | fast 2           makes writes wait for `persist`, or complete immediately
//! persist 2 [count]         completes pending writes
//! store 2 [count|nothing]   stores pending snapshot chunks, or fails to store them
//! ack 2 1                   acknowledges write 1 again
//! full 2 [nothing] | free 2 makes the disk refuse entries (or all writes), or accept them again
//! crash 2 [1]               loses the pending writes, except the oldest 1
//! restart 2 | wipe 2        restarts a member; `wipe` first erases its disk
//! snapshot 1                snapshots the applied state and compacts the log
//!
//! log 1 | state 1 | status 1 | members 1 | dropped 1 | in-flight    print state
//! ```

use super::cluster::{Cluster, TICK_MILLIS};
use super::node::FreeSpace;
use super::{describe, parse};
use bytes::Bytes;
use holm_raft_core::{
    Boot, Config, Index, Input, Leave, Member, MemberId, Message, NodeId, RequestNumber, Step,
    Switch, Term,
};
use std::collections::BTreeMap;
use std::prelude::v1::*;
use std::{format, vec};

/// The maximum number of ticks that `campaign` waits for.
const CAMPAIGN_TICKS_MAX: u32 = 100;

type CommandResult = Result<(), String>;

impl Cluster {
    /// Creates a cluster and runs `commands`, separated by lines or semicolons.
    pub(crate) fn from_commands(commands: &str) -> Self {
        let mut cluster = Self::default();
        cluster.run(commands);
        cluster
    }

    /// Runs commands, separated by lines or semicolons, and returns their output.
    pub(crate) fn run(&mut self, commands: &str) -> String {
        let mut printed = String::new();
        for command in commands.split(['\n', ';']).map(str::trim).filter(|line| !line.is_empty()) {
            match self.command(command) {
                Ok(lines) => lines.iter().for_each(|line| printed += &format!("{line}\n")),
                Err(error) => std::panic!("`{command}`: {error}"),
            }
        }
        printed
    }

    /// Runs one command and returns its output.
    pub(crate) fn command(&mut self, command: &str) -> Result<Vec<String>, String> {
        self.lines.clear();
        let before = self.status_lines();
        let mut words = Words(command.split_whitespace().collect());
        let name = words.next().ok_or("an empty command")?;
        self.dispatch(name, &mut words, command)?;
        words.end()?;
        self.is_quiet = false;

        let mut lines = std::mem::take(&mut self.lines);
        if name == "nodes" {
            return Ok(Vec::new());
        }
        for (node, (status, dropped)) in self.status_lines() {
            let (old, old_dropped) = before.get(&node).cloned().unwrap_or_default();
            lines.extend(describe::changes(&old, &status));
            if dropped != old_dropped && !dropped.is_empty() {
                lines.push(format!("{node} dropped: {dropped}"));
            }
        }
        Ok(lines)
    }

    /// Runs the command `name` with the arguments `words`. `command` is the whole line.
    fn dispatch(&mut self, name: &str, words: &mut Words, command: &str) -> CommandResult {
        match name {
            "nodes" => self.nodes_command(words)?,
            "form" => self.form(words)?,
            "load" => self.load_command(words)?,

            "tick" => self.tick_command(words)?,
            "advance" => self.advance(words)?,
            "suspend" => self.now += words.number("a count of milliseconds")?,
            "silence" => self.silence(words)?,
            "campaign" => self.campaign(words)?,
            "elect" => self.elect(words)?,

            "propose" | "read" | "unsent" | "forget" => self.request(name, words)?,
            "deliver" | "drop" | "copy" => self.select(name, words)?,
            "in-flight" => self.lines.extend(self.in_flight.iter().map(describe::message)),
            "stabilize" => self.stabilize()?,
            "quietly" => {
                self.is_quiet = true;
                let name = words.next().ok_or("expected a command")?;
                self.dispatch(name, words, command)?;
            }

            "slow" | "fast" | "full" | "free" | "persist" | "store" | "ack" => {
                self.disk_command(name, words)?
            }
            "add" | "change" | "leave" | "transfer" | "lease" | "members" => {
                self.change(name, words)?;
            }
            "crash" | "restart" | "wipe" => self.process_command(name, words)?,
            "cut" | "isolate" | "heal" => self.link_command(name, words)?,
            "snapshot" => {
                let node = self.node(words)?;
                self.snapshot(node)?;
            }

            "log" | "state" | "status" | "dropped" => self.show(name, words)?,
            "send" => {
                let message = parse::message(command, self)?;
                words.0.clear();
                self.inject(message);
            }
            _ => return Err(format!("there is no command `{name}`")),
        }
        Ok(())
    }

    /// Returns each running member's status line and counts of dropped messages.
    fn status_lines(&self) -> BTreeMap<NodeId, (String, String)> {
        let running = self.members.iter().filter_map(|(node, member)| {
            let status = member.is_running.then(|| member.node.raft.status())?;
            let dropped = status.dropped;
            let counts = [
                ("misdirected", dropped.misdirected),
                ("non-member", dropped.stranger),
                ("impossible", dropped.impossible),
                ("outdated", dropped.outdated),
                ("full", dropped.full),
            ];
            let counts = counts.iter().filter(|(_, count)| *count > 0);
            let counts: Vec<String> = counts.map(|(name, n)| format!("{name}={n}")).collect();
            let witness = member.node.raft.witness_status().map(describe::witness);
            Some((*node, (format!("{status}{}", witness.unwrap_or_default()), counts.join(" "))))
        });
        running.collect()
    }

    fn nodes_command(&mut self, words: &mut Words) -> CommandResult {
        let count: u64 = words.number("a member count")?;
        self.settings = Settings::read(words)?;
        self.witness = words.option("witness")?.map(NodeId);
        (1..=count).for_each(|node| self.add(NodeId(node)));
        if words.take("unformed") {
            return Ok(());
        }
        self.form_all(&self.nodes());
        Ok(())
    }

    fn form_all(&mut self, nodes: &[NodeId]) {
        let configuration = self.configuration();
        for node in nodes {
            self.handle(*node, [Input::Form(configuration.clone())]);
        }
    }

    fn form(&mut self, words: &mut Words) -> CommandResult {
        let nodes = self.remaining_nodes(words)?;
        self.form_all(&nodes);
        Ok(())
    }

    fn load_command(&mut self, words: &mut Words) -> CommandResult {
        let node = self.node(words)?;
        let term = words.option("term")?.ok_or("expected a term=")?;
        let mut terms = Vec::new();
        while !words.0.is_empty() {
            terms.push(words.number("a term")?);
        }
        self.load(node, &terms, Term(term));
        Ok(())
    }

    fn tick_command(&mut self, words: &mut Words) -> CommandResult {
        let nodes = if words.take("all") { self.nodes() } else { vec![self.node(words)?] };
        let count = words.count_or(1)?;
        for _ in 0..count {
            nodes.iter().for_each(|node| self.tick(*node));
        }
        Ok(())
    }

    /// Ticks all members repeatedly, and delivers all messages after each tick.
    fn advance(&mut self, words: &mut Words) -> CommandResult {
        for _ in 0..words.number("a count of ticks")? {
            self.is_quiet = true;
            self.nodes().into_iter().for_each(|node| self.tick(node));
            self.stabilize()?;
        }
        Ok(())
    }

    /// Ticks the named members for the minimum election timeout.
    fn silence(&mut self, words: &mut Words) -> CommandResult {
        for node in self.remaining_nodes(words)? {
            for _ in 0..self.settings.election_ticks() {
                self.tick(node);
            }
        }
        Ok(())
    }

    fn campaign(&mut self, words: &mut Words) -> CommandResult {
        let node = self.node(words)?;
        self.campaign_at(node)
    }

    /// Ticks a member until it sends (pre-)vote requests or becomes leader.
    fn campaign_at(&mut self, node: NodeId) -> CommandResult {
        for _ in 0..CAMPAIGN_TICKS_MAX {
            let lines_before = self.lines.len();
            self.tick(node);
            let role = self.status(node.0).role;
            if role.ends_with("candidate") && self.lines.len() > lines_before || role == "leader" {
                return Ok(());
            }
        }
        Err(format!("{node} did not campaign within {CAMPAIGN_TICKS_MAX} ticks"))
    }

    /// Lets leader stickiness expire on the other members, then runs an election that the named
    /// member must win.
    fn elect(&mut self, words: &mut Words) -> CommandResult {
        let node = self.node(words)?;
        for other in self.nodes().into_iter().filter(|other| *other != node) {
            if self.is_running(other) && self.status(other.0).role == "follower" {
                (0..self.settings.election_ticks()).for_each(|_| self.tick(other));
            }
        }
        self.campaign_at(node)?;
        self.stabilize()?;

        // Of the election's output, keep only the results of requests.
        let is_result =
            |line: &String| matches!(line.split(' ').nth(1), Some("proposal" | "read" | "change"));
        self.lines.retain(|line| is_result(line) && !line.contains("->"));
        let role = self.status(node.0).role;
        if role == "leader" { Ok(()) } else { Err(format!("{node} is {role}, not leader")) }
    }

    /// Runs `propose`, `read`, `unsent` or `forget`.
    fn request(&mut self, name: &str, words: &mut Words) -> CommandResult {
        let node = self.node(words)?;
        if name == "unsent" || name == "forget" {
            let number = RequestNumber(words.number("a request number")?);
            let unsent = name == "unsent";
            let input = if unsent { Input::Unsent { number } } else { Input::Forget { number } };
            self.handle(node, [input]);
            return Ok(());
        }

        let mut inputs = Vec::new();
        if name == "read" {
            for _ in 0..words.count_or(1)? {
                inputs.push(Input::Read { number: self.next_request() });
            }
        } else {
            while let Some(word) = words.next() {
                let number = self.next_request();
                let data = parse_payload(word)?;
                inputs.push(Input::Propose { number, data });
            }
        }
        self.handle(node, inputs);
        Ok(())
    }

    /// Runs `deliver`, `drop` or `copy` on the messages in flight that match the sender, receiver,
    /// kind and order in `words`.
    fn select(&mut self, name: &str, words: &mut Words) -> CommandResult {
        let from = self.node_or_any(words)?;
        let to = self.node_or_any(words)?;
        let order = ["first", "last"].into_iter().find(|order| words.0.last() == Some(order));
        if order.is_some() {
            words.0.pop();
        }
        let kind = words.next();

        let is_match = |message: &Message| {
            from.is_none_or(|from| message.from.node == from)
                && to.is_none_or(|to| message.to.node == to)
                && kind.is_none_or(|kind| message.body.name() == kind)
        };
        let mut positions: Vec<usize> =
            (0..self.in_flight.len()).filter(|index| is_match(&self.in_flight[*index])).collect();
        match order {
            Some("first") => positions.truncate(1),
            Some(_) => drop(positions.drain(..positions.len().saturating_sub(1))),
            None => {}
        }
        if positions.is_empty() {
            return Err("no such message is in flight".into());
        }

        let chosen: Vec<Message> =
            positions.iter().map(|index| self.in_flight[*index].clone()).collect();
        if name != "copy" {
            positions.iter().rev().for_each(|index| drop(self.in_flight.remove(*index)));
        }
        if name != "drop" {
            chosen.into_iter().for_each(|message| self.deliver(message));
        }
        Ok(())
    }

    /// Runs a command that controls a member's disk.
    fn disk_command(&mut self, name: &str, words: &mut Words) -> CommandResult {
        let node = self.node(words)?;
        let member = self.member_mut(node);
        match name {
            "slow" => member.has_slow_disk = true,
            "full" if words.take("nothing") => member.node.free_space = FreeSpace::Exhausted,
            "full" => member.node.free_space = FreeSpace::ReserveOnly,
            "free" => member.node.free_space = FreeSpace::Enough,
            "fast" => {
                member.has_slow_disk = false;
                self.complete_writes(node, usize::MAX);
                self.store_chunks(node, usize::MAX);
            }

            "persist" if member.node.pending_writes.is_empty() => {
                return Err(format!("member {node} has no pending write"));
            }
            "persist" => self.complete_writes(node, words.count_or(usize::MAX)?),

            "store" if member.node.pending_chunks.is_empty() => {
                return Err(format!("member {node} has no pending snapshot chunk"));
            }
            "store" if words.take("nothing") => self.fail_chunks(node),
            "store" => self.store_chunks(node, words.count_or(usize::MAX)?),
            _ => {
                let number = words.number("a write number")?;
                self.handle(node, [Input::Persisted(number.into())]);
            }
        }
        Ok(())
    }

    /// Runs `crash`, `restart` or `wipe`.
    fn process_command(&mut self, name: &str, words: &mut Words) -> CommandResult {
        let node = self.node(words)?;
        let member = self.member_mut(node);
        match name {
            "crash" => {
                member.node.crash(words.count_or(0)?);
                member.is_running = false;
            }
            "restart" if member.is_running => return Err(format!("member {node} is running")),
            "restart" => self.restart(node),
            _ => {
                member.node.wipe();
                self.restart(node);
            }
        }
        Ok(())
    }

    /// Runs `cut`, `isolate` or `heal`.
    fn link_command(&mut self, name: &str, words: &mut Words) -> CommandResult {
        match name {
            "heal" => self.cut.clear(),
            "isolate" => {
                let node = self.node(words)?;
                for other in self.nodes() {
                    self.cut.extend([(node, other), (other, node)]);
                }
            }

            // `cut 1->2` cuts one direction, and `cut 1 2` both.
            _ => match words.0.first().and_then(|word| word.split_once("->")) {
                Some((from, to)) => {
                    words.next();
                    let from = self.parse_node(from)?;
                    let to = self.parse_node(to)?;
                    self.cut.insert((from, to));
                }
                None => {
                    let a = self.node(words)?;
                    let b = self.node(words)?;
                    self.cut.extend([(a, b), (b, a)]);
                }
            },
        }
        Ok(())
    }

    /// Runs a command that prints part of a member's state.
    fn show(&mut self, name: &str, words: &mut Words) -> CommandResult {
        let node = self.node(words)?;
        let member = &self.members[&node];
        let line = match name {
            "log" => {
                let entries = member.node.written.entries.iter().map(describe::entry);
                let entries: Vec<String> = entries.collect();
                format!("{node} after {}: {}", member.node.written.start.id, entries.join(", "))
            }
            "state" => format!("{node} state: {}", member.state),
            "status" => {
                let witness = member.node.raft.witness_status().map(describe::witness);
                format!("{}{}", self.status(node.0), witness.unwrap_or_default())
            }
            _ => format!("{node} dropped {} in all", self.status(node.0).dropped.total()),
        };
        self.lines.push(line);
        Ok(())
    }

    pub(super) fn node(&self, words: &mut Words) -> Result<NodeId, String> {
        self.parse_node(words.next().ok_or("expected a member")?)
    }

    pub(crate) fn parse_node(&self, word: &str) -> Result<NodeId, String> {
        let node = NodeId(word.parse().map_err(|_| format!("`{word}` is not a node id"))?);
        if self.members.contains_key(&node) {
            Ok(node)
        } else {
            Err(format!("there is no member {node}"))
        }
    }

    fn node_or_any(&self, words: &mut Words) -> Result<Option<NodeId>, String> {
        match words.0.first() {
            Some(word) if word.parse::<u64>().is_ok() => Ok(Some(self.node(words)?)),
            Some(&"*") => {
                words.next();
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    fn remaining_nodes(&self, words: &mut Words) -> Result<Vec<NodeId>, String> {
        let mut nodes = Vec::new();
        while !words.0.is_empty() {
            nodes.push(self.node(words)?);
        }
        Ok(nodes)
    }
}

/// Parses the payload of a proposal: a literal word, or `a*9000` for 9,000 copies of a letter.
fn parse_payload(word: &str) -> Result<Bytes, String> {
    let Some((letter, times)) = word.split_once('*') else {
        return Ok(Bytes::copy_from_slice(word.as_bytes()));
    };
    let times = times.parse().map_err(|_| format!("`{word}` is not LETTER*COUNT"))?;
    Ok(letter.repeat(times).into())
}

/// The arguments of a command that have not been consumed yet.
pub(crate) struct Words<'a>(Vec<&'a str>);

impl<'a> Words<'a> {
    pub(super) fn next(&mut self) -> Option<&'a str> {
        (!self.0.is_empty()).then(|| self.0.remove(0))
    }

    pub(super) fn take(&mut self, wanted: &str) -> bool {
        let position = self.0.iter().position(|word| *word == wanted);
        position.map(|index| self.0.remove(index)).is_some()
    }

    fn number(&mut self, description: &str) -> Result<u64, String> {
        let word = self.next().ok_or(format!("expected {description}"))?;
        word.parse().map_err(|_| format!("`{word}` is not {description}"))
    }

    fn count_or(&mut self, default: usize) -> Result<usize, String> {
        if self.0.is_empty() {
            return Ok(default);
        }
        Ok(usize::try_from(self.number("a count")?).unwrap_or(usize::MAX))
    }

    /// Removes the word `key=value`, if present, and returns the parsed value.
    pub(super) fn option<T: std::str::FromStr>(&mut self, key: &str) -> Result<Option<T>, String> {
        let value = |word: &&str| word.strip_prefix(key)?.strip_prefix('=').map(str::to_owned);
        let Some(index) = self.0.iter().position(|word| value(word).is_some()) else {
            return Ok(None);
        };
        let word = self.0.remove(index);
        let value = value(&word).unwrap_or_default();
        value.parse().map(Some).map_err(|_| format!("`{word}` cannot be read"))
    }

    fn end(&self) -> CommandResult {
        let rest = self.0.join(" ");
        if rest.is_empty() { Ok(()) } else { Err(format!("unexpected `{rest}`")) }
    }
}

impl Cluster {
    /// Runs a command for membership changes, leadership transfer or lease reads.
    fn change(&mut self, name: &str, words: &mut Words) -> Result<(), String> {
        if name == "add" {
            let word = words.next().ok_or("expected a number")?;
            let node = NodeId(word.parse().map_err(|_| format!("`{word}` is not a number"))?);
            if self.members.contains_key(&node) {
                return Err(format!("there is a member {node}"));
            }
            self.add(node);
            return Ok(());
        }

        let node = self.node(words)?;
        if name == "members" {
            self.show_members(node)?;
            return Ok(());
        }

        if let Some(witness) = words.option("witness")?.map(NodeId) {
            let member = Member { id: self.member_id(witness), info: Bytes::new() };
            let number = self.next_request();
            let raft = &mut self.member_mut(node).node.raft;
            raft.step(Input::AddWitness { number, expected: None, member });
            self.witness = raft.configuration().witness().map(|id| id.node).or(self.witness);
            self.handle(node, []);
            return Ok(());
        }

        let input = match name {
            "leave" => Input::LeaveJoint { number: self.next_request() },
            "transfer" => Input::Transfer { to: self.node(words)? },
            "lease" => {
                self.now += TICK_MILLIS;
                Input::ReadByLease { number: self.next_request(), now: self.now }
            }
            _ => {
                let expected = words.option("expected")?.map(Index);
                let is_explicit = words.take("explicit");
                let leave = if is_explicit { Leave::Asked } else { Leave::Automatic };
                let steps = self.steps(words)?;
                Input::Change { number: self.next_request(), expected, steps, leave }
            }
        };
        self.handle(node, [input]);
        Ok(())
    }

    /// Parses the steps of a membership change, such as `voter=4 remove=3`.
    fn steps(&self, words: &mut Words) -> Result<Vec<Step>, String> {
        let mut steps = Vec::new();
        while let Some(word) = words.next() {
            let (role, node) = word.split_once('=').ok_or(format!("`{word}` is not a step"))?;
            let node = NodeId(node.parse().map_err(|_| format!("`{word}` is not a step"))?);
            let member = Member { id: self.member_id(node), info: Bytes::new() };
            steps.push(match role {
                "voter" => Step::Voter(member),
                "learner" => Step::Learner(member),
                "joining" => Step::Joining(member),
                "remove" => Step::Remove(node),
                _ => return Err(format!("`{word}` is not a step")),
            });
        }
        Ok(steps)
    }

    fn show_members(&mut self, node: NodeId) -> Result<(), String> {
        if !self.is_running(node) {
            return Err(format!("member {node} is not running"));
        }
        let members = self.members[&node].node.raft.configuration().members();
        let members = members.map(|(member, role)| {
            format!("{} {}", member.id.node, format!("{role:?}").to_lowercase())
        });
        let members: Vec<String> = members.collect();
        self.lines.push(format!("{node} members: {}", members.join(", ")));
        Ok(())
    }
}

/// The settings of all cores in a script, from the options of the `nodes` command. With defaults:
///
/// ```text
/// seed=7126                     seeds the election timeouts
/// entries=1024                  entries per append
/// inflight=64                   appends in flight to one follower
/// inflight-bytes=8388608        bytes in flight to one follower
/// uncommitted-bytes=67108864    uncommitted bytes before proposals are refused
/// forwarded=64                  outstanding forwarded requests
/// caught-up=128                 entries by which a caught-up learner may lag
/// stalled=100                   ticks for which a leader's write may be pending
/// drift=100                     clock drift, in thousandths
/// chunk=262144                  bytes per snapshot chunk
/// chunks=1048576                snapshot bytes in flight
/// kept=1073741824               bytes of log retained during a snapshot transfer
/// pre-vote=on  check-quorum=on
/// ```
#[derive(Clone, Debug)]
pub(super) struct Settings {
    seed: u64,
    /// The settings of all members, except for `me`, `boot` and `seed`.
    shared: Config,
}

impl Default for Settings {
    fn default() -> Self {
        let mut shared = Config::new(MemberId::default(), Boot(0), 0);
        shared.forwarded_requests_max = 64;
        // With this seed no member has the minimum timeout, so `silence` starts no campaign.
        Self { seed: 7126, shared }
    }
}

impl Settings {
    pub(super) fn read(words: &mut Words) -> Result<Self, String> {
        let Self { mut seed, mut shared } = Self::default();
        set(words, "seed", &mut seed)?;
        set(words, "entries", &mut shared.append_entries_max)?;
        set(words, "inflight", &mut shared.inflight_appends_max)?;
        set(words, "inflight-bytes", &mut shared.inflight_bytes_max)?;
        set(words, "uncommitted-bytes", &mut shared.uncommitted_bytes_max)?;
        set(words, "forwarded", &mut shared.forwarded_requests_max)?;
        set(words, "caught-up", &mut shared.caught_up_entries)?;
        set(words, "stalled", &mut shared.stalled_write_ticks)?;
        set(words, "drift", &mut shared.clock_drift_permille)?;
        set(words, "chunk", &mut shared.snapshot_chunk_bytes)?;
        set(words, "chunks", &mut shared.snapshot_inflight_bytes_max)?;
        set(words, "kept", &mut shared.install_log_bytes_max)?;
        switch(words, "pre-vote", &mut shared.pre_vote)?;
        switch(words, "check-quorum", &mut shared.check_quorum)?;

        shared.me.node.0 = 1;
        shared.check().map_err(|error| error.to_string())?;
        Ok(Self { seed, shared })
    }

    /// Returns the settings for one boot of a member.
    pub(super) fn config(&self, me: MemberId, boot: Boot) -> Config {
        let seed = self.seed * 1000 + me.node.0 * 10 + boot.0;
        Config { me, boot, seed, ..self.shared.clone() }
    }

    pub(super) const fn election_ticks(&self) -> u32 {
        self.shared.election_ticks
    }
}

fn set<T: std::str::FromStr>(words: &mut Words, key: &str, value: &mut T) -> Result<(), String> {
    if let Some(parsed) = words.option(key)? {
        *value = parsed;
    }
    Ok(())
}

fn switch(words: &mut Words, key: &str, value: &mut Switch) -> Result<(), String> {
    let parsed: Option<String> = words.option(key)?;
    *value = match parsed.as_deref() {
        None => return Ok(()),
        Some("on") => Switch::On,
        Some("off") => Switch::Off,
        Some(other) => return Err(format!("`{key}={other}` is neither on nor off")),
    };
    Ok(())
}
