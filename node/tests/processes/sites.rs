//! Runs the procedures of the guides to sites and links, and of the runbook. The commands, and
//! phrases such as "stop member 2", are read from the pages and executed in their order.

use crate::support::{Outcome, Run, TestCluster, free_address, holm, poll, route};
use crate::witness::{sites, wait_for_witness};
use holm::members::MemberRole;
use holm::topology::Topology;
use std::collections::BTreeMap;
use std::fs;

const MANUAL: &str = concat!(
    include_str!("../../docs/guide/sites.md"),
    include_str!("../../docs/guide/sites-runbook.md"),
    include_str!("../../docs/guide/links.md"),
);
/// The refusals after which the manual says to repeat a command.
const TRANSIENT_REFUSALS: [&str; 4] = ["is connected", "caught up", "in progress", "were changed"];

/// Applies procedures to a cluster.
struct Operator {
    cluster: TestCluster,
    /// The launcher's id for each member on a prepared machine. The old process may still run.
    machines: BTreeMap<u64, u64>,
    /// The values of the manual's placeholders.
    values: BTreeMap<&'static str, String>,
}

/// Returns the commands and the phrases "VERB member ID" in a section's lists and shell blocks.
/// `Follow [HEADING]` stands for the steps of that section.
fn steps(heading: &str) -> Vec<String> {
    let section = MANUAL.split_once(&format!("# {heading}\n\n")).expect(heading).1;
    let mut blocks = section.split("\n#").next().unwrap().split("\n\n");
    let block = blocks.find(|it| it.starts_with("1. ") || it.starts_with("```sh")).expect(heading);

    let mut parts = block.split("Follow [");
    let mut all = literal_steps(parts.next().unwrap());
    for part in parts {
        let (other_heading, rest) = part.split_once(']').unwrap();
        all.extend(steps(other_heading));
        all.extend(literal_steps(rest));
    }
    all
}

/// Returns the commands and the phrases that `text` itself contains.
fn literal_steps(text: &str) -> Vec<String> {
    let mut steps = Vec::new();
    for part in text.replace("\nholm ", "`holm ").replace('\\', "").split('`') {
        if part.starts_with("holm ") {
            steps.extend(part.split('#').next().map(str::to_owned));
            continue;
        }
        let part = part.replace("(#preparing-a-machine)", "").to_lowercase();
        let words = part.split(|it: char| !it.is_alphanumeric()).filter(|it| !it.is_empty());
        let words: Vec<_> = words.collect();
        let phrases =
            words.windows(3).filter(|it| it[1] == "member" && it[2].parse::<u64>().is_ok());
        steps.extend(phrases.map(|words| words.join(" ")));
    }
    steps
}

impl Operator {
    fn new(cluster: TestCluster) -> Self {
        cluster.put(1, "early", "value");
        assert_eq!(cluster.get(2, "early").body, "value");
        fs::copy(cluster.path("topology.toml"), cluster.path("new.toml")).unwrap();
        let mut values = BTreeMap::from([("W", free_address())]);
        values.insert("secrets", "node1/secrets".into());
        values.extend(cluster.status(1).members[0].address.clone().map(|it| ("A", it)));
        Self { cluster, machines: BTreeMap::new(), values }
    }

    fn machine(&self, id: u64) -> u64 {
        self.machines.get(&id).copied().unwrap_or(id)
    }

    fn is_witness_voter(&self, at: u64) -> bool {
        let members = self.cluster.members(at).members;
        members.iter().any(|it| it.is_witness() && it.standing == MemberRole::Voter)
    }

    /// Follows a procedure through member `at`, and checks the resulting voters and their data.
    fn follow(&mut self, heading: &str, at: u64, voters: &[u64]) {
        steps(heading).iter().for_each(|step| self.execute(step, at));
        let list = || self.cluster.members(at).members;
        let members = poll(list, |members| {
            let voting = members.iter().filter(|it| it.standing == MemberRole::Voter);
            voting.map(|it| &it.node).eq(voters)
        });
        self.cluster.put(at, "late", heading.to_owned());
        for member in members.iter().filter(|member| !member.is_witness()) {
            let read = |key| self.cluster.get(self.machine(member.node), key).body;
            assert_eq!([read("early"), read("late")], ["value", heading]);
        }
    }

    fn execute(&mut self, step: &str, at: u64) {
        println!("{step}");

        // The runbook promotes the witness only "if the witness was demoted".
        if step == "holm members promote 3" && self.is_witness_voter(at) {
            return;
        }

        if let Some(line) = step.strip_prefix("holm ") {
            return self.run(line, at);
        }
        let (verb, id) = step.split_once(" member ").unwrap();
        let id = id.parse().unwrap();
        let (machine, cluster) = (self.machine(id), &mut self.cluster);
        match verb {
            "start" => cluster.restart(machine),
            "stop" => cluster.kill(machine),
            "restart" => {
                cluster.kill(machine);
                cluster.restart(machine);
            }
            "empty" => fs::remove_dir_all(cluster.data_of(machine)).unwrap(),
            "until" => cluster.wait_for_member(at, id, |it| it.standing == MemberRole::Voter),
            "copy" => fs::write(cluster.path("topology.toml"), cluster.read("new.toml")).unwrap(),
            "move" => {
                let (old, new) = (cluster.peer_address(id), &self.values["W"]);
                let topology = cluster.read("new.toml").replace(&old, new);
                fs::write(cluster.path("new.toml"), topology).unwrap();
                cluster.set(id, "listen", new);
                cluster.set(id, "topology", "../new.toml");
            }
            "prepare" => self.prepare(id),
            _ => panic!("unknown step: {step}"),
        }
    }

    fn run(&mut self, line: &str, at: u64) {
        let words: Vec<_> = line.split_whitespace().collect();
        let subject = || words[2].parse().unwrap();
        let topology = Topology::parse(&self.cluster.read("new.toml")).unwrap();
        let substitute = |word: &&str| match *word {
            "KEY" => topology.member(subject()).unwrap().key.unwrap().to_string(),
            "INCARNATION" => self.cluster.status(self.machine(subject())).incarnation.to_string(),
            "recover" => "recover --wait 300ms".into(),
            word => self.values.get(word).map_or(word, String::as_str).to_owned(),
        };
        let line = words.iter().map(substitute).collect::<Vec<_>>().join(" ");
        let mut command = self.cluster.holm(at, &line);
        if let Some((_, id)) = line.split_once("--dir node") {
            let id = id.parse().unwrap();
            self.cluster.register(id);
            command.arg(format!("--http={}", self.cluster.endpoint(id)));
        }
        let is_transient =
            |it: &Outcome| TRANSIENT_REFUSALS.iter().any(|text| it.stderr.contains(text));
        let outcome = poll(|| command.run(), |it| it.code == 0 || !is_transient(it));
        assert_eq!(outcome.code, 0, "{outcome:#?}");
        self.values.insert("TICKET", outcome.stdout);
    }

    /// Prepares a machine for south's member 2, or for a witness.
    fn prepare(&mut self, id: u64) {
        let cluster = &mut self.cluster;
        let machine = 10 + cluster.ids().count() as u64;
        self.machines.insert(id, machine);
        cluster.register(machine);
        let directory = cluster.path(&format!("node{machine}"));
        fs::create_dir(&directory).unwrap();
        let key =
            holm(&steps("Preparing a machine")[0]["holm".len()..]).current_dir(directory).ok();
        let config = format!(
            "cluster = 'local'\nnode = {id}\nsecrets = '../node1/secrets'\nkey = 'member.key'\n\
             data_dir = 'data'\ntopology = '../new.toml'\nhttp = '{}'\nsegment_bytes = '8MiB'\n",
            cluster.endpoint(machine)
        );
        cluster.configure_open(machine, &config);
        let island = BTreeMap::from([(2, "south"), (3, "witness"), (4, "cloud")])[&id];
        let mut entry = format!("members]]\nid = {id}\nisland = '{island}'\nkey = '{key}'\n");
        let topology = cluster.read("new.toml");
        if id != 2 {
            let address = free_address();
            entry = format!("{entry}witness = true\naddress = '{address}'\n");
            cluster.set(machine, "listen", &address);
            self.values.insert("W", address);
        }
        if !topology.contains(&format!("name = \"{island}\"")) {
            entry = format!("{entry}[[islands]]\nname = \"{island}\"\n");
        }
        let others = topology.split("[[").filter(|table| !table.contains(&format!("id = {id}\n")));
        let tables: Vec<_> = others.chain([&*entry]).collect();
        fs::write(cluster.path("new.toml"), tables.join("[[")).unwrap();
    }
}

#[test]
fn every_procedure_has_a_test() {
    for section in MANUAL.split("\n#").filter(|it| it.contains("\n1. ") || it.contains("```sh")) {
        let heading = section.lines().next().unwrap().trim_start_matches(['#', ' ']);
        assert!(include_str!("sites.rs").contains(&format!("\"{heading}\"")), "{heading}");
    }
}

#[test]
fn setup_writes_valid_members() {
    let directory = tempfile::tempdir().unwrap();
    let check = "serve --check --bootstrap --config harbour/node5/holm.toml";
    for line in [&steps("Setting up")[0]["holm".len()..], check] {
        holm(line).current_dir(&directory).ok();
    }
}

#[test]
fn lost_site_is_rebuilt_and_extended() {
    let mut operator = Operator::new(sites().bootstrap());
    operator.cluster.wipe(2);
    operator.follow("Rebuilding a lost site", 1, &[1, 2, 3]);
    operator.follow("Adding a data member at a site", 1, &[1, 2, 3, 4]);
}

#[test]
fn lost_site_is_removed_and_added_again() {
    let mut operator = Operator::new(sites().bootstrap());
    operator.cluster.wipe(2);
    let is_south_lost = |status: &_| route(status, 2) == "not connected";
    operator.cluster.wait_for_status(1, is_south_lost);
    operator.follow("Removing a lost site", 1, &[1]);
    operator.follow("Adding a site again", 1, &[1, 2, 3]);
    operator.cluster.kill(operator.machine(2));
    operator.cluster.wait_for_status(1, is_south_lost);
    operator.follow("Removing a lost site", 1, &[1]);
    operator.follow("Removing the witness", 1, &[1]);
    operator.cluster.kill(3);
    operator.follow("Adding a site and a witness again", 1, &[1, 2, 3]);
    wait_for_witness(&operator.cluster, "standby");
}

#[test]
fn recovery_needs_north_to_be_gone() {
    let heading = "When both sites have failed in turn";
    let (mut operator, steps) = (Operator::new(sites().bootstrap()), steps(heading));
    let recover = steps.iter().position(|step| step.starts_with("holm recover")).unwrap();
    steps[..recover].iter().for_each(|step| operator.execute(step, 2));
    let cluster = &mut operator.cluster;
    cluster.put(1, "late", "one-site");
    wait_for_witness(cluster, "active");
    let warning = "warning: recent writes exist at one site only";
    poll(|| cluster.holm(1, "status").ok(), |text| text.contains(warning));
    cluster.holm(2, &steps[recover]["holm ".len()..]).arg("--wait=60s").fails(1, "is reachable");
    cluster.kill(1);
    operator.follow(heading, 2, &[1, 2, 3]);
    wait_for_witness(&operator.cluster, "standby");
}

#[test]
fn witness_changes_disk_address_and_key() {
    let mut operator = Operator::new(sites().bootstrap());
    operator.follow("Replacing the witness's disk", 1, &[1, 2, 3]);
    operator.follow("Moving the witness", 1, &[1, 2, 3]);
    operator.follow("Replacing the witness's machine and key", 1, &[1, 2, 3]);
    operator.cluster.kill(3);
    operator.cluster.kill(operator.machine(3));
    operator.follow("When the witness's key is lost", 2, &[1, 2, 3]);
}

#[test]
fn witness_and_learner_are_added() {
    let mut operator = Operator::new(TestCluster::new(2, "").bootstrap_with_stable_leader());
    let (cluster, sponsor) = (&operator.cluster, operator.values["A"].clone());
    let ticket = cluster.holm(1, "members invite --id 3").ok();
    let flags = format!("--member {sponsor} --secret-file node1/secrets --dir refused --witness");
    let join = format!("join --ticket {ticket} {flags} --address {}", operator.values["W"]);
    cluster.holm(1, &join).fails(1, "the ticket is for a member that holds data");
    operator.follow("Adding a witness with a ticket", 1, &[1, 2, 3]);
    operator.follow("Removing the witness", 1, &[1, 2]);
    assert_eq!(operator.cluster.wait_for_exit(3), Some(4));
    operator.follow("Adding a witness without a ticket", 1, &[1, 2, 3]);
    operator.values.insert("hub.example.com", sponsor);
    steps("Edge members as learners").iter().for_each(|step| operator.execute(step, 1));
    operator.cluster.wait_for_member(1, 4, |it| it.standing == MemberRole::Learner);
}

#[test]
fn witness_replaces_cloud_data_member() {
    let mut topology =
        Topology::from_sites(&[("north", &[]), ("south", &[]), ("cloud", &[&free_address()])]);
    topology.links.retain(|link| link.to != "cloud");
    let cluster = TestCluster::with_topology(topology, "").bootstrap_with_stable_leader();
    let mut operator = Operator::new(cluster);
    operator.follow("Turning a data member into a witness", 1, &[1, 2, 4]);
    operator.cluster.kill(3);
    operator.cluster.put(2, "key", "through the witness");
}
