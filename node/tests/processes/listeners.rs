//! The interfaces on which a member listens if a listener has the member's own name.

use crate::security::{entry, new_token};
use crate::support::{Run, free_address, holm};
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::Stdio;

/// Holm takes this spelling of 127.0.1.1 for a name, and resolving it needs no `/etc/hosts`.
const NAME: &str = "0x7f.0.1.1";

#[test]
fn own_name_on_loopback_is_widened_only_with_authentication() {
    let links = "secrets = 'secrets'\nkey = 'member.key'";
    let tokens = entry("admin", "admin", &new_token());
    for (security, is_widened) in [
        (format!("{links}\ntls = 'off'\n{tokens}"), true),
        ("insecure = true\nauth = 'off'".to_owned(), false),
    ] {
        let root = tempfile::tempdir().unwrap();
        let addresses = [free_address(), free_address()];
        let [listen, http] = addresses
            .each_ref()
            .map(|address| format!("{NAME}:{}", address.rsplit_once(':').unwrap().1));
        holm(&format!("init --dir new --address {listen}")).current_dir(&root).ok();

        let directory = root.path().join("new/node1");
        let files = "cluster = 'holm'\nnode = 1\ntopology = '../topology.toml'\ndata_dir = 'data'";
        let config = format!("{files}\nlisten = '{listen}'\nhttp = '{http}'\n{security}");
        std::fs::write(directory.join("holm.toml"), config).unwrap();

        let report = holm("serve --config holm.toml --check").current_dir(&directory).ok();
        assert_eq!(report.matches("loopback").count(), if is_widened { 0 } else { 2 }, "{report}");

        let mut serve = holm("serve --config holm.toml --bootstrap");
        let mut member = serve.current_dir(&directory).stderr(Stdio::piped()).background();
        let mut log = BufReader::new(member.0.stderr.take().unwrap()).lines();
        assert!(log.any(|line| line.unwrap().contains("is listening for HTTP")));
        for address in addresses {
            assert_eq!(TcpStream::connect(&address).is_ok(), is_widened, "{address}");
        }
    }
}

#[test]
fn own_name_without_local_address_fails_the_start() {
    // The first name resolves to an address for documentation. The second has an empty label, so
    // it fails to resolve without a query.
    for (key, name) in [("listen", "0xcb.0.113.213"), ("http", "0xcb.0.113.213"), ("http", "a..b")]
    {
        let root = tempfile::tempdir().unwrap();
        holm("init --tls --dir new --address north").current_dir(&root).ok();
        let topology = root.path().join("new/topology.toml");
        let text = std::fs::read_to_string(&topology).unwrap();
        std::fs::write(topology, text.replace("north", name)).unwrap();

        let address = |own_key| {
            let free = free_address();
            if own_key == key { free.replace("127.0.0.1", name) } else { free }
        };
        let flags = format!("--listen {} --http {}", address("listen"), address("http"));
        let mut serve = holm(&format!("serve --config new/node1/holm.toml --bootstrap {flags}"));
        let mut member = serve.current_dir(&root).stderr(Stdio::piped()).background();

        let log = BufReader::new(member.0.stderr.take().unwrap()).lines();
        let is_outcome = |line: &String| line.contains("listen on") || line.contains("for HTTP");
        let outcome = log.map(Result::unwrap).find(is_outcome).unwrap();
        assert!(outcome.contains(&format!("{key}: can't listen on {name}:")), "{outcome}");

        // The systemd unit repeats the start after this exit code.
        assert_eq!(member.0.wait().unwrap().code(), Some(1));
    }
}
