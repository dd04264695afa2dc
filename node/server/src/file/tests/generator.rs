//! Generates the files of a member from a fixed seed. Many of them are invalid.

use holm_runtime::config::settings::numbers;
use holm_runtime::config::setup::{key_text, secret_text, write_private_file};
use holm_runtime::config::token::Token;
use holm_runtime::{KeyPair, Secret};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use std::ops::RangeInclusive;
use std::path::Path;

const FOUNDERS_MAX: u8 = 3;
const WITNESS: u8 = 4;
/// A member as `holm join` leaves it behind a proxy: it only dials, from an island of its own.
const JOINED: u8 = 7;

/// The keys that need no other key, each with its values. The numbers come from the table of
/// settings, so a new number needs no entry.
const OPTIONAL: &[(&str, &[&str])] = &[
    ("allow_memory_majority", &["true", "false"]),
    ("adaptive_timeouts", &["true", "false"]),
    ("verify_log", &["'all'", "'tail'"]),
    ("thread_layout", &["'auto'", "'shared'", "'separate'"]),
    ("proxy", &["''", "'http://127.0.0.1:3128'", "'socks5://me:sesame@127.0.0.1'"]),
    ("proxy_credentials", &["'login'"]),
    ("no_proxy", &["'*'", "['10.0.0.0/8', '.internal']"]),
    ("http_origins", &["[]", "['https://holm.example.com']"]),
    ("hosts_domain", &["'example.com'", "'example.com'\nhosts_redirect = 'https:8443'"]),
];

/// The texts of `holm.toml` and `topology.toml`. The first may not refer to the second.
pub(super) struct Files {
    pub(super) settings: String,
    pub(super) topology: String,
}

pub(super) struct Generator {
    runner: TestRunner,
}

impl Generator {
    /// Writes the keys, secrets and certificates that the generated settings name.
    pub(super) fn new(directory: &Path) -> Self {
        let write =
            |name: &str, text: &str| write_private_file(&directory.join(name), text).unwrap();

        for id in 1..=JOINED {
            write(&format!("member{id}.key"), &key_text("", &key_pair(id)));
        }
        write("secrets", &secret_text("", &Secret::generate(&mut |bytes| bytes.fill(1))));
        write("login", "me:sesame\n");

        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        write("tls.pem", &params.self_signed(&key).unwrap().pem());
        write("tls.key", &key.serialize_pem());

        Self { runner: TestRunner::deterministic() }
    }

    pub(super) fn files(&mut self) -> Files {
        let is_encrypted = !self.one_in(4);
        let ids = self.member_ids();
        let node = self.choose(&ids);
        let topology = self.topology(&ids, is_encrypted);

        let mut settings = self.identity(node, is_encrypted) + &self.tuning();
        let (access, tokens) = self.access();
        settings += &access;

        // Tables come last, because a later key would belong to them.
        settings += if self.one_in(2) { "topology = 'topology.toml'\n" } else { &topology };
        settings += &tokens;

        // The library must not require a key that the server does without.
        let lines = settings.split_inclusive('\n');
        Files { settings: lines.filter(|_| !self.one_in(100)).collect(), topology }
    }

    fn member_ids(&mut self) -> Vec<u8> {
        let founders = self.choose(&[1, 2, FOUNDERS_MAX]);
        let mut ids: Vec<_> = (1..=founders).collect();
        for id in [WITNESS, JOINED] {
            if self.one_in(3) {
                ids.push(id);
            }
        }
        ids
    }

    fn topology(&mut self, ids: &[u8], is_encrypted: bool) -> String {
        let mut text = String::new();
        for &id in ids {
            text += &format!("[[islands]]\nname = 'island-{id}'\n");
            text += &format!("[[members]]\nid = {id}\nisland = 'island-{id}'\n");
            if id != JOINED {
                text += &format!("address = '127.0.0.{id}'\n");
            }
            if is_encrypted {
                text += &format!("key = '{}'\n", key_pair(id).public());
            }

            if id == WITNESS {
                text += "witness = true\n";
            } else {
                text += &self.maybe("weight", &["0", "5"]);
                text += &self.maybe("relay", &["true", "false"]);
            }
        }

        if ids.contains(&2) && self.one_in(2) {
            let dial = self.one_in(2);
            text += &format!("[[links]]\nfrom = 'island-1'\nto = 'island-2'\ndial = {dial}\n");
        }
        text
    }

    /// Returns the member's name, addresses, storage and credentials.
    fn identity(&mut self, node: u8, is_encrypted: bool) -> String {
        let mut text = format!("cluster = 'harbour'\nnode = {node}\n");
        text += self.choose(&["http = '127.0.0.1'\n", "http = '*:8080'\n"]);
        if node != JOINED {
            text += self.choose(&["listen = '127.0.0.1'\n", "listen = '*:7601'\n"]);
        }
        text += self.choose(&["data_dir = 'data'\n", "storage = 'memory'\n"]);

        if is_encrypted {
            text + &format!("secrets = 'secrets'\nkey = 'member{node}.key'\n")
        } else {
            text + "insecure = true\n"
        }
    }

    fn tuning(&mut self) -> String {
        let mut text = String::new();
        for (key, values) in OPTIONAL {
            text += &self.maybe(key, values);
        }

        for (key, bounds) in numbers() {
            let inside = self.number(bounds.clone());
            let values = [*bounds.start(), inside, *bounds.end()];
            text += &self.maybe(key, &values);
        }
        text
    }

    /// Returns the keys for TLS and authentication, and the table of a token, if there is one.
    fn access(&mut self) -> (String, String) {
        const TLS: &str = "tls_cert = 'tls.pem'\ntls_key = 'tls.key'\n";
        let encryption = self.choose(&[TLS, "tls = 'off'\n"]);

        if self.one_in(4) {
            return (format!("{encryption}auth = 'off'\n"), String::new());
        }
        if self.one_in(4) {
            return (format!("{TLS}tls_client_ca = 'tls.pem'\n"), String::new());
        }

        let grant = self.choose(&[
            "role = 'admin'",
            "role = 'write'\nprefixes = ['billing/']",
            "role = 'courier'\ncouriers = ['north']",
        ]);
        let hash = Token::generate().unwrap().hash();
        (encryption.into(), format!("[[tokens]]\nname = 'a'\n{grant}\nhash = '{hash}'\n"))
    }

    /// Returns a line with one of `values` or, more often, nothing.
    fn maybe(&mut self, key: &str, values: &[impl Copy + std::fmt::Display]) -> String {
        if self.one_in(4) { format!("{key} = {}\n", self.choose(values)) } else { String::new() }
    }

    fn choose<T: Copy>(&mut self, values: &[T]) -> T {
        values[(0..values.len()).new_tree(&mut self.runner).unwrap().current()]
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.number(1..=count) == 1
    }

    fn number(&mut self, bounds: RangeInclusive<u64>) -> u64 {
        bounds.new_tree(&mut self.runner).unwrap().current()
    }
}

fn key_pair(id: u8) -> KeyPair {
    KeyPair::generate(&mut |bytes| bytes.fill(id))
}
