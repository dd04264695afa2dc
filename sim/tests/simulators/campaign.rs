//! Tests for distributed campaigns: the manifests match this build, the Slurm script works, and
//! `merge` combines shards like a single sweep or reports missing seeds.

use crate::scratch;
use std::path::Path;
use std::process::{Command, Output};

const SIM: &str = env!("CARGO_BIN_EXE_holm-sim");

fn manifest(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("campaign").join(name);
    std::fs::read_to_string(path).expect("it is kept")
}

fn sim(arguments: &[String]) -> Output {
    Command::new(SIM).args(arguments).output().expect("the binary runs")
}

fn output_text(output: &Output) -> String {
    let (out, err) = (&output.stdout, &output.stderr);
    format!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(err))
}

/// The items of a YAML list, without their dashes.
fn list<'a>(yaml: &'a str, key: &str) -> Vec<&'a str> {
    let mut lines = yaml.lines().skip_while(|line| line.trim() != format!("{key}:"));
    let indent = |line: &str| line.len() - line.trim_start().len();
    let depth = indent(lines.next().expect("the key is there"));
    let under = lines.take_while(|line| indent(line) > depth);
    under.map(|line| line.trim().strip_prefix("- ").expect("an item")).collect()
}

#[test]
fn kubernetes_job_is_valid_and_runs() {
    let yaml = manifest("kubernetes.yaml");
    for line in yaml.lines().filter(|line| !line.trim_start().starts_with('#')) {
        let indent = line.len() - line.trim_start().len();
        assert!(indent % 2 == 0 && !line.contains('\t'), "{line}");
        let item = line.trim_start().trim_start_matches("- ");
        let (key, _) = item.split_once(':').unwrap_or((item, ""));
        let plain = |c: char| c.is_ascii_alphanumeric() || "-=.$(){}_/".contains(c);
        assert!(!key.is_empty() && key.chars().all(plain), "{line}");
    }
    for needed in ["apiVersion: batch/v1", "kind: Job", "completionMode: Indexed"] {
        assert!(yaml.lines().any(|line| line.trim() == needed), "{needed}");
    }
    // The placeholders to fill in.
    let known = ["HOLM_IMAGE", "HOLM_WORLD", "HOLM_SEEDS", "HOLM_SHARDS", "HOLM_PARALLEL"];
    for part in yaml.split("${").skip(1) {
        let (name, _) = part.split_once('}').expect("it ends");
        assert!(known.contains(&name), "{name}");
    }
    let fill = |argument: &&str| {
        let filled = argument.replace("${HOLM_SEEDS}", "0..6").replace("${HOLM_SHARDS}", "3");
        let filled = filled.replace("${HOLM_WORLD}", "core");
        filled.replace("$(JOB_COMPLETION_INDEX)", "1")
    };
    let arguments: Vec<String> = list(&yaml, "args").iter().map(fill).collect();
    let output = sim(&arguments);
    assert!(output.status.success(), "{}", output_text(&output));
    let seeds: Vec<u64> = String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"))
        .map(|line| line["seed"].as_u64().expect("a seed"))
        .collect();
    assert_eq!(seeds, [1, 4]);
}

#[test]
fn slurm_shards_merge_like_one_sweep() {
    let directory = scratch::directory();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("campaign/slurm.sh");
    let task = |id: u64| {
        let output = Command::new("sh")
            .arg(&script)
            .env("HOLM_SIM", SIM)
            .env("HOLM_OUT", &directory)
            .env("HOLM_SEEDS", "0..6")
            .env("SLURM_ARRAY_TASK_ID", id.to_string())
            .env("SLURM_ARRAY_TASK_COUNT", "3")
            .output()
            .expect("a shell");
        assert!(output.status.success(), "{}", output_text(&output));
        directory.join(format!("{id}.jsonl")).display().to_string()
    };
    let files = [task(0), task(1), task(2)];
    let merge = |files: &[&String]| {
        let fixed = ["merge", "--seeds", "0..6"].map(str::to_owned);
        sim(&fixed.into_iter().chain(files.iter().copied().cloned()).collect::<Vec<_>>())
    };
    let [a, b, c] = &files;
    let merged = merge(&[a, b, c]);
    assert!(merged.status.success(), "{}", output_text(&merged));
    let single_sweep = ["sweep", "--world=core", "--seeds", "0..6"].map(str::to_owned);
    assert_eq!(
        merged.stdout,
        sim(&single_sweep).stdout,
        "the output equals that of a single sweep"
    );
    let without = merge(&[a, c]);
    assert!(output_text(&without).contains("seed 1 and 1 others are missing; pass all shards"));
    let twice = merge(&[a, b, c, b]);
    assert!(
        output_text(&twice).contains("line 1: `seed` 1 appears twice; pass the output"),
        "{}",
        output_text(&twice)
    );
    assert!(!without.status.success() && !twice.status.success());
}

#[test]
fn slurm_script_reports_missing_binary() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("campaign/slurm.sh");
    let output = Command::new("sh").arg(script).env_remove("HOLM_SIM").output().expect("a shell");
    assert!(!output.status.success() && output_text(&output).contains("the holm-sim binary"));
    assert!(manifest("slurm.sh").starts_with("#!/bin/sh\n#SBATCH "));
}

#[test]
fn timed_campaign_runs_every_part_and_names_its_seeds() {
    let output = sim(&["campaign", "--time", "0s", "--seed", "5"].map(String::from));
    let text = output_text(&output);

    assert!(output.status.success(), "{text}");
    for expected in ["core: 1 runs", "seeds 5..6\n", "search: 1 runs", "\n0 failing\n"] {
        assert!(text.contains(expected), "{text}");
    }
}
