//! `holm courier` between real clusters, with bundles in real folders.

use crate::browser::Browser;
use crate::looking::STUCK;
use holm::server::client::Ask;
use holm::server::cluster::Cluster;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_holm");

struct Side {
    cluster: Cluster,
    stick: PathBuf,
    key: String,
}

impl Side {
    async fn start(stick: &TempDir) -> Self {
        let cluster = Cluster::start(Path::new(PROGRAM), 1, "snapshot_entries = 10", STUCK).await;
        let stick = stick.path().to_owned();
        let side = Self { cluster: cluster.unwrap(), stick, key: String::new() };
        Self { key: side.holm("keygen --out courier.key"), ..side }
    }

    fn run(&self, line: &str) -> Output {
        let stick = self.stick.to_str().unwrap();
        let mut command = Command::new(PROGRAM);
        command.args(line.split_whitespace().map(|word| word.replace("STICK", stick)));
        command.env("HOLM_ENDPOINT", self.cluster.endpoint(1).to_string());
        command.current_dir(self.cluster.folder()).output().unwrap()
    }

    #[track_caller]
    fn holm(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    }

    #[track_caller]
    fn fails(&self, line: &str, why: &str) {
        let output = self.run(line);
        let is_named = String::from_utf8_lossy(&output.stderr).contains(why);
        assert!(output.status.code() == Some(1) && is_named, "{line}: {output:?}");
    }

    async fn restart_after(&mut self, work: impl FnOnce()) {
        self.cluster.kill(1).unwrap();
        work();
        self.cluster.restart(1).unwrap();
        self.cluster.leader(STUCK).await.unwrap();
    }

    /// Packs for the plant, and returns the first file.
    fn pack(&self, flags: &str) -> String {
        let said = self.holm(&format!("courier pack plant STICK {flags}"));
        said.split(' ').find(|word| word.ends_with(".bundle")).unwrap().to_owned()
    }
}

/// Replaces a folder without subfolders by a copy of another.
fn copy_folder(from: &Path, to: &Path) {
    _ = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// A harbour that gives `config/`, a plant, and their stick.
async fn sides(flags: &str) -> (Side, Side, TempDir) {
    let stick = tempfile::tempdir().unwrap();
    let (harbour, plant) = tokio::join!(Side::start(&stick), Side::start(&stick));
    harbour.holm(&format!("courier add plant --key {} --gives config/ {flags}", plant.key));
    plant.holm(&format!("courier add harbour --key {} {flags}", harbour.key));
    harbour.holm("kv put config/dns 10.0.0.2");
    (harbour, plant, stick)
}

#[tokio::test]
async fn rule_1_an_island_is_a_cluster_of_its_own_and_one_member_is_enough() {
    let (harbour, mut plant, _stick) = sides("--accepts orders/").await;
    harbour.pack("");
    assert!(
        plant.holm("courier take STICK").starts_with("harbour: 1 key as of revision 1, packed")
    );
    for number in 1..=12 {
        let said = plant.holm("kv put orders/7 pump --expect 0 --of harbour");
        assert_eq!(said, format!("request {number} waits for a courier"));
    }
    plant.cluster.kill(1).unwrap();
    plant.cluster.restart(1).unwrap();
    plant.cluster.leader(STUCK).await.unwrap();
    assert_eq!(plant.holm("kv get config/dns --of harbour"), "10.0.0.2");
    assert!(plant.holm("courier list").ends_with("12 (numbers 1 to 12)"));
    plant.fails("courier answer harbour 1", "waits for a courier");
    plant.fails("courier remove harbour", "--force");
    plant.holm("courier pack harbour STICK");
    assert!(harbour.holm("inspect bundle STICK --list").contains("12: put orders/7"));
    let said = harbour.holm("courier take STICK");
    assert_eq!(said, "plant: no keys; 1 request took effect; 11 requests refused");
    harbour.pack("");
    assert_eq!(plant.holm("courier take STICK"), "harbour: nothing new in config/; 12 answers");
    assert_eq!(plant.holm("courier take STICK"), "harbour: nothing new in config/");
    assert!(plant.holm("courier answer harbour 1").starts_with("200 "));
    assert!(plant.holm("courier answer harbour 2").starts_with("409 "));
}

#[tokio::test]
async fn behind_a_diode_a_flawed_bundle_is_named_and_the_others_are_taken() {
    let (harbour, plant, stick) = sides("--one-way").await;
    plant.fails("kv put a b --of harbour", "one way");
    let (part, late) = (harbour.pack("--whole --part-bytes 256"), stick.path().join("late"));
    fs::rename(&part, &late).unwrap();
    let [cut, _] = ["a", "b"].map(|key| {
        harbour.holm(&format!("kv put config/{key} v"));
        harbour.pack("")
    });
    fs::write(&cut, &fs::read(&cut).unwrap()[..200]).unwrap();
    for why in ["missing part 1 of", "pack --whole", "cut short"] {
        plant.fails("courier take STICK --delete", why);
    }
    assert_eq!(plant.holm("kv list --of harbour"), "");
    fs::rename(late, part).unwrap();
    plant.fails("courier take STICK --delete", "cut short");
    assert_eq!(plant.holm("kv list --of harbour").lines().count(), 3);
    fs::remove_file(cut).unwrap();
    assert!(plant.holm("courier take STICK").starts_with("there is no bundle"));
}

#[tokio::test]
async fn a_reset_never_guesses_between_origins_and_never_goes_back() {
    let (harbour, plant, _stick) = sides("").await;
    let old = harbour.pack("");
    plant.holm("keygen --out other.key");
    plant.fails("courier take STICK --key-file other.key", "for somebody else");
    plant.holm("courier take STICK");
    let [stale, _] = ["config/d", "other/"].map(|gives| {
        harbour.holm(&format!("courier add plant --replace --key {} --gives {gives}", plant.key));
        harbour.pack("")
    });
    plant.fails("courier take STICK", "take --reset");
    plant.fails("courier take STICK --reset", "different new origins");
    fs::remove_file(stale).unwrap();
    assert!(plant.holm("courier take STICK --reset").starts_with("harbour: reset; "));
    plant.holm("courier take STICK --reset");
    plant.fails(&format!("courier take {old} --reset"), "old bundle");
    assert_eq!(plant.holm("kv list --of harbour"), "");
}

#[tokio::test]
async fn rollback_is_named_on_both_sides_and_repaired_by_a_reset() {
    let (mut harbour, plant, stick) = sides("").await;
    let (data, copy) = (harbour.cluster.folder().join("node1/data"), stick.path().join("copy"));
    harbour.restart_after(|| copy_folder(&data, &copy)).await;
    harbour.holm("kv put config/dns lost");
    let lost = harbour.pack("");
    plant.holm("courier take STICK");
    plant.holm("courier pack harbour STICK");
    harbour.restart_after(|| copy_folder(&copy, &data)).await;
    harbour.holm("kv put config/dns new");
    let taken = harbour.run("courier take STICK");
    assert!(String::from_utf8_lossy(&taken.stderr).contains("it was rolled back"), "{taken:?}");
    harbour.pack("");
    plant.fails("courier take STICK", "fork: the history of `harbour` has forked");
    assert!(plant.holm("courier take STICK --reset").starts_with("harbour: reset; 1 key"));
    plant.fails(&format!("courier take {lost} --reset --force"), "old bundle");
    plant.fails("courier take STICK --reset --force", "one file");
    assert_eq!(plant.holm("kv get config/dns --of harbour"), "new");
}

/// A plant with one held key and one open request.
async fn plant_with_open_request() -> Side {
    let (harbour, plant, _stick) = sides("--accepts <b>").await;
    harbour.pack("");
    plant.holm("courier take STICK");
    plant.holm("kv delete a --of harbour");
    plant
}

#[tokio::test]
async fn metrics_with_a_courier_show_the_age_of_held_keys_and_open_requests() {
    let plant = plant_with_open_request().await;
    let metrics = plant.cluster.ask(1, &Ask::get("/metrics"), STUCK).await.unwrap().body;
    let metrics = String::from_utf8_lossy(&metrics);
    assert!(metrics.contains("\nholm_courier_held_age_seconds{courier=\"harbour\"} "));
    assert!(metrics.contains("\nholm_courier_open_requests{courier=\"harbour\"} 1\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
async fn page_with_a_courier_shows_the_age_of_held_keys_and_open_requests() {
    let plant = plant_with_open_request().await;
    let mut browser = Browser::open(&plant.cluster.endpoint(1).to_string());
    let row = "/harbour.nothing.<b>.1 key, revision 1.(just now|.* ago).nothing confirmed.1/";
    browser.until(&format!("{row}.test(document.body.innerText)"));
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[test]
fn the_demonstration_shows_that_both_sides_are_right() {
    let output = Command::new(PROGRAM).args(["demo", "--air-gap"]).output().unwrap();
    let checked = String::from_utf8_lossy(&output.stdout).matches("\nok: ").count();
    assert!(output.status.success() && checked == 3, "{output:?}");
}
