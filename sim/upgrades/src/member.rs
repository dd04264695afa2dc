//! A member of either version that runs the server's key-value store. Macros compile the same
//! source against both versions.

use holm_sim::{Machine, ServiceError};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Released,
    Today,
}

/// A kind of log entry. The first batch and the first change need each member's confirmation.
#[derive(Clone, Copy)]
pub(crate) enum WriteKind {
    Single,
    Batch,
    Change,
}

#[derive(Clone)]
pub(crate) enum Member {
    Released(released::Node<released::store::Store>),
    Today(holm::Node<holm::store::Store>),
}

/// Opens a node of the crate `$holm` with encrypted links, small segments and frequent snapshots.
macro_rules! open {
    ($holm:ident, $id:expr, $topology:expr, $env:expr) => {{
        use $holm::config::{KeyPair, KeyRing, Listen, Secret, Security, Start};
        use $holm::{Config, Node, OpenError, store, topology};

        let pair = KeyPair::from_private_key([$id as u8 * 8; 32].into());
        let ring = KeyRing::from_secret(Secret::generate(&mut |bytes| bytes.fill(1)));
        let topology = topology::Topology::parse($topology)?;

        let open = |start| {
            let security = Security::Sealed { pair: pair.clone(), ring: ring.clone() };
            let address = topology.member($id).and_then(|member| member.address.clone());
            let config = Config {
                listen: address.map(Listen::Address),
                start,
                request_timeout: REQUEST_TIMEOUT,
                segment_bytes: 8 << 10,
                command_bytes_max: 1 << 10,
                snapshot_entries: 20,
                snapshot_chunk_bytes: 1 << 10,
                ..Config::new("simulated", $id, topology.clone(), security)
            };
            Node::open_with(config, $env, store::Store::default())
        };

        let node = match open(Start::Bootstrap).await {
            // The storage already belongs to the cluster.
            Err(OpenError::Storage(_)) => open(Start::Join).await?,
            opened => opened?,
        };

        let watched = node.clone();
        tokio::spawn(
            async move { panic!("{} stops: {}", stringify!($holm), watched.stopped().await) },
        );
        node
    }};
}

/// Runs `$body` with `$node` bound to the member's node, and with `$version` as an alias of the
/// node's crate (the released or the current version of Holm).
macro_rules! with_node {
    ($member:expr, $version:ident, $node:ident => $body:expr) => {
        match $member {
            Member::Released($node) => {
                use released as $version;
                $body
            }
            Member::Today($node) => {
                use holm as $version;
                $body
            }
        }
    };
}

/// Returns the public key of member `id`, from the fixed private key that `open!` also uses.
pub(crate) fn public_key(id: u8) -> holm::config::PublicKey {
    holm::config::KeyPair::from_private_key([id * 8; 32].into()).public()
}

impl Member {
    /// Opens a node of the given version on the machine. `topology` is the text of a topology file.
    pub(crate) async fn open(
        machine: Machine,
        version: Version,
        topology: &str,
    ) -> Result<Self, ServiceError> {
        let Machine { id, edges: env, .. } = machine;
        Ok(match version {
            Version::Released => {
                Self::Released(open!(released, id, topology, crate::env::for_release(&env)))
            }
            Version::Today => Self::Today(open!(holm, id, topology, env.clone())),
        })
    }

    /// Writes the test key with `name` as the idempotency key, and returns the new revision.
    pub(crate) async fn write(&self, name: &str, kind: WriteKind) -> Option<u64> {
        with_node!(self, version, node => {
            use version::store::{Change, Changed, Command, Put, Reply};
            let value = vec![7; 200];
            let put = Command::Put { key: "key".into(), value: value.clone().into(), expect: None };
            let key = Some(name.to_owned().into());
            let options = version::ProposeOptions { key, timeout: None };

            let reply = match kind {
                WriteKind::Single => node.propose_with(put, options).await.ok()?.reply,
                WriteKind::Batch => {
                    node.propose_batch_with([put], options).await.ok()?.reply.remove(0)
                }
                WriteKind::Change => {
                    let mut change = Change::default();
                    change.put.insert("key".into(), Put { value: value.into(), ttl_ms: None });
                    return match node.change_keys(&change, options).await.ok()?.reply {
                        Changed::Applied { revision } => Some(revision),
                        other => panic!("a change was answered with {other:?}"),
                    };
                }
            };

            match reply {
                Reply::Put { revision } => Some(revision),
                other => panic!("a put was answered with {other:?}"),
            }
        })
    }

    /// Reads the test key's revision linearizably.
    pub(crate) async fn read(&self) -> Option<u64> {
        with_node!(self, version, node => {
            use version::store::Store;
            let revision = |store: &Store| store.key("key").map_or(0, |entry| entry.revision);
            node.read(revision).await.ok()
        })
    }

    /// Returns the number of snapshots that this member has installed from a leader since it
    /// started.
    pub(crate) fn installed(&self) -> u64 {
        with_node!(self, version, node => version::Node::metrics(node).snapshots_installed)
    }
}
