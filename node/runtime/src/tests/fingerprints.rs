//! Pins the fingerprint that each kind of write stores with its idempotency key. A retry must match
//! its first attempt across an upgrade, so these values never change. Client sessions store none.

use crate::store::remote::{Request, Step};
use crate::store::{Change, Command, Renewal, Store, Transaction};
use crate::testing::Cluster;
use crate::{Node, ProposeOptions, StateMachine};
use std::collections::HashSet;
use std::time::Duration;

const CLAIM_DURATION: Duration = Duration::from_secs(60);

/// A state machine whose commands have no fixed encoding.
#[derive(Default)]
struct Sets;

impl StateMachine for Sets {
    type Command = HashSet<u8>;
    type Reply = ();
    type Snapshot = ();

    fn apply(&mut self, _: HashSet<u8>) {}

    fn snapshot(&self) {}

    fn restore((): ()) -> Self {
        Self
    }
}

fn key(name: &str) -> ProposeOptions {
    ProposeOptions::with_key(name)
}

/// Asserts that each of the `keys` is stored with the fingerprint `expected`.
#[track_caller]
fn assert_stored(node: &Node<impl StateMachine>, keys: &[&str], expected: &str) {
    for key in keys {
        let stored = node.handle.system.retries().fingerprint_of(key.as_bytes()).expect(key);
        assert_eq!(format!("{:032x}", u128::from_be_bytes(stored)), expected, "{key}");
    }
}

/// Writes in each way that takes an idempotency key. Each key names its way.
async fn write_in_every_way(node: &Node<Store>) {
    let claim = node.claim("claim", CLAIM_DURATION).await.unwrap();
    let fence = || claim.fence().clone();
    let leadership = node.lead().await.unwrap();

    let add = || Command::Add { name: "n".into(), by: 1 };
    let _ = node.propose_with(add(), key("command")).await.unwrap();
    let _ = node.propose_fenced(fence(), add(), key("fenced command")).await.unwrap();
    let _ = node.propose_batch_with([add(), add()], key("batch")).await.unwrap();
    let _ = leadership.propose_with(add(), key("leader's command")).await.unwrap();
    let _ = leadership.propose_batch_with([add(), add()], key("leader's batch")).await.unwrap();

    // A large command is hashed on another thread.
    let put = Command::Put { key: "k".into(), value: vec![0; 64 << 10].into(), expect: None };
    let _ = node.propose_with(put, key("large command")).await.unwrap();

    // The first change also upgrades the store, and the second does not.
    let change = Change { delete: ["k".into()].into(), ..Change::default() };
    let _ = node.change_keys(&change, key("first change")).await.unwrap();
    let _ = node.change_keys(&change, key("change")).await.unwrap();
    let _ = node.transact(&change.into(), Some(fence()), key("fenced change")).await.unwrap();

    let _ =
        node.transact(&Transaction::delete_prefix("p"), None, key("transaction")).await.unwrap();
    let _ = node.renew_key(&Renewal::new("k", 5), Some(fence()), key("renewal")).await.unwrap();
    let _ = node.delete_counter("n", None, key("counter")).await.unwrap();
    let _ = node.delete_counters("n", None, key("counters")).await.unwrap();

    let remove = Step::Remove { name: "other".into(), force: false };
    let _ = node.courier(&remove, None, key("courier's step")).await.unwrap();
    let request = Request::Write(<_>::default());
    let request = Step::Request { name: "other".into(), epoch: 7, request };
    let _ = node.courier(&request, None, key("courier's request")).await.unwrap();
    claim.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn fingerprints_of_encodings_match_golden_bytes() {
    let node = Cluster::<Store>::start(1).await.take(1);
    write_in_every_way(&node).await;

    let commands = ["command", "fenced command", "leader's command"];
    assert_stored(&node, &commands, "c4f4f89948ae5870ad3417b7e65bf8f9");
    assert_stored(&node, &["large command"], "bbdd39006720cf03d80bc39607005f47");
    assert_stored(&node, &["batch", "leader's batch"], "42e1997a328f058c3efde02e79522083");

    let changes = ["first change", "change", "fenced change"];
    assert_stored(&node, &changes, "cae5992a9f353e46d3d6ca357610ffca");
    assert_stored(&node, &["transaction"], "6e8d5cc7481968a481147c2bf40a07db");
    assert_stored(&node, &["renewal"], "b16516b8876526404fa455e07af1926e");
    assert_stored(&node, &["counter"], "1a04f850625929792290619623e64e95");
    assert_stored(&node, &["counters"], "5be4a81d20ebed788985864de996a633");
    assert_stored(&node, &["courier's step"], "76d1a93dfe395ad170861583a3ac92f7");
    assert_stored(&node, &["courier's request"], "c7e83566a5b7417628ee11a6e266a322");
}

#[tokio::test(start_paused = true)]
async fn supplied_fingerprints_match_golden_bytes() {
    let node = Cluster::<Store>::start(1).await.take(1);
    write_in_every_way(&node.with_fingerprint("request")).await;

    let commands = ["command", "fenced command", "leader's command", "large command"];
    assert_stored(&node, &commands, "da608563417ba04ff8758d0da5464d8d");
    assert_stored(&node, &["batch", "leader's batch"], "cee523001e2f2b5a670c7cca7c44c94b");

    let changes = ["first change", "change", "fenced change"];
    assert_stored(&node, &changes, "b6896c702098e8c6a1d78a3cd00d264c");
    let edits = ["transaction", "renewal", "counter", "counters"];
    assert_stored(&node, &edits, "3d22229bcfb8aef1032ad1fe49c4d42b");
    let steps = ["courier's step", "courier's request"];
    assert_stored(&node, &steps, "01ee439f1b07abca4a158eb8a18facf9");

    let delete = Command::Delete { key: "k".into(), expect: None };
    let _ = node.with_fingerprint("").propose_with(delete, key("empty")).await.unwrap();
    assert_stored(&node, &["empty"], "0a0021a4bdaeb7a2ab15e8cbae20ee13");
}

/// A caller may start to supply fingerprints while its retries are in flight.
#[tokio::test(start_paused = true)]
async fn supplied_fingerprint_matches_equal_write_without_one() {
    let node = Cluster::<Store>::start(1).await.take(1);
    write_in_every_way(&node).await;
    let revision = node.read(Store::revision).await.unwrap();

    write_in_every_way(&node.with_fingerprint("request")).await;
    assert_eq!(node.read(Store::revision).await, Ok(revision));
}

#[tokio::test(start_paused = true)]
async fn fingerprints_of_hash_sets_match_golden_bytes() {
    let node = Cluster::<Sets>::start(1).await.take(1);
    let fence = node.claim("claim", CLAIM_DURATION).await.unwrap().fence().clone();

    let set = || HashSet::from([1, 2, 3]);
    let _ = node.propose_with(set(), key("command")).await.unwrap();
    let _ = node.propose_fenced(fence, set(), key("fenced command")).await.unwrap();
    let _ = node.propose_batch_with([set()], key("batch")).await.unwrap();

    assert_stored(&node, &["command", "fenced command"], "991e1dad154ee53754df736ee35c7260");
    assert_stored(&node, &["batch"], "244b5fc3dc31b404401932136fb03193");
}
