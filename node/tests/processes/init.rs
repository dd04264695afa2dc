//! `holm init` and `holm keygen`: the generated files are valid, only their owner can read them,
//! and no existing file is overwritten.

use crate::support::{Outcome, PROGRAM, Run, command, holm};
use holm::config::{KeyPair, KeyRing, PrivateKey, PublicKey, Security, Storage};
use holm_server::file::{Overrides, ServeConfig};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("a folder")
}

fn run_ok(root: &Path, line: &str) -> String {
    holm(line).current_dir(root).ok_without_warning()
}

fn run_failing(root: &Path, line: &str) -> (i32, String) {
    let Outcome { code, stdout, stderr } = holm(line).current_dir(root).run();
    assert_eq!(stdout, "", "{line}");
    (code, stderr)
}

fn load(root: &Path, id: u64) -> ServeConfig {
    let path = root.join(format!("node{id}/holm.toml"));
    ServeConfig::load(&path, &Overrides::default()).expect("it can be served")
}

/// Lists all files and directories below a directory, with their permissions.
fn files(root: &Path) -> BTreeSet<(PathBuf, u32)> {
    let mut found = BTreeSet::new();
    let mut pending_dirs = vec![root.to_owned()];
    while let Some(next) = pending_dirs.pop() {
        for entry in fs::read_dir(next).expect("readable") {
            let path = entry.expect("readable").path();
            let mode = fs::metadata(&path).expect("there").permissions().mode() & 0o777;
            found.insert((path.strip_prefix(root).expect("inside").to_owned(), mode));
            if path.is_dir() {
                pending_dirs.push(path);
            }
        }
    }
    found
}

#[test]
fn init_writes_valid_private_files() {
    let root = temp_dir();
    let script = "umask 0; exec \"$0\" init --members 3 --dir new --cluster harbour";
    let result =
        command("sh", "-c").args([script, PROGRAM]).current_dir(&root).ok_without_warning();
    assert!(
        result.contains("    holm serve --bootstrap-if-empty --config new/node2/holm.toml\n"),
        "{result}"
    );
    let mut expected = BTreeSet::from([("new".into(), 0o700), ("new/topology.toml".into(), 0o600)]);
    expected.insert(("new/client".into(), 0o700));
    expected.extend(["new/client/admin.token", "new/client/env.sh"].map(|it| (it.into(), 0o600)));
    for id in 1..=3 {
        expected.insert((format!("new/node{id}").into(), 0o700));
        expected.insert((format!("new/node{id}/mark").into(), 0o700));
        for file in ["admin.token", "mark/new-cluster", "holm.toml", "member.key", "secrets"] {
            expected.insert((format!("new/node{id}/{file}").into(), 0o600));
        }
    }
    assert_eq!(files(root.path()), expected, "and nothing is left beside it");
    let mut identities = BTreeSet::new();
    for id in 1..=3 {
        let config = load(&root.path().join("new"), id);
        assert_eq!((config.member.cluster.as_str(), config.member.node), ("harbour", id));
        assert_eq!(config.listen(), Some(&*format!("127.0.0.1:760{id}")));
        assert_eq!(config.http(), format!("127.0.0.1:768{id}"));
        let data = root.path().join(format!("new/node{id}/data"));
        assert_eq!(config.member.storage, Storage::Disk(data));
        let Security::Sealed { pair, ring } = config.member.security else { panic!("insecure") };
        identities.insert((pair.public(), ring.first().id()));
    }
    let keys: BTreeSet<_> = identities.iter().map(|(key, _)| key).collect();
    let secrets: BTreeSet<_> = identities.iter().map(|(_, secret)| secret).collect();
    assert_eq!((keys.len(), secrets.len()), (3, 1), "keys of their own, and one secret");
}

#[test]
fn init_quotes_printed_commands() {
    let out = run_ok(temp_dir().path(), "init --members 1 --dir new/R&D");
    assert!(
        out.contains("holm serve --bootstrap-if-empty --config 'new/R&D/node1/holm.toml'\n"),
        "{out}"
    );
}

#[test]
fn init_requires_empty_directory() {
    let root = temp_dir();
    fs::create_dir(root.path().join("new")).expect("made");
    run_ok(root.path(), "init --members 1 --dir new");
    let before = files(root.path());
    let key = fs::read(root.path().join("new/node1/member.key")).expect("there");
    fs::write(root.path().join("file"), "").expect("written");
    for (dir, expected) in [
        ("new", "holm: --dir: new is not empty; choose a directory that does not exist yet\n"),
        (
            "file",
            "holm: --dir: file is not a directory; choose a directory that does not exist yet\n",
        ),
    ] {
        let line = format!("init --members 1 --dir {dir}");
        assert_eq!(run_failing(root.path(), &line), (2, expected.into()));
    }
    let (code, error) = run_failing(root.path(), "init --members 1 --dir file/new");
    assert!(code == 1 && error.starts_with("holm: file/new cannot be created: "), "{error}");
    fs::remove_file(root.path().join("file")).expect("removed");
    assert_eq!(files(root.path()), before);
    assert_eq!(fs::read(root.path().join("new/node1/member.key")).expect("there"), key);
    let empty = self::temp_dir();
    let expected = "holm: --dir: . is the current working directory; choose a directory that \
                    does not exist yet\n";
    let result = run_failing(empty.path(), "init --members 1 --dir .");
    assert_eq!(result, (2, expected.into()));
}

#[test]
fn init_accepts_member_addresses() {
    let root = temp_dir();
    run_ok(root.path(), "init --members 2 --address 10.0.0.1 --address [fd00::2]:99 --dir new");
    let new = root.path().join("new");
    assert_eq!(load(&new, 1).listen(), Some("10.0.0.1:7600"));
    assert_eq!(load(&new, 2).listen(), Some("[fd00::2]:99"));
    assert_eq!([load(&new, 1).http(), load(&new, 2).http()], ["127.0.0.1:7680"; 2]);
    let result = run_failing(root.path(), "init --members 3 --address 10.0.0.1 --dir other");
    let expected = "holm: --address: 1 are given for 3 members; specify one address per member\n";
    assert_eq!(result, (2, expected.into()));
    let result = run_failing(root.path(), "init --address a --address a --dir other");
    let expected = "holm: members 2: address: `a:7600` is another member's address too; give each \
                    member its own\n";
    assert_eq!(result, (2, expected.into()));
    assert!(!root.path().join("other").exists());
}

#[test]
fn init_gives_named_members_separate_listeners() {
    let root = temp_dir();
    run_ok(root.path(), "init --tls --site a=m1 --site b=m2 --witness w --dir new");
    assert_eq!(load(&root.path().join("new"), 3).listen(), Some("*:7600"));
    for id in 1..=2 {
        let config = load(&root.path().join("new"), id);
        assert_eq!(config.listen(), Some(&*format!("m{id}:7600")));
        assert_eq!(config.http(), format!("m{id}:7680"));
    }
}

#[test]
fn init_creates_sites_and_witness() {
    let root = temp_dir();
    let out = run_ok(root.path(), "init --dir new --site north=a,b --site south=c,d --witness w");
    assert!(out.contains("Member 5 is the witness") && !out.contains("warning"), "{out}");
    let witness = load(&root.path().join("new"), 5);
    assert_eq!(witness.member.topology.witness().map(|member| member.id), Some(5));
    assert_eq!((witness.listen(), witness.http()), (Some("*:7600"), "127.0.0.1:7680"));
    let may_dial =
        [(1, 2), (1, 5), (1, 3), (5, 1)].map(|(a, b)| witness.member.topology.may_dial(a, b));
    assert_eq!(may_dial, [true, true, false, false]);
    let own_files = files(&root.path().join("new/node5")).into_iter().map(|(path, _)| path);
    assert!(own_files.eq(["admin.token", "holm.toml", "member.key", "secrets"].map(PathBuf::from)));

    run_ok(root.path(), "init --dir local --witness");
    let second = load(&root.path().join("local"), 2);
    assert_eq!((second.listen(), second.http()), (None, "127.0.0.1:7682"));
    let out = run_ok(root.path(), "init --dir uneven --members 3 --witness");
    assert!(out.contains("warning: `site-a` has 2 of the 4 voters"), "{out}");
    for line in ["--members 1 --witness", "--site a=10.0.0.1 --site b --witness"] {
        let (code, error) = run_failing(root.path(), &format!("init --dir other {line}"));
        assert!(code == 2 && error.contains("witness"), "{error}");
    }
}

const ISLANDS: &str = r#"
    islands = [{ name = "north" }, { name = "south \"2\"" }]
    members = [
        { id = 4, island = "north", address = "10.0.0.4" },
        { id = 7, island = "south \"2\"", relay = false },
    ]
    links = [{ from = "north", to = "south \"2\"", dial = false }]
"#;

#[test]
fn init_adds_keys_to_topology_file() {
    let root = temp_dir();
    fs::write(root.path().join("t.toml"), ISLANDS).expect("written");
    run_ok(root.path(), "init --topology t.toml --dir new");
    let new = root.path().join("new");
    let (four, seven) = (load(&new, 4), load(&new, 7));
    assert_eq!((four.listen(), seven.listen()), (Some("10.0.0.4:7600"), None));
    let mut topology = four.member.topology.clone();
    for (member, config) in topology.members.iter_mut().zip([four.member, seven.member]) {
        let Security::Sealed { pair, .. } = config.security else { panic!("insecure") };
        assert_eq!(member.key.take(), Some(pair.public()));
    }
    assert_eq!(holm::topology::Topology::parse(ISLANDS), Ok(topology));

    fs::copy(new.join("topology.toml"), root.path().join("t.toml")).expect("copied");
    let expected = "holm: t.toml: members 4: key: is already set; \
                    remove the keys: holm init generates new ones\n";
    let result = run_failing(root.path(), "init --topology t.toml --dir other");
    assert_eq!(result, (2, expected.into()));
    fs::write(root.path().join("t.toml"), ISLANDS.replace("10.0.0.4", "::1")).expect("written");
    let (code, error) = run_failing(root.path(), "init --topology t.toml --dir other");
    assert!(code == 2 && error.starts_with("holm: t.toml:4: "), "{error}");
    assert!(!root.path().join("other").exists());
}

#[test]
fn keygen_prints_only_public_part() {
    let root = temp_dir();
    let identity = run_ok(root.path(), "keygen --out member.key");
    let public: PublicKey = identity.trim().parse().expect("a public key");
    let text = fs::read_to_string(root.path().join("member.key")).expect("there");
    let (comment, private) = text.split_once('\n').expect("two lines");
    assert_eq!(comment, format!("# {public}"));
    let private: PrivateKey = private.trim().parse().expect("a private key");
    assert_eq!(KeyPair::from_private_key(private).public(), public);

    let identity = run_ok(root.path(), "keygen --secret --out secrets");
    let text = fs::read_to_string(root.path().join("secrets")).expect("there");
    let ring: KeyRing = text.parse().expect("a ring");
    assert_eq!(ring.first().id().to_string(), identity.trim());
    for (file, mode) in files(root.path()) {
        assert_eq!(mode, 0o600, "{}", file.display());
    }
    let result = run_failing(root.path(), "keygen --secret --out member.key");
    let expected = "holm: member.key already exists; choose another path\n";
    assert_eq!(result, (1, expected.into()));
    assert_eq!(files(root.path()).len(), 2);
}

#[test]
fn keygen_without_file_prints_new_key() {
    let root = temp_dir();
    let texts = ["keygen", "keygen", "keygen --secret", "keygen --secret"];
    let generated: BTreeSet<_> = texts.iter().map(|line| run_ok(root.path(), line)).collect();
    assert_eq!(generated.len(), 4);
    assert_eq!(generated.iter().filter(|text| text.parse::<KeyRing>().is_ok()).count(), 2);
    assert_eq!(generated.iter().filter(|text| text.contains("\nholm-private-")).count(), 2);
}

#[test]
fn init_rejects_invalid_cluster_name() {
    let root = temp_dir();
    let result = run_failing(root.path(), "init --members 1 --dir new --cluster é");
    let expected =
        "holm: cluster: a name has 1 to 64 visible ASCII characters; choose another name\n";
    assert_eq!(result, (2, expected.into()));
}
