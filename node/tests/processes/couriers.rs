//! `holm courier` between real clusters, with bundles in real directories.

use crate::browser::Browser;
use crate::support::{Run, TestCluster, admit, assert_contains, holm};
use holm::config::Start;
use std::fs;
use std::path::Path;
use tempfile::TempDir;

struct Site {
    cluster: TestCluster,
    key: String,
}

impl Site {
    /// Starts a cluster whose directory has a link named `STICK` to the medium.
    fn start(medium: &TempDir) -> Self {
        let mut cluster = TestCluster::new(1, "snapshot_entries = 10");
        cluster.launch_all(Start::Bootstrap);
        std::os::unix::fs::symlink(medium, cluster.path("STICK")).unwrap();
        Self { key: cluster.holm(1, "keygen --out courier.key").ok(), cluster }
    }

    #[track_caller]
    fn holm(&self, line: &str) -> String {
        self.cluster.holm(1, line).ok()
    }

    /// Runs a command that must fail with `expected`, and returns its standard output.
    #[track_caller]
    fn fails(&self, line: &str, expected: &str) -> String {
        self.cluster.holm(1, line).fails(1, expected).stdout
    }

    /// Runs an import that must accept one bundle, and reject another with `expected`.
    #[track_caller]
    fn fails_in_part(&self, line: &str, expected: &str) {
        self.cluster.holm(1, line).fails(6, expected);
    }

    /// Runs a command that must succeed with a warning that contains `expected`.
    #[track_caller]
    fn warns(&self, line: &str, expected: &str) {
        let outcome = self.cluster.holm(1, line).run();
        assert!(outcome.code == 0 && outcome.stderr.contains(expected), "{line}: {outcome:?}");
    }

    /// Returns the sorted names of the files on the medium.
    fn files(&self) -> Vec<String> {
        let names =
            fs::read_dir(self.cluster.path("STICK")).unwrap().map(|file| file.unwrap().file_name());
        let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn restart_after(&mut self, work: impl FnOnce()) {
        self.cluster.kill(1);
        work();
        self.cluster.restart(1);
        self.cluster.leader();
    }

    /// Exports a bundle for the plant, and returns the path of its first file.
    fn export(&self, flags: &str) -> String {
        let output_text = self.holm(&format!("courier export plant STICK {flags}"));
        let file = output_text.split_whitespace().find(|word| word.ends_with(".bundle"));
        self.cluster.path(file.unwrap()).display().to_string()
    }
}

/// Replaces the flat directory `to` with a copy of `from`.
fn copy_dir(from: &Path, to: &Path) {
    _ = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// Starts a harbour cluster that exports `config/` and a plant cluster. Also returns the directory
/// that holds their bundles.
fn start_sites(flags: &str) -> (Site, Site, TempDir) {
    let medium = tempfile::tempdir().unwrap();
    let (mut harbour, mut plant) = (Site::start(&medium), Site::start(&medium));
    harbour.cluster.leader();
    plant.cluster.leader();
    harbour.holm(&format!("courier add plant --key {} --gives config/ {flags}", plant.key));
    plant.holm(&format!("courier add harbour --key {} {flags}", harbour.key));
    harbour.holm("kv put config/dns 10.0.0.2");
    (harbour, plant, medium)
}

#[test]
fn import_delete_keeps_subdirectories() {
    let (harbour, plant, medium) = start_sites("");
    let archive = medium.path().join("done");
    fs::create_dir(&archive).unwrap();
    fs::rename(harbour.export(""), archive.join("OLD.BUN")).unwrap();
    assert!(plant.holm("courier import STICK --delete").contains("searches no subdirectories"));
    assert!(plant.holm("courier import STICK").starts_with("harbour: 1 key"));
}

#[test]
fn rule_1_single_member_islands_exchange() {
    let (harbour, mut plant, _medium) = start_sites("--accepts orders/");
    harbour.export("");
    assert!(
        plant.holm("courier import STICK").starts_with("harbour: 1 key as of revision 1, exported")
    );
    for number in 1..=12 {
        let output_text = plant.holm("kv put orders/7 pump --expect 0 --of harbour");
        assert_eq!(output_text, format!("request {number} waits for a courier"));
    }
    plant.restart_after(|| ());
    assert_eq!(plant.holm("kv get config/dns --of harbour"), "10.0.0.2");
    assert!(plant.holm("courier list").ends_with("12 (numbers 1 to 12)"));
    plant.cluster.holm(1, "courier answer harbour 1").fails(6, "waits for a courier");
    plant.fails("courier remove harbour", "--force");
    plant.holm("courier export harbour STICK");
    assert!(harbour.holm("inspect bundle STICK --list").contains("12: put orders/7"));
    let output_text = harbour.holm("courier import STICK");
    assert_eq!(output_text, "plant: no keys; 1 request took effect; 11 requests refused");
    harbour.export("");
    let output_text = plant.holm("courier import STICK");
    let lines: Vec<_> = output_text.lines().collect();
    assert_eq!(lines[0], "harbour: nothing new in config/; 12 answers");
    assert!(lines[1].starts_with("harbour refused request 2 (put orders/7): 409 "), "{lines:?}");
    assert!(lines[11].starts_with("harbour refused 1 more request; see "), "{lines:?}");
    assert_eq!(plant.holm("courier import STICK"), "harbour: nothing new in config/");
    assert!(plant.holm("courier answer harbour 1").starts_with("200 "));
    let refusal = "harbour refused request 2 (put orders/7)";
    let answer = plant.cluster.holm(1, "courier answer harbour 2").fails(5, refusal);
    assert!(answer.stdout.starts_with("409 "));
    assert!(plant.holm("courier requests harbour").contains("put orders/7  applied at revision 2"));
    assert_eq!(plant.holm("courier requests harbour --refused -o json").lines().count(), 11);
}

#[test]
fn one_way_import_skips_invalid_bundle() {
    let (harbour, plant, medium) = start_sites("--one-way");
    plant.fails("kv put a b --of harbour", "one way");
    let part = harbour.export("--whole --part-bytes 256");
    let late = fs::read(&part).unwrap();
    fs::remove_file(part).unwrap();
    let [cut, _] = ["a", "b"].map(|key| {
        harbour.holm(&format!("kv put config/{key} v"));
        harbour.export("")
    });
    fs::write(&cut, &fs::read(&cut).unwrap()[..200]).unwrap();
    for expected in ["missing part 1 of", "export --whole", "truncated"] {
        plant.fails("courier import STICK --delete", expected);
    }
    assert_eq!(plant.holm("kv list --of harbour"), "");
    plant.warns("kv list --of harbour", "no bundle from harbour has been imported yet");
    fs::write(medium.path().join("LATE.BUN"), late).unwrap();
    assert!(plant.holm("courier import STICK --delete").contains("deleted 1 obsolete file"));
    assert_eq!(plant.holm("kv list --of harbour").lines().count(), 3);
    plant.warns("kv list orders/ --of harbour", "it gives config/");
    assert_eq!(plant.files(), [""; 0]);
    assert!(plant.holm("courier import STICK").starts_with("no bundle for this cluster"));
}

#[test]
fn import_deletes_only_obsolete_parts() {
    let (harbour, plant, medium) = start_sites("--one-way");
    let export_incomplete = || fs::remove_file(harbour.export("--whole --part-bytes 256")).unwrap();
    fs::write(medium.path().join("firmware.bundle"), "# v2 git bundle\n").unwrap();
    harbour.holm("kv put config/a v");
    export_incomplete();
    let obsolete = plant.files();
    harbour.holm("kv put config/b v");
    let complete = harbour.export("--whole");
    plant.warns("courier import STICK", "obsolete; --delete removes it");
    fs::remove_file(complete).unwrap();
    harbour.holm("kv put config/c v");
    export_incomplete();
    let mut kept = plant.files();
    kept.retain(|name| name == "firmware.bundle" || !obsolete.contains(name));
    plant.fails("courier import STICK --delete", "missing part 1 of");
    assert!(kept.len() > 1 && plant.files() == kept, "{kept:?}");
}

#[test]
fn export_deletes_only_covered_bundles() {
    let (harbour, _plant, _medium) = start_sites("--one-way");
    let full = harbour.export("--whole");
    harbour.holm("kv put config/a v --ttl 1h");
    harbour.warns("courier export plant STICK", "plant will lack `config/a`");
    harbour.warns("courier export plant STICK", "holds 1 obsolete bundle");
    let latest = harbour.export("--delete");
    let names = [full, latest].map(|path| path.rsplit('/').next().unwrap().to_owned());
    assert_eq!(harbour.files(), names);
    harbour.export("--whole --delete");
    assert_eq!(harbour.files().len(), 1);
}

#[test]
fn replaced_key_gets_advice_on_both_sides() {
    let (harbour, plant, _medium) = start_sites("--accepts orders/");
    plant.holm("kv put orders/7 pump --of harbour");
    plant.holm("courier export harbour STICK");
    harbour.export("");
    fs::rename(plant.cluster.path("courier.key"), harbour.cluster.path("lost.key")).unwrap();
    harbour.fails("courier import STICK --key-file lost.key", "the remote cluster plant");
    let key = plant.holm("keygen --out courier.key");
    assert_eq!(plant.holm("courier key"), key);
    plant.fails("courier import STICK", "have harbour run `holm courier rekey`");
    harbour.fails(&format!("courier rekey plant --key {}", harbour.key), "this cluster itself");
    harbour.holm(&format!("courier rekey plant --key {key}"));
    harbour.fails("courier import STICK --delete", "a replaced key of `plant`, and may be forged");
    plant.warns("courier export harbour STICK", "but earlier bundles used");
    let output_text = harbour.holm("courier import STICK --delete");
    assert!(
        output_text.contains("1 request took effect\ndeleted 1 obsolete file"),
        "{output_text}"
    );
    let undo =
        format!("`holm courier add plant --replace --key {key} --gives config/ --accepts orders/`");
    harbour.warns(&format!("courier add plant --replace --key {key}"), &undo);
}

/// Adds the courier `marker`, and returns the member's log once the log mentions that courier.
fn wait_for_log(site: &Site, marker: &str) -> String {
    let key = site.holm(&format!("keygen --out {marker}.key"));
    site.holm(&format!("courier add {marker} --key {key}"));
    site.cluster.wait_for_log(1, &key)
}

#[test]
fn member_logs_each_import_only_once() {
    let (harbour, mut plant, _medium) = start_sites("");
    harbour.export("");
    plant.holm("courier import STICK --delete");
    harbour.holm(&format!("courier add plant --replace --key {} --gives c", plant.key));
    harbour.export("");
    plant.fails("courier import STICK", "harbour now gives c instead of config/");
    plant.holm("courier import STICK --reset");
    wait_for_log(&plant, "first");
    plant.restart_after(|| ());
    plant.holm("courier import STICK");
    let log = wait_for_log(&plant, "second");
    let counts =
        ["harbour: imported a bundle", "harbour: reset"].map(|text| log.matches(text).count());
    assert_eq!(counts, [2, 1], "{log}");
}

#[test]
fn reset_rejects_ambiguous_or_old_origin() {
    let (harbour, plant, _medium) = start_sites("");
    let old = harbour.export("");
    plant.holm("keygen --out other.key");
    plant.fails("courier import STICK --key-file other.key", "for another recipient");
    plant.holm("courier import STICK");
    let [stale, _] = ["config/d", "other/"].map(|prefix| {
        harbour.holm(&format!("courier add plant --replace --key {} --gives {prefix}", plant.key));
        harbour.export("")
    });
    plant.fails_in_part("courier import STICK", "import --reset");
    plant.fails_in_part("courier import STICK --reset", "different new origins");
    fs::remove_file(stale).unwrap();
    assert!(plant.holm("courier import STICK --reset").starts_with("harbour: reset; "));
    plant.holm("courier import STICK --reset");
    plant.cluster.holm(1, "courier import --reset").arg(old).fails(1, "old bundle");
    assert_eq!(plant.holm("kv list --of harbour"), "");
}

#[test]
fn rollback_is_detected_and_reset() {
    let (mut harbour, plant, medium) = start_sites("");
    let (data, copy) = (harbour.cluster.path("node1/data"), medium.path().join("copy"));
    harbour.restart_after(|| copy_dir(&data, &copy));
    harbour.holm("kv put config/dns lost");
    let lost = harbour.export("");
    plant.holm("courier import STICK");
    plant.holm("courier export harbour STICK");
    harbour.restart_after(|| copy_dir(&copy, &data));
    harbour.holm("kv put config/dns new");
    let import = harbour.cluster.holm(1, "courier import STICK").run();
    assert_contains(&import.stderr, "it was rolled back");
    harbour.export("");
    plant.fails_in_part("courier import STICK", "fork: the history of `harbour` has forked");
    assert!(plant.holm("courier import STICK --reset").starts_with("harbour: reset; 1 key"));
    plant.cluster.holm(1, "courier import --reset --force").arg(lost).fails(1, "old bundle");
    plant.fails("courier import STICK --reset --force", "a single file");
    assert_eq!(plant.holm("kv get config/dns --of harbour"), "new");
}

/// Returns a plant cluster with one imported key and one open request.
fn plant_with_open_request() -> Site {
    let (harbour, plant, _medium) = start_sites("--accepts <b>");
    harbour.export("");
    plant.holm("courier import STICK");
    plant.holm("kv delete a --of harbour");
    plant
}

#[test]
fn metrics_show_courier_status() {
    let plant = plant_with_open_request();
    let metrics = plant.cluster.metrics(1);
    assert!(metrics.contains("\nholm_courier_held_age_seconds{courier=\"harbour\"} "));
    assert!(metrics.contains("\nholm_courier_last_import_age_seconds{courier=\"harbour\"} "));
    assert!(metrics.contains("\nholm_courier_open_requests{courier=\"harbour\"} 1\n"));
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_shows_courier_status() {
    let plant = plant_with_open_request();
    let mut browser = Browser::open(&plant.cluster.endpoint(1).to_string());
    let row = "/harbour.nothing.<b>.1 key, revision 1.(just now|.* ago).nothing confirmed.1/";
    browser.wait_until(&format!("{row}.test(document.body.innerText)"));
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[test]
fn air_gap_demo_passes_its_checks() {
    admit();
    let output = holm("demo --air-gap").ok();
    assert_eq!(output.matches("\nok: ").count(), 3, "{output}");
}
