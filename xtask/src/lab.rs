//! The lab runs the members of a topology file as real `holm` processes, each in its own network
//! namespace. Members are grouped into islands (separate networks), and a firewall permits only the
//! connections between islands that the file allows. The lab partitions the islands, and checks
//! that the members find other routes and keep committing. The lab needs root and iproute2, and
//! reports a missing prerequisite. All processes and namespaces are removed, even after a failure.

mod checks;
mod guard;
mod map;
mod members;
mod network;
mod partitions;
#[cfg(target_os = "linux")]
mod wide_area;

use crate::wal::not_run;
use crate::{cargo, output, root, run};
use checks::Checks;
use clap::Args;
use guard::Guard;
use map::Map;
use members::Members;
use network::{Firewall, Network, Quality};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The default topology.
const DEFAULT_TOPOLOGY: &str = "xtask/src/lab/lab.toml";
/// The flags that don't apply to experiments, which have their own topologies and links.
const TOPOLOGY_FLAGS: [&str; 5] = ["topology", "hold", "partitions", "delay_ms", "loss_percent"];

const AFTER_HELP: &str = "\
Each member of the topology needs its own IPv4 address, which need not exist on this machine.

If root or iproute2 is missing, the lab prints NOT RUN and exits with code 3. It changes only its
own namespaces (holm-lab-…) and target/lab, and cleans up even if it is killed.";

#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct LabArgs {
    /// The topology, without keys; addresses are IPv4. By default five members on three islands
    #[arg(long, value_name = "FILE")]
    topology: Option<PathBuf>,
    /// Set up the lab, print how to inspect it, and wait for Ctrl-C; check nothing
    #[arg(long)]
    hold: bool,
    /// Run the four partial partitions instead, with members that relay and members that don't
    #[arg(long, conflicts_with_all = ["topology", "hold"])]
    partitions: bool,
    /// Measure long, thin and lossy links against their targets instead (about 15 minutes)
    #[arg(long, group = "experiments", conflicts_with_all = TOPOLOGY_FLAGS)]
    wide_area: bool,
    /// Cut two sites and their witness in every way instead, under load (about 10 minutes)
    #[arg(long, group = "experiments", conflicts_with_all = TOPOLOGY_FLAGS)]
    witness: bool,
    /// Run only these experiments, such as `lossy,thin`
    #[arg(long, value_name = "NAME", value_delimiter = ',', requires = "experiments")]
    only: Vec<String>,
    /// Another `holm` binary with the same build profile, to compare with on links without delay
    #[arg(long, value_name = "FILE", requires = "experiments")]
    baseline: Option<PathBuf>,
    /// Marks the child process of an experiment, and gives the prefix of its namespaces
    #[arg(long, hide = true, requires = "experiments")]
    child_prefix: Option<String>,
    /// Run this `holm` binary instead of building one
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// The latency of everything that leaves an island, in milliseconds (needs netem)
    #[arg(long, value_name = "MS", default_value_t = 0)]
    delay_ms: u32,
    /// The percentage of packets lost when they leave an island (needs netem)
    #[arg(long, value_name = "PERCENT", default_value_t = 0,
        value_parser = clap::value_parser!(u8).range(0..=100))]
    loss_percent: u8,
}

/// Runs `cargo xtask lab`: starts a real cluster in network namespaces, cuts links, and checks that
/// the cluster recovers. Reports NOT RUN without root, iproute2 or the required kernel features.
pub(crate) fn lab(args: &LabArgs) -> Result<ExitCode, String> {
    if output("id", &["-u"])? != "0" {
        return Ok(not_run("lab", "only root can create network namespaces"));
    }
    if let Err(reason) = output("ip", &["-V"]).and_then(|_| output("tc", &["-V"])) {
        return Ok(not_run("lab", &format!("iproute2 is not installed ({reason})")));
    }

    let program = args.binary.clone().map_or_else(build_binary, Ok)?;
    #[cfg(target_os = "linux")]
    if let Some(prefix) = &args.child_prefix {
        return wide_area::run_child(args, &program, prefix);
    }

    let quality = Quality { delay_ms: args.delay_ms, loss_percent: args.loss_percent };
    let namespace_prefix = format!("holm-lab-{}-", std::process::id());
    if let Some(reason) = missing_kernel_feature(&namespace_prefix, quality)? {
        return Ok(not_run("lab", &reason));
    }

    #[cfg(target_os = "linux")]
    if args.wide_area || args.witness {
        return wide_area::run(args, &program, &namespace_prefix);
    }
    if args.partitions {
        run_partitions(&program, &namespace_prefix, quality)?;
    } else {
        let topology = args.topology.clone().unwrap_or_else(|| root().join(DEFAULT_TOPOLOGY));
        let mut lab = Lab::start(&program, &topology, &namespace_prefix, quality)?;
        lab.describe(&namespace_prefix, quality);
        if args.hold {
            return hold(&lab.map, &lab.network, &program);
        }
        let result = Checks::new(&lab.map, &mut lab.network, &lab.members).run();
        result.map_err(|error| format!("{error}\n{}", lab.members.logs()))?;
    }

    let remaining = output("ip", &["netns", "list"])?;
    if remaining.lines().any(|namespace| namespace.starts_with(&namespace_prefix)) {
        return Err(format!("namespaces {namespace_prefix}… were not removed: {remaining}"));
    }
    println!("ok   removed all namespaces");
    Ok(ExitCode::SUCCESS)
}

/// Runs the scenarios with partial partitions, each in a lab of its own.
fn run_partitions(program: &Path, namespace_prefix: &str, quality: Quality) -> Result<(), String> {
    partitions::run(|name, topology| {
        let namespace_prefix = format!("{namespace_prefix}{name}-");
        let file = directory(&namespace_prefix)?.with_extension("toml");
        let failed = |error| format!("{}: {error}", file.display());

        std::fs::write(&file, topology).map_err(failed)?;
        let lab = Lab::start(program, &file, &namespace_prefix, quality);
        std::fs::remove_file(&file).map_err(failed)?;
        lab
    })
}

/// The path of the `holm` binary, which is built first.
fn build_binary() -> Result<PathBuf, String> {
    let xtask = std::env::current_exe().map_err(|error| format!("xtask: {error}"))?;
    let mut command = cargo(&["build", "-p", "holm", "--bin", "holm"]);
    if xtask.parent().is_some_and(|directory| directory.ends_with("release")) {
        command.arg("--release");
    }

    run(command)?;
    Ok(xtask.with_file_name("holm"))
}

/// The directory for the members' files. Only its parent is created here.
fn directory(namespace_prefix: &str) -> Result<PathBuf, String> {
    let labs = root().join("target/lab");
    std::fs::create_dir_all(&labs).map_err(|error| format!("{}: {error}", labs.display()))?;
    Ok(labs.join(namespace_prefix.trim_end_matches('-')))
}

/// Describes the kernel feature that the lab needs and that is missing, if any. Probes by creating
/// a temporary network namespace, which `_guard` removes on return. netem is needed only if
/// `quality` asks for delay or packet loss.
fn missing_kernel_feature(
    namespace_prefix: &str,
    quality: Quality,
) -> Result<Option<String>, String> {
    let namespace_prefix = format!("{namespace_prefix}probe-");
    let _guard = Guard::start(&namespace_prefix, &directory(&namespace_prefix)?)?;
    let network = Network::new(&namespace_prefix);

    if let Err(reason) = network.create_backbone() {
        return Ok(Some(format!("no network namespace can be created here ({reason})")));
    }

    if quality != Quality::default() && !network.has_netem() {
        return Ok(Some("this kernel has no netem, which delays and drops packets".into()));
    }
    Ok(None)
}

/// Running members and their networks. The guard is dropped last, and cleans up.
struct Lab {
    members: Members,
    network: Network,
    map: Map,
    _guard: Guard,
}

impl Lab {
    /// Starts the members of a topology file, in namespaces whose names begin with
    /// `namespace_prefix`.
    fn start(
        program: &Path,
        topology: &Path,
        namespace_prefix: &str,
        quality: Quality,
    ) -> Result<Self, String> {
        let directory = directory(namespace_prefix)?;
        let mut guard = Guard::start(namespace_prefix, &directory)?;

        let network = Network::new(namespace_prefix);
        let map = init(program, topology, &directory)?;
        network.create_backbone()?;
        network.build(&map, quality)?;

        let mut members = Members::new(program, &directory, &map, &network);
        for member in &map.members {
            // The clients' default endpoint. Each namespace has a loopback of its own.
            let flags = ["--bootstrap", "--http", "127.0.0.1:7680"];
            guard.register(members.serve(member.id, &flags)?)?;
        }
        Ok(Self { members, network, map, _guard: guard })
    }

    /// Prints the lab's size, firewall and link quality.
    fn describe(&self, namespace_prefix: &str, quality: Quality) {
        let members = self.map.members.len();
        let islands = self.map.islands.len();
        println!(
            "lab  {members} members on {islands} islands, in the namespaces {namespace_prefix}…"
        );

        let firewall = match self.network.firewall() {
            Firewall::Nft => "nftables",
            Firewall::Routing => "routing rules, because nft is not installed",
        };
        println!("     forbidden connections are blocked by {firewall}");

        if quality == Quality::default() {
            println!("     links between islands have no delay and no loss");
        } else {
            let Quality { delay_ms, loss_percent } = quality;
            println!(
                "     packets that leave an island take {delay_ms} ms, {loss_percent}% are lost"
            );
        }
    }
}

/// Runs `holm init` to create keys and a configuration for each member in `directory`, and returns
/// the parsed topology.
fn init(program: &Path, topology: &Path, directory: &Path) -> Result<Map, String> {
    let mut command = Command::new(program);
    command.args(["init", "--cluster", "lab", "--topology"]).arg(topology);
    command.arg("--dir").arg(directory);

    // Only root can enter the lab's namespaces.
    command.env("HOLM_AUTH", "off");
    members::stdout_of(command)?;

    Map::read(&directory.join("topology.toml"))
}

/// Prints how to inspect the lab, and waits for a signal.
fn hold(map: &Map, network: &Network, program: &Path) -> Result<ExitCode, String> {
    println!("     Ctrl-C removes it. Meanwhile, for example:");
    for member in &map.members {
        let namespace = network.member(member.id);
        println!(
            "     ip netns exec {namespace} {} status   # on {}",
            program.display(),
            member.island
        );
    }
    println!("     {}", network.how_to_cut(map));

    loop {
        std::thread::park();
    }
}
