//! `holm courier` between real clusters, with bundles in real directories.

use crate::browser::Browser;
use crate::polling::{WAIT_TIMEOUT, wait_until};
use holm::server::client::ClientRequest;
use holm::server::cluster::Cluster;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_holm");

struct Site {
    cluster: Cluster,
    medium: PathBuf,
    key: String,
}

impl Site {
    async fn start(medium: &TempDir) -> Self {
        let cluster =
            Cluster::start(Path::new(PROGRAM), 1, "snapshot_entries = 10", WAIT_TIMEOUT).await;
        let medium = medium.path().to_owned();
        let site = Self { cluster: cluster.unwrap(), medium, key: String::new() };
        Self { key: site.holm("keygen --out courier.key"), ..site }
    }

    fn run(&self, line: &str) -> Output {
        let medium = self.medium.to_str().unwrap();
        let mut command = Command::new(PROGRAM);
        command.args(line.split_whitespace().map(|word| word.replace("STICK", medium)));
        command.env("HOLM_ENDPOINT", self.cluster.endpoint(1).to_string());
        command.current_dir(self.cluster.directory()).output().unwrap()
    }

    #[track_caller]
    fn holm(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    }

    #[track_caller]
    fn fails(&self, line: &str, expected: &str) {
        let output = self.run(line);
        let is_named = String::from_utf8_lossy(&output.stderr).contains(expected);
        assert!(output.status.code() == Some(1) && is_named, "{line}: {output:?}");
    }

    /// Runs a command that must succeed with a warning that contains `expected`.
    #[track_caller]
    fn warns(&self, line: &str, expected: &str) {
        let output = self.run(line);
        let is_named = String::from_utf8_lossy(&output.stderr).contains(expected);
        assert!(output.status.success() && is_named, "{line}: {output:?}");
    }

    /// Returns the sorted names of the files on the medium.
    fn files(&self) -> Vec<String> {
        let names = fs::read_dir(&self.medium).unwrap().map(|file| file.unwrap().file_name());
        let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    async fn restart_after(&mut self, work: impl FnOnce()) {
        self.cluster.kill(1).unwrap();
        work();
        self.cluster.restart(1).unwrap();
        self.cluster.leader(WAIT_TIMEOUT).await.unwrap();
    }

    /// Exports a bundle for the plant, and returns the path of its first file.
    fn export(&self, flags: &str) -> String {
        let output_text = self.holm(&format!("courier export plant STICK {flags}"));
        output_text.split_whitespace().find(|word| word.ends_with(".bundle")).unwrap().to_owned()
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
async fn start_sites(flags: &str) -> (Site, Site, TempDir) {
    let medium = tempfile::tempdir().unwrap();
    let (harbour, plant) = tokio::join!(Site::start(&medium), Site::start(&medium));
    harbour.holm(&format!("courier add plant --key {} --gives config/ {flags}", plant.key));
    plant.holm(&format!("courier add harbour --key {} {flags}", harbour.key));
    harbour.holm("kv put config/dns 10.0.0.2");
    (harbour, plant, medium)
}

#[tokio::test]
async fn import_delete_keeps_subdirectories() {
    let (harbour, plant, medium) = start_sites("").await;
    let archive = medium.path().join("done");
    fs::create_dir(&archive).unwrap();
    fs::rename(harbour.export(""), archive.join("OLD.BUN")).unwrap();
    assert!(plant.holm("courier import STICK --delete").contains("searches no subdirectories"));
    assert!(plant.holm("courier import STICK").starts_with("harbour: 1 key"));
}

#[tokio::test]
async fn rule_1_single_member_islands_exchange() {
    let (harbour, mut plant, _medium) = start_sites("--accepts orders/").await;
    harbour.export("");
    assert!(
        plant.holm("courier import STICK").starts_with("harbour: 1 key as of revision 1, exported")
    );
    for number in 1..=12 {
        let output_text = plant.holm("kv put orders/7 pump --expect 0 --of harbour");
        assert_eq!(output_text, format!("request {number} waits for a courier"));
    }
    plant.cluster.kill(1).unwrap();
    plant.cluster.restart(1).unwrap();
    plant.cluster.leader(WAIT_TIMEOUT).await.unwrap();
    assert_eq!(plant.holm("kv get config/dns --of harbour"), "10.0.0.2");
    assert!(plant.holm("courier list").ends_with("12 (numbers 1 to 12)"));
    plant.fails("courier answer harbour 1", "waits for a courier");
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
    assert!(plant.run("courier answer harbour 2").stdout.starts_with(b"409 "));
    plant.fails("courier answer harbour 2", "harbour refused request 2 (put orders/7)");
    assert!(plant.holm("courier requests harbour").contains("put orders/7  applied at revision 2"));
    assert_eq!(plant.holm("courier requests harbour --refused -o json").lines().count(), 11);
}

#[tokio::test]
async fn one_way_import_skips_invalid_bundle() {
    let (harbour, plant, medium) = start_sites("--one-way").await;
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

#[tokio::test]
async fn import_deletes_only_obsolete_parts() {
    let (harbour, plant, medium) = start_sites("--one-way").await;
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

#[tokio::test]
async fn export_deletes_only_covered_bundles() {
    let (harbour, _plant, _medium) = start_sites("--one-way").await;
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

#[tokio::test]
async fn replaced_key_gets_advice_on_both_sides() {
    let (harbour, plant, _medium) = start_sites("--accepts orders/").await;
    plant.holm("kv put orders/7 pump --of harbour");
    plant.holm("courier export harbour STICK");
    harbour.export("");
    let lost = plant.cluster.directory().join("lost.key");
    fs::rename(plant.cluster.directory().join("courier.key"), &lost).unwrap();
    harbour.fails(
        &format!("courier import STICK --key-file {}", lost.display()),
        "the remote cluster plant",
    );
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
async fn wait_for_log(site: &Site, marker: &str) -> String {
    let key = site.holm(&format!("keygen --out {marker}.key"));
    site.holm(&format!("courier add {marker} --key {key}"));
    let read = || fs::read_to_string(site.cluster.directory().join("node1.log")).unwrap();
    wait_until(&site.cluster, 1, |_| Some(read()).filter(|log| log.contains(&key))).await
}

#[tokio::test]
async fn member_logs_each_import_only_once() {
    let (harbour, mut plant, _medium) = start_sites("").await;
    harbour.export("");
    plant.holm("courier import STICK --delete");
    harbour.holm(&format!("courier add plant --replace --key {} --gives c", plant.key));
    harbour.export("");
    plant.fails("courier import STICK", "harbour now gives c instead of config/");
    plant.holm("courier import STICK --reset");
    wait_for_log(&plant, "first").await;
    plant.restart_after(|| ()).await;
    plant.holm("courier import STICK");
    let log = wait_for_log(&plant, "second").await;
    let counts =
        ["harbour: imported a bundle", "harbour: reset"].map(|text| log.matches(text).count());
    assert_eq!(counts, [2, 1], "{log}");
}

#[tokio::test]
async fn reset_rejects_ambiguous_or_old_origin() {
    let (harbour, plant, _medium) = start_sites("").await;
    let old = harbour.export("");
    plant.holm("keygen --out other.key");
    plant.fails("courier import STICK --key-file other.key", "for another recipient");
    plant.holm("courier import STICK");
    let [stale, _] = ["config/d", "other/"].map(|prefix| {
        harbour.holm(&format!("courier add plant --replace --key {} --gives {prefix}", plant.key));
        harbour.export("")
    });
    plant.fails("courier import STICK", "import --reset");
    plant.fails("courier import STICK --reset", "different new origins");
    fs::remove_file(stale).unwrap();
    assert!(plant.holm("courier import STICK --reset").starts_with("harbour: reset; "));
    plant.holm("courier import STICK --reset");
    plant.fails(&format!("courier import {old} --reset"), "old bundle");
    assert_eq!(plant.holm("kv list --of harbour"), "");
}

#[tokio::test]
async fn rollback_is_detected_and_reset() {
    let (mut harbour, plant, medium) = start_sites("").await;
    let (data, copy) = (harbour.cluster.directory().join("node1/data"), medium.path().join("copy"));
    harbour.restart_after(|| copy_dir(&data, &copy)).await;
    harbour.holm("kv put config/dns lost");
    let lost = harbour.export("");
    plant.holm("courier import STICK");
    plant.holm("courier export harbour STICK");
    harbour.restart_after(|| copy_dir(&copy, &data)).await;
    harbour.holm("kv put config/dns new");
    let import_output = harbour.run("courier import STICK");
    assert!(
        String::from_utf8_lossy(&import_output.stderr).contains("it was rolled back"),
        "{import_output:?}"
    );
    harbour.export("");
    plant.fails("courier import STICK", "fork: the history of `harbour` has forked");
    assert!(plant.holm("courier import STICK --reset").starts_with("harbour: reset; 1 key"));
    plant.fails(&format!("courier import {lost} --reset --force"), "old bundle");
    plant.fails("courier import STICK --reset --force", "a single file");
    assert_eq!(plant.holm("kv get config/dns --of harbour"), "new");
}

/// Returns a plant cluster with one imported key and one open request.
async fn plant_with_open_request() -> Site {
    let (harbour, plant, _medium) = start_sites("--accepts <b>").await;
    harbour.export("");
    plant.holm("courier import STICK");
    plant.holm("kv delete a --of harbour");
    plant
}

#[tokio::test]
async fn metrics_show_courier_status() {
    let plant = plant_with_open_request().await;
    let metrics =
        plant.cluster.send(1, &ClientRequest::get("/metrics"), WAIT_TIMEOUT).await.unwrap().body;
    let metrics = String::from_utf8_lossy(&metrics);
    assert!(metrics.contains("\nholm_courier_held_age_seconds{courier=\"harbour\"} "));
    assert!(metrics.contains("\nholm_courier_last_import_age_seconds{courier=\"harbour\"} "));
    assert!(metrics.contains("\nholm_courier_open_requests{courier=\"harbour\"} 1\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
async fn page_shows_courier_status() {
    let plant = plant_with_open_request().await;
    let mut browser = Browser::open(&plant.cluster.endpoint(1).to_string());
    let row = "/harbour.nothing.<b>.1 key, revision 1.(just now|.* ago).nothing confirmed.1/";
    browser.wait_until(&format!("{row}.test(document.body.innerText)"));
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[test]
fn air_gap_demo_passes_its_checks() {
    let output = Command::new(PROGRAM).args(["demo", "--air-gap"]).output().unwrap();
    let checked = String::from_utf8_lossy(&output.stdout).matches("\nok: ").count();
    assert!(output.status.success() && checked == 3, "{output:?}");
}
