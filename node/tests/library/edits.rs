//! A test for each row of the upgrade guide's table of edits.

mod builds;
#[cfg(feature = "server")]
mod remote;

use builds::{new, old};
use holm::session::SessionOptions;
use holm::testing::Cluster;
use holm::{Error, Node, ProposeOptions};

/// The old encoding of a rule with these ports is also the new encoding of another rule.
const AMBIGUOUS: &[u8] = &[1, 7];

fn old_put(ports: &[u8]) -> old::Request {
    old::Request::Put(old::rule(ports))
}

fn new_put(ports: &[u8]) -> new::Request {
    new::Request::Put(new::rule(ports))
}

fn timed_rule() -> new::Rule {
    new::Rule { hours: 2, ports: vec![7] }
}

fn assert_not_upgraded<T: std::fmt::Debug>(result: Result<T, Error>) {
    let error = result.unwrap_err();
    assert!(matches!(error, Error::NotUpgraded { needed: 2, version: 1, .. }), "{error}");
    assert!(error.to_string().contains("new::Request"), "{error}");
}

/// Starts two members, and restarts the second as the new build.
async fn begin_upgrade() -> (Cluster<old::Gate>, Node<new::Gate>) {
    let mut cluster = Cluster::start(2, old::Gate::default).await;
    let node = cluster.restart_as(2, |_| new::Gate::default()).await;
    (cluster, node)
}

async fn finish_upgrade(cluster: &mut Cluster<old::Gate>) -> Node<new::Gate> {
    let node = cluster.restart_as(1, |_| new::Gate::default()).await;
    node.raise_version(2).await.unwrap();
    node
}

#[tokio::test(start_paused = true)]
async fn new_variant_waits_for_version() {
    let (mut cluster, node) = begin_upgrade().await;
    assert_not_upgraded(node.propose(new::Request::Ping).await);

    finish_upgrade(&mut cluster).await;
    assert_eq!(node.propose(new::Request::Ping).await.unwrap().reply, new::Request::Ping);
}

#[tokio::test(start_paused = true)]
async fn field_in_state_and_event_allows_going_back() {
    let (mut cluster, node) = begin_upgrade().await;
    let _ = node.propose(new_put(&[22])).await.unwrap();
    node.snapshot().await.unwrap();

    let mut events = cluster.restart(2).await.subscribe(|gate| &gate.audit, 0).unwrap();
    assert_eq!(events.next().await.unwrap().unwrap().value, old::rule(&[22]));
}

#[tokio::test(start_paused = true)]
async fn field_in_command_needs_version_only_if_set() {
    let (mut cluster, node) = begin_upgrade().await;
    let _ = cluster.node(1).propose(old_put(AMBIGUOUS)).await.unwrap();
    let _ = node.propose_batch([new_put(&[22])]).await.unwrap();
    assert_not_upgraded(node.propose(new::Request::Put(timed_rule())).await);
    assert_not_upgraded(node.propose(new_put(AMBIGUOUS)).await);
    let rules = cluster.node(1).read(old::Gate::rules).await.unwrap();
    assert_eq!(rules, [old::rule(AMBIGUOUS), old::rule(&[22])]);

    let node = finish_upgrade(&mut cluster).await;
    let _ = node.propose(new::Request::Put(timed_rule())).await.unwrap();
    let rules = node.read(new::Gate::rules).await.unwrap();
    assert_eq!(rules, [new::rule(AMBIGUOUS), new::rule(&[22]), timed_rule()]);
}

#[tokio::test(start_paused = true)]
async fn field_in_reply_survives_retry_in_other_build() {
    let (mut cluster, node) = begin_upgrade().await;
    let key = ProposeOptions::with_key;
    let first = node.propose_with(new_put(&[22]), key("a")).await.unwrap();
    node.snapshot().await.unwrap();

    let node = cluster.restart(2).await;
    let retry = node.propose_with(old_put(&[22]), key("a")).await.unwrap();
    assert_eq!((retry.index, retry.reply), (first.index, old_put(&[22])));

    let first = node.propose_with(old_put(AMBIGUOUS), key("b")).await.unwrap();
    cluster.restart_as(2, |_| new::Gate::default()).await;
    let node = finish_upgrade(&mut cluster).await;
    let retry = node.propose_with(new_put(AMBIGUOUS), key("b")).await.unwrap();
    assert_eq!((retry.index, retry.reply), (first.index, new_put(AMBIGUOUS)));
}

#[tokio::test(start_paused = true)]
async fn field_in_cookie_keeps_sessions_valid() {
    let (mut cluster, node) = begin_upgrade().await;
    let on_old = cluster.node(1).sessions(SessionOptions::new("app")).await.unwrap();
    let on_new = node.sessions(SessionOptions::new("app")).await.unwrap();
    let early = on_new.sealer().seal(&new::rule(AMBIGUOUS)).unwrap();
    assert_eq!(on_old.opener().open(&early).await.map(|it| it.state), Ok(old::rule(AMBIGUOUS)));

    finish_upgrade(&mut cluster).await;
    assert_eq!(node.version().await, Ok(2));
    let late = on_new.sealer().seal(&timed_rule()).unwrap();
    assert_eq!(on_new.opener().open(&early).await.map(|it| it.state), Ok(new::rule(AMBIGUOUS)));
    assert_eq!(on_new.opener().open(&late).await.map(|it| it.state), Ok(timed_rule()));
}

#[tokio::test(start_paused = true)]
async fn field_in_cookie_needs_no_manual_upgrade() {
    let cluster = holm_runtime::testing::Cluster::<new::Gate>::new(1)
        .configure(|config| config.session_secrets = Some(holm_runtime::testing::key_ring()));
    let builder = cluster.builder(1).upgrade_automatically(false);
    let node = builder.open(new::Gate::default()).await.unwrap();
    let sessions = node.sessions(SessionOptions::new("app")).await.unwrap();

    let token = sessions.sealer().seal(&timed_rule()).unwrap();
    assert_eq!(sessions.opener().open(&token).await.map(|it| it.state), Ok(timed_rule()));
    assert_eq!(node.version().await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn behaviour_changes_at_one_entry() {
    let (mut cluster, second) = begin_upgrade().await;
    let _ = second.propose_batch(vec![new_put(&[22]); 5]).await.unwrap();
    let first = finish_upgrade(&mut cluster).await;
    let _ = first.propose_batch(vec![new_put(&[22]); 5]).await.unwrap();

    for node in [first, second] {
        assert_eq!(node.read(|gate| gate.rules().len()).await, Ok(3 + 5));
    }
}

#[tokio::test(start_paused = true)]
async fn initial_state_has_no_effect_on_restart_or_join() {
    let capacity = |gate: &new::Gate| gate.audit.capacity();
    let mut cluster = Cluster::start(3, old::Gate::default).await;
    cluster.isolate(3);
    let alone = cluster.restart_as(3, |_| new::Gate::default()).await;
    assert_eq!(alone.read_local(capacity).await.unwrap().value, 3);

    cluster.heal();
    let joined = cluster.add_member_as(|_| new::Gate::default()).await;
    assert_eq!(joined.read(capacity).await, Ok(3));
    let joined = cluster.restart_as(4, |_| new::Gate::default()).await;
    assert_eq!(joined.read(capacity).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn initial_state_includes_fields_of_later_versions() {
    let seeded = |hours| {
        let mut gate = new::Gate::default();
        gate.audit.push(new::Rule { hours, ..timed_rule() });
        gate
    };

    let mut cluster = Cluster::start(1, move || seeded(2)).await;
    let restarted = cluster.restart_as(1, |_| seeded(9)).await;
    let joined = cluster.add_member_as(|_| seeded(9)).await;
    for node in [restarted, joined] {
        assert_eq!(node.read(new::Gate::rules).await.unwrap(), [timed_rule()]);
    }
}

#[tokio::test(start_paused = true)]
async fn member_with_other_initial_state_is_promoted_after_its_copy() {
    let mut cluster = Cluster::start(1, old::Gate::default).await;
    let joined = cluster.add_member_as(|_| new::Gate::default()).await;
    let promoted_at = joined.members().await.unwrap().index;
    assert!((1..promoted_at).contains(&joined.status_now().snapshot));
}

#[tokio::test(start_paused = true)]
async fn founders_with_different_initial_states_agree() {
    let new_state = |id, _: &_| old::Gate { audit: holm::Outbox::with_capacity(1_usize << id) };
    let cluster = Cluster::builder(3).start(new_state).await;
    for id in 1..=3 {
        let _ = cluster.node(id).propose(old_put(&[22])).await.unwrap();
    }
    assert!(cluster.node(1).verify().await.unwrap().all_match());
}

#[tokio::test(start_paused = true)]
async fn recovery_keeps_initial_state() {
    let cluster = holm_runtime::testing::Cluster::<old::Gate>::start(2).await;
    let _ = cluster[1].propose(old_put(&[22])).await.unwrap();
    cluster.stop([1, 2]).await;
    cluster.plan_recovery(1, &[1]).await.unwrap().execute().await.unwrap();
    cluster.env(1).disk.remove("initial-state").unwrap();

    let edited = old::Gate { audit: holm::Outbox::with_capacity(9) };
    let node = cluster.builder(1).open(edited).await.unwrap();
    assert_eq!(node.read(|gate| gate.audit.capacity()).await, Ok(3));
}
