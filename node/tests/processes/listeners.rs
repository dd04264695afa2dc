//! The interfaces on which a member listens if its own name resolves to 127.0.1.1, as on Debian.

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
