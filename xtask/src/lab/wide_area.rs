//! Measures real members on long, thin, lossy and cut links, and compares the results with their
//! targets. Each experiment runs in a child process with its own network and PID namespaces. The
//! child's network namespace is the lab's backbone, so the child can reach every member without
//! delay, and forwards the packets between the islands itself.

mod cluster;
mod experiments;
mod forwarder;
mod http;
mod witness;

use super::guard::Guard;
use super::{LabArgs, directory};
use crate::output;
use crate::wal::not_run;
use experiments::{EXPERIMENTS, Experiment, Figure, Setup};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

/// The last cell of a figure that misses its target.
const MISSED: &str = "MISSED";

/// Runs the experiments that `args` selects, and prints a table. Fails if a target is missed.
pub(super) fn run(args: &LabArgs, program: &Path, prefix: &str) -> Result<ExitCode, String> {
    if !Path::new("/dev/net/tun").exists() {
        return Ok(not_run("lab", "this kernel has no TUN device, which the forwarder needs"));
    }
    let selected = select(args)?;

    println!("| link | figure | result | target | |\n|---|---|---|---|---|");
    let mut has_missed = false;
    let mut print = |rows: Result<String, String>| {
        let rows = rows.unwrap_or_else(|error| format!("| | {error} | | | {MISSED} |\n"));
        has_missed |= rows.contains(MISSED);
        print!("{rows}");
    };

    let measure = |experiment: &Experiment| spawn(experiment, args, program, prefix);
    let (heavy, light): (Vec<_>, Vec<_>) =
        selected.into_iter().partition(|experiment| experiment.needs_cpu);

    // The light experiments mostly wait, so they can run concurrently.
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            light.into_iter().map(|experiment| scope.spawn(|| measure(experiment))).collect();
        for thread in threads {
            print(thread.join().expect("no panic"));
        }
    });
    for experiment in heavy {
        print(measure(experiment));
    }

    if has_missed { Err("a target was missed".into()) } else { Ok(ExitCode::SUCCESS) }
}

/// Returns the experiments that `args` selects, without those of etcd if it is not installed.
/// Fails if a name is unknown.
fn select(args: &LabArgs) -> Result<Vec<&'static Experiment>, String> {
    for name in &args.only {
        find(name)?;
    }

    let is_selected = |experiment: &&Experiment| match &args.only[..] {
        [] => experiment.name.starts_with("witness") == args.witness,
        names => names.iter().any(|name| name == experiment.name),
    };
    let mut selected: Vec<_> = EXPERIMENTS.iter().filter(is_selected).collect();

    let needs_etcd = |experiment: &&Experiment| experiment.name.starts_with("etcd");
    if selected.iter().any(needs_etcd) {
        if let Ok(version) = output("etcd", &["--version"]) {
            println!("{}", version.lines().next().unwrap_or_default());
        } else {
            println!("etcd is not installed, and is not measured");
            selected.retain(|experiment| !needs_etcd(experiment));
        }
    }
    Ok(selected)
}

/// Runs one experiment in a child process, and returns its rows of the table.
fn spawn(
    experiment: &Experiment,
    args: &LabArgs,
    program: &Path,
    prefix: &str,
) -> Result<String, String> {
    let name = experiment.name;
    let prefix = format!("{prefix}{name}-");
    let mut guard = Guard::start(&prefix, &directory(&prefix)?)?;

    let xtask = std::env::current_exe().map_err(|error| format!("xtask: {error}"))?;
    let mut command = Command::new("unshare");
    command.args(["--net", "--pid", "--mount-proc", "--kill-child"]).arg(xtask);
    command.args(["lab", "--wide-area", "--only", name, "--child-prefix", &prefix]);
    command.arg("--binary").arg(program).stdout(Stdio::piped());
    if let Some(baseline) = &args.baseline {
        command.arg("--baseline").arg(baseline);
    }

    let child = command.spawn().map_err(|error| format!("unshare: {error}"))?;
    guard.register(child.id())?;

    let result = child.wait_with_output().map_err(|error| format!("unshare: {error}"))?;
    if !result.status.success() {
        return Err(format!("the experiment {name} failed"));
    }
    Ok(String::from_utf8_lossy(&result.stdout).into_owned())
}

/// The child process: runs the selected experiment, and prints its rows.
pub(super) fn run_child(args: &LabArgs, program: &Path, prefix: &str) -> Result<ExitCode, String> {
    // The experiment reconfigures its network namespace, which must not be the machine's.
    if std::process::id() != 1 {
        return Err("an experiment must run in namespaces of its own".into());
    }

    // Hide the names of this process's namespaces from the machine, where they would be invalid.
    output("sh", &["-c", "mkdir -p /run/netns && mount -t tmpfs lab /run/netns"])?;

    let experiment = find(args.only.first().map_or("", String::as_str))?;
    let baseline = args.baseline.as_deref();
    let directory = directory(prefix)?;
    let figures = (experiment.run)(&Setup { program, baseline, prefix, directory: &directory });
    let figures = figures.map_err(|error| format!("{}: {error}", experiment.name))?;

    for Figure { name, result, target } in figures {
        let (target, verdict) = match target {
            Some((target, is_met)) => (target, if is_met { "ok" } else { MISSED }),
            None => ("", ""),
        };
        println!("| {} | {name} | {result} | {target} | {verdict} |", experiment.link);
    }
    Ok(ExitCode::SUCCESS)
}

fn find(name: &str) -> Result<&'static Experiment, String> {
    EXPERIMENTS.iter().find(|experiment| experiment.name == name).ok_or_else(|| {
        let names: Vec<_> = EXPERIMENTS.iter().map(|experiment| experiment.name).collect();
        format!("no experiment {name}; there are {}", names.join(", "))
    })
}
