//! Rotation of the cluster secret on running members, which reload the file on SIGHUP.
//!
//! Errors in the configuration of encrypted links: invalid secret and key files, files that other
//! users can read, and keys that do not match the topology.

use crate::support::{Clients, Run, TestCluster, route, write_file};
use holm::config::{KeyPair, PublicKey, Secret, Security};
use holm::server::file::{Overrides, ServeConfig};
use holm::status::Status;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use tempfile::TempDir;

/// Generates a secret with `holm keygen`. Returns its id and the text of its file.
fn generate_secret(cluster: &TestCluster) -> (String, String) {
    (cluster.holm(1, "keygen --secret --out new").ok(), cluster.read("new"))
}

fn set_secrets(cluster: &TestCluster, id: u64, secrets: &[&(String, String)]) {
    let (ids, text): (Vec<_>, String) = secrets.iter().copied().cloned().unzip();
    write_private(&cluster.secrets_of(id), &text);
    cluster.reread_secrets(id).unwrap();
    cluster.wait_for_status(id, |status| status.secrets == ids);
}

#[test]
fn secret_rotation_fails_no_request() {
    let mut cluster = TestCluster::new(3, "").bootstrap_with_stable_leader();
    let before = cluster.status(1);
    let old = (before.secrets[0].clone(), cluster.read("node1/secrets"));
    let new = generate_secret(&cluster);
    let clients = Clients::start(&cluster);
    for secrets in [&[&old, &new][..], &[&new, &old], &[&new]] {
        for id in 1..=3 {
            set_secrets(&cluster, id, secrets);
            clients.wait_for_progress();
        }
    }
    assert_eq!(clients.failed_attempts(), 0);
    let (sum, after) = (clients.stop(), cluster.status(1));
    assert_eq!((after.term, after.leader), (before.term, before.leader), "the leader is unchanged");

    // A member that only knows the old secret is refused, even with the right key.
    cluster.kill(3);
    write_private(&cluster.secrets_of(3), &old.1);
    cluster.restart(3);
    let has_refused = |status: &Status| status.refused.contains_key("secret");
    let [.., excluded] = [1, 2, 3].map(|id| cluster.wait_for_status(id, has_refused));
    let reaches = |status: &Status| [1, 2].map(|peer| route(status, peer) != "not connected");
    assert_eq!((reaches(&excluded), excluded.leader), ([false; 2], None));

    set_secrets(&cluster, 3, &[&new]);
    cluster.wait_for_status(3, |status| reaches(status) == [true; 2]);
    assert_eq!(cluster.hits(3), sum);
}

#[test]
fn invalid_secrets_file_changes_nothing() {
    let cluster = TestCluster::start(1, "");
    let (path, before) = (cluster.secrets_of(1), cluster.status(1).secrets);
    let new = generate_secret(&cluster);
    let assert_unchanged = || {
        cluster.reload(1, "the secrets were not reloaded, the previous ones stay in effect");
        assert_eq!(cluster.status(1).secrets, before);
    };
    write_private(&path, "holm-secret-nonsense");
    assert_unchanged();
    write_file(&path, &new.1, 0o644);
    assert_unchanged();
    fs::remove_file(&path).unwrap();
    assert_unchanged();
    set_secrets(&cluster, 1, &[&new]);
}

fn pair(byte: u8) -> KeyPair {
    KeyPair::generate(&mut |bytes| bytes.fill(byte))
}

fn secret(byte: u8) -> String {
    Secret::generate(&mut |bytes| bytes.fill(byte)).reveal().to_string()
}

fn write_private(path: &Path, text: &str) {
    write_file(path, text, 0o600);
}

/// A directory with member 1's configuration, its private key, and a ring of two secrets.
struct Fixture {
    dir: TempDir,
}

impl Fixture {
    fn new(security: &str, key: Option<PublicKey>) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let key = key.map_or_else(String::new, |key| format!("key = \"{key}\"\n"));
        let text = format!(
            "cluster = \"harbour\"\nnode = 1\nstorage = \"memory\"\nlisten = \"127.0.0.1\"\n\
             http = \"127.0.0.1\"\n{security}\n[[islands]]\nname = \"north\"\n[[members]]\n\
             id = 1\nisland = \"north\"\naddress = \"127.0.0.1\"\n{key}"
        );
        fs::write(dir.path().join("holm.toml"), text).expect("written");
        let own = format!("# member 1\n\n{}  # its own\n", *pair(1).private().reveal());
        write_private(&dir.path().join("member.key"), &own);
        let ring = format!("{}\n{}\n", secret(1), secret(2));
        write_private(&dir.path().join("secrets"), &ring);
        Self { dir }
    }

    fn valid() -> Self {
        Self::new("secrets = \"secrets\"\nkey = \"member.key\"", Some(pair(1).public()))
    }

    fn load(&self, overrides: &Overrides) -> Result<ServeConfig, String> {
        let prefix = format!("{}/", self.dir.path().display());
        let loaded = ServeConfig::load(&self.dir.path().join("holm.toml"), overrides);
        loaded.map_err(|error| error.to_string().replace(&prefix, ""))
    }

    fn load_error(&self) -> String {
        self.load(&Overrides::default()).expect_err("this is wrong")
    }
}

#[test]
fn valid_config_loads_key_and_secrets() {
    let config = Fixture::valid().load(&Overrides::default()).expect("sound");
    let Security::Sealed { pair: found, ring } = config.security else { panic!("insecure") };
    assert_eq!(found.public(), pair(1).public());
    let ids = [secret(1), secret(2)].map(|text| text.parse::<Secret>().expect("a secret").id());
    assert_eq!(ring.ids().collect::<Vec<_>>(), ids);
}

#[test]
fn overrides_replace_configured_files() {
    let fixture = Fixture::new("secrets = \"none\"\nkey = \"none\"", Some(pair(1).public()));
    let path_of = |name| Some(fixture.dir.path().join(name));
    let overrides = Overrides {
        secrets: path_of("secrets"),
        key: path_of("member.key"),
        ..Overrides::default()
    };
    assert!(matches!(fixture.load(&overrides), Ok(ServeConfig { .. })));
}

#[test]
fn security_mode_must_be_unambiguous() {
    let key = Some(pair(1).public());
    for (security, expected) in [
        (
            "key = \"member.key\"",
            "holm.toml: secrets: is missing; add secrets = \"FILE\" (or --secrets, or \
             HOLM_SECRETS), as generated by `holm init`; or add insecure = true to accept that ",
        ),
        (
            "secrets = \"secrets\"",
            "holm.toml: key: is missing; add key = \"FILE\" (or --key, or HOLM_KEY)",
        ),
        (
            "insecure = true\nsecrets = \"secrets\"\nkey = \"member.key\"",
            "holm.toml: secrets: contradicts insecure = true, which disables encryption; \
             remove one of the two",
        ),
        (
            "insecure = true\nkey = \"member.key\"",
            "holm.toml: key: contradicts insecure = true, which disables encryption; \
             remove one of the two",
        ),
    ] {
        let message = Fixture::new(security, key).load_error();
        assert!(message.starts_with(expected), "told: {message}\nexpected: {expected}");
    }
    let fixture = Fixture::new("insecure = true", key);
    let secrets = Some(fixture.dir.path().join("secrets"));
    let message = fixture.load(&Overrides { secrets, ..Overrides::default() }).expect_err("both");
    assert!(message.starts_with("holm.toml: secrets: contradicts insecure = true"), "{message}");
}

#[test]
fn readable_secret_files_are_rejected() {
    for (file, key) in [("secrets", "secrets"), ("member.key", "key")] {
        for mode in [0o660, 0o604, 0o620, 0o601, 0o610] {
            let fixture = Fixture::valid();
            let path = fixture.dir.path().join(file);
            fs::set_permissions(&path, Permissions::from_mode(mode)).expect("set");
            let expected = format!(
                "holm.toml: {key}: {file} is accessible to other users (mode {mode:03o}); run \
                 chmod 600 {file}"
            );
            assert_eq!(fixture.load_error(), expected);
            fs::set_permissions(&path, Permissions::from_mode(0o400)).expect("set");
            assert!(fixture.load(&Overrides::default()).is_ok(), "the owner alone");
        }
    }
}

#[test]
fn kubernetes_mount_gets_specific_hint() {
    let fixture = Fixture::valid();
    let dir = fixture.dir.path();
    fs::create_dir(dir.join("..2026_12_18")).expect("made");
    fs::rename(dir.join("secrets"), dir.join("..2026_12_18/secrets")).expect("moved");
    symlink("..2026_12_18", dir.join("..data")).expect("linked");
    symlink("..data/secrets", dir.join("secrets")).expect("linked");
    assert!(fixture.load(&Overrides::default()).is_ok());
    fs::set_permissions(dir.join("secrets"), Permissions::from_mode(0o444)).expect("set");
    let expected = "holm.toml: secrets: secrets is accessible to other users (mode 444); give \
                    the volume `defaultMode: 0440`, and the pod an `fsGroup`";
    assert_eq!(fixture.load_error(), expected);
}

#[test]
fn bom_is_skipped_and_utf16_is_reported() {
    let fixture = Fixture::valid();
    for file in ["secrets", "member.key", "holm.toml"] {
        let path = fixture.dir.path().join(file);
        let text = fs::read_to_string(&path).expect("text");
        write_private(&path, &format!("\u{feff}{}", text.replace('\n', "\r\n")));
        assert!(fixture.load(&Overrides::default()).is_ok(), "{file}");
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(&path, [&b"\xff\xfe"[..], &utf16].concat()).expect("written");
        let message = fixture.load_error();
        assert!(
            message.contains(file) && message.contains("UTF-16; save the file as UTF-8"),
            "{message}"
        );
        fs::write(&path, [b"# caf\xe9\n", text.as_bytes()].concat()).expect("written");
        let message = fixture.load_error();
        assert!(
            message.contains(file) && message.contains("code page; save the file as"),
            "{message}"
        );
        write_private(&path, &text);
    }
}

#[test]
fn invalid_secret_file_is_not_echoed() {
    let own = pair(1).private().reveal();
    for (file, text, expected) in [
        ("secrets", String::new(), "holm.toml: secrets: secrets: no secret found; write one"),
        ("secrets", own.to_string(), "holm.toml: secrets: secrets: line 1: this is a private key"),
        (
            "secrets",
            format!("{0}\n{0}\n", secret(1)),
            "holm.toml: secrets: secrets: line 2 repeats the secret of line 1; remove one of them",
        ),
        (
            "member.key",
            "# nothing\n".into(),
            "holm.toml: key: member.key: there is no key; run `holm keygen` to create one for this",
        ),
        ("member.key", secret(1), "holm.toml: key: member.key: line 1: this is a secret"),
        (
            "member.key",
            format!("\n{0}\n{0}\n", *own),
            "holm.toml: key: member.key: line 3 has a second key; keep only one",
        ),
    ] {
        let fixture = Fixture::valid();
        write_private(&fixture.dir.path().join(file), &text);
        let message = fixture.load_error();
        assert!(message.starts_with(expected), "told: {message}\nexpected: {expected}");
        let body = text.trim().split('-').nth(2).unwrap_or("nothing of it");
        assert!(!message.contains(body.lines().next().unwrap_or(body)), "{message}");
    }
    let fixture = Fixture::valid();
    fs::remove_file(fixture.dir.path().join("secrets")).expect("removed");
    let message = fixture.load_error();
    assert!(
        message.starts_with("holm.toml: secrets: secrets cannot be read: No such file"),
        "{message}"
    );
}

#[test]
fn private_key_must_match_topology() {
    let security = "secrets = \"secrets\"\nkey = \"member.key\"";
    let (own, other) = (pair(1).public(), pair(2).public());
    assert_eq!(
        Fixture::new(security, Some(other)).load_error(),
        format!(
            "holm.toml: key: belongs to {own}, but the topology gives member 1 {other}; \
             specify that member's key file, or correct the topology"
        )
    );
    assert_eq!(
        Fixture::new(security, None).load_error(),
        "holm.toml: members 1: key: is missing, but links are encrypted; \
         add key = \"holm-public-…\", as printed by the member's `holm keygen`"
    );
}
