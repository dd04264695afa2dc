//! Tests of clusters without hand-written files: keys and topology built in code, the directories
//! that `Config::init` creates, and `form_if_new`.

mod proxies;

use crate::testing::Counter;
use crate::topology::{Member, Topology};
use crate::{
    Config, KeyPair, KeyRing, Listen, Node, OpenError, PrivateKey, Role, Secret, Security, Start,
    Stop, Storage,
};
use std::path::Path;
use std::time::Duration;

/// Rebinds the members to free loopback ports and updates their topologies.
async fn on_free_ports(configs: &mut [Config]) {
    let mut members = Vec::new();
    for config in configs.iter_mut() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Some(listener.local_addr().unwrap().to_string());
        let original = config.topology.member(config.node).unwrap().clone();
        members.push(Member { address, ..original });
        config.listen = Some(Listen::Bound(Box::new(listener)));
        config.request_timeout = Duration::from_secs(60);
    }
    for config in configs {
        config.topology.members.clone_from(&members);
    }
}

async fn open_all(configs: Vec<Config>) -> Vec<Node<Counter>> {
    let mut nodes = Vec::new();
    for config in configs {
        nodes.push(Node::builder(config).form_if_new(true).open(Counter::default()).await.unwrap());
    }
    nodes
}

#[tokio::test]
async fn encrypted_cluster_works_without_files() {
    let secret = Secret::random();
    let pairs: Vec<KeyPair> = (0..3).map(|_| KeyPair::random()).collect();
    let mut topology = Topology::from_addresses(["10.0.0.1", "10.0.0.2:99", "[::1]"]);
    let addresses: Vec<_> =
        topology.members.iter().filter_map(|entry| entry.address.clone()).collect();
    assert_eq!(addresses, ["10.0.0.1:7600", "10.0.0.2:99", "[::1]:7600"]);
    let keyed = topology.members.into_iter().zip(&pairs);
    topology.members = keyed.map(|(member, pair)| member.with_key(pair.public())).collect();
    let config = |(node, pair)| {
        let ring = KeyRing::from_secret(secret.clone());
        let security = Security::Sealed { pair, ring };
        let config = Config::new("code", node, topology.clone(), security);
        Config { allow_memory_majority: true, ..config }
    };
    let mut configs: Vec<Config> = (1..).zip(pairs).map(config).collect();
    on_free_ports(&mut configs).await;
    let nodes = open_all(configs).await;
    assert_eq!(nodes[1].propose(5).await.unwrap().reply, 5);
    assert_eq!(nodes[2].read(|counter| counter.0).await.unwrap(), 5);
}

#[tokio::test]
async fn init_directories_open_repeatedly() {
    crate::testing::admit_alone();
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("cluster");
    Config::init(
        &directory,
        "harbour",
        Topology::from_addresses(["127.0.0.1", "127.0.0.2", "127.0.0.3"]),
    )
    .unwrap();
    let again =
        Config::init(&directory, "harbour", Topology::from_addresses(["127.0.0.1"])).unwrap_err();
    assert!(again.to_string().contains("cannot be created"), "{again}");
    assert_eq!(std::fs::read_dir(parent.path()).unwrap().count(), 1, "nothing is left over");

    let configs = async || {
        let read = |node| Config::from_dir(directory.join(format!("node{node}"))).unwrap();
        let mut configs: Vec<Config> = (1..=3).map(read).collect();
        assert!(
            matches!(configs[0].listen, Some(Listen::Address(ref address)) if address == "127.0.0.1:7600")
        );
        assert_eq!(configs[2].storage, Storage::Disk(directory.join("node3/data")));
        on_free_ports(&mut configs).await;
        configs
    };
    for expected in [1, 2, 3] {
        let nodes = open_all(configs().await).await;
        assert_eq!(nodes[0].propose(1).await.unwrap().reply, expected);
        for node in nodes {
            assert_eq!(node.shutdown().await, Stop::Shutdown);
            assert_eq!(node.status_now().role(), Role::Stopped);
        }
    }

    // Bootstrapping again is refused, with a message that names the library's API rather than a CLI
    // flag.
    let mut config = configs().await.remove(0);
    config.start = Start::Bootstrap;
    let Err(OpenError::Storage(why)) = Node::open(config, Counter::default()).await else {
        panic!("it was formed twice");
    };
    assert!(why.contains("open it with `Start::Join`") && !why.contains("--"), "{why}");
}

#[test]
fn edited_directory_loads_or_reports_cause() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("cluster");
    Config::init(&directory, "harbour", Topology::from_addresses(["127.0.0.1"])).unwrap();
    let member_directory = directory.join("node1");
    let change = |file: &str, change: &dyn Fn(&str) -> String| {
        let path = member_directory.join(file);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, change(&text)).unwrap();
        text
    };
    // Add a byte order mark and CRLF line endings, as Windows editors do.
    for file in ["holm.toml", "member.key", "secrets", "../topology.toml"] {
        change(file, &|text| format!("\u{feff}{}", text.replace('\n', "\r\n")));
    }
    assert_eq!(Config::from_dir(&member_directory).unwrap().cluster, "harbour");
    // Each type can parse the entire content of its file.
    let text = |file: &str| std::fs::read_to_string(member_directory.join(file)).unwrap();
    let (secret, ring): (Secret, KeyRing) =
        (text("secrets").parse().unwrap(), text("secrets").parse().unwrap());
    assert_eq!(secret.id(), ring.first().id());
    let pair = KeyPair::from_private_key(text("member.key").parse::<PrivateKey>().unwrap());
    assert!(text("../topology.toml").contains(&pair.public().to_string()));

    let refused = |extra_line: &str| {
        let insert =
            |text: &str| text.replace("\n[[tokens]]", &format!("\n{extra_line}\n[[tokens]]"));
        let before = change("holm.toml", &insert);
        let error = Config::from_dir(&member_directory).unwrap_err().to_string();
        std::fs::write(member_directory.join("holm.toml"), before).unwrap();
        error
    };
    let unknown = refused("snapshot_entry = 5");
    assert!(unknown.contains("holm.toml:"), "{unknown}");
    assert!(unknown.contains("unknown field"), "{unknown}");
    assert!(refused("snapshot_entries = 0").contains("out of bounds"));
    assert!(refused("storage = \"memory\"").contains("data_dir: contradicts storage"));
    assert!(refused("insecure = true").contains("secrets: contradicts insecure"));

    change("holm.toml", &|text| format!("{text}heartbeat_ms = 20\n"));
    let appended = Config::from_dir(&member_directory).unwrap_err();
    assert_eq!(appended.hint, "move it above the first [[tokens]]");

    let none = Config::from_dir(Path::new("/nowhere")).unwrap_err().to_string();
    assert!(none.starts_with("/nowhere/holm.toml: cannot be read"), "{none}");
}

#[test]
fn settings_of_the_file_yield_to_later_calls_and_hide_the_proxy_password() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("cluster");
    Config::init(&directory, "harbour", Topology::from_addresses(["127.0.0.1"])).unwrap();

    let member = directory.join("node1");
    let path = member.join("holm.toml");
    let settings = "priority = 70\nadaptive_timeouts = false\nproxy = 'socks5://me:sesame@p:1'\n";
    std::fs::write(&path, settings.to_owned() + &std::fs::read_to_string(&path).unwrap()).unwrap();

    let config = Config::from_dir(&member).unwrap();
    assert_eq!((config.priority, config.adaptive_timeouts), (70, false));
    assert_eq!(config.proxy.as_ref().unwrap().to_string(), "socks5://p:1");

    // A derived `Debug` would print the password as text, or as a list of bytes.
    let debug = format!("{config:?}");
    let bytes = format!("{:?}", b"sesame");
    assert!(!debug.contains("sesame") && !debug.contains(&bytes), "{debug}");

    let builder = crate::NodeBuilder::<Counter>::from_dir(&member).unwrap();
    let builder = builder.priority(80).configure(|config| config.priority += 1);
    let _ = builder.configure(|config| assert_eq!(config.priority, 81));
}
