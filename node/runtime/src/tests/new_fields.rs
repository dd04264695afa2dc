//! Tests that a field with `Since` never loses its value in silence before its version.

use crate::session::SessionOptions;
use crate::testing::Cluster;
use crate::{Error, Node, OpenError, ProposeOptions, Since, StateMachine};
use serde::{Deserialize, Serialize};

/// The state, the reply and the cookie. No `on_upgrade` initializes the new field.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Limit(#[serde(with = "Since::<1>")] u8);

impl Limit {
    /// From the limit 2 on, other bytes follow the new field.
    fn reply(limit: u8) -> Vec<(bool, Self)> {
        vec![(true, Self(limit)); limit.max(1).into()]
    }
}

impl StateMachine for Limit {
    type Command = u8;
    type Reply = Vec<(bool, Self)>;
    type Snapshot = Self;

    const STATE_VERSION: u32 = 1;

    fn apply(&mut self, limit: u8) -> Self::Reply {
        self.0 = limit;
        Self::reply(limit)
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

async fn before_upgrade() -> Node<Limit> {
    let cluster = Cluster::new(1).with_options(|_, builder| builder.upgrade_automatically(false));
    cluster.started().await.take(1)
}

#[tokio::test(start_paused = true)]
async fn initial_state_with_set_field_is_refused_only_for_older_data() {
    let new = Cluster::<Limit>::new(1).builder(1).open(Limit(5)).await.unwrap();
    assert_eq!(new.read(Limit::clone).await, Ok(Limit(5)));

    for has_snapshot in [false, true] {
        let cluster = Cluster::<Limit>::new(1);
        let old = cluster.builder(1).declare_state_version(0).open(Limit(0)).await.unwrap();
        let _ = old.propose(0).await.unwrap();
        if has_snapshot {
            old.snapshot().await.unwrap();
        }
        old.shutdown().await;

        let error = cluster.builder(1).open(Limit(5)).await.err().unwrap();
        assert!(matches!(&error, OpenError::State(why) if why.contains("would lose")), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_of_set_field_waits_for_upgrade() {
    let node = before_upgrade().await;
    let _ = node.propose(5).await.unwrap();
    let error = node.snapshot().await.unwrap_err();
    assert!(matches!(&error, Error::Encode(why) if why.contains("would lose")), "{error}");

    node.raise_version(1).await.unwrap();
    node.snapshot().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn retry_gets_whole_reply_or_none() {
    let node = before_upgrade().await;
    let retry = async |limit| {
        let propose = || node.propose_with(limit, ProposeOptions::with_key([limit]));
        assert_eq!(propose().await.unwrap().reply, Limit::reply(limit));
        propose().await.map(|applied| applied.reply)
    };
    assert_eq!(retry(0).await, Ok(Limit::reply(0)));
    assert_eq!(retry(1).await, Ok(Limit::reply(1)));
    assert_eq!(retry(2).await, Err(Error::ReplyLost));
}

#[tokio::test(start_paused = true)]
async fn token_keeps_set_field_beside_older_build() {
    let cluster = Cluster::<Limit>::new(2).encrypted();
    let new = cluster.builder(1).open(Limit::default()).await.unwrap();
    let _old = cluster.builder(2).declare_state_version(0).open(Limit::default()).await.unwrap();

    let sessions = new.sessions(SessionOptions::new("app")).await.unwrap();
    let token = sessions.sealer().seal(&Limit(5)).unwrap();
    assert_eq!(sessions.opener().open(&token).await.map(|it| it.state).ok(), Some(Limit(5)));
    assert_eq!(new.version().await, Ok(0));
}
