//! Tests that sessions and tickets age while the cluster is off, and that a wrong wall clock costs
//! nothing else.

use super::{HOUR, MINUTE, SECOND, opens, restart_after, seal, sessions, start, wait_until_saved};
use crate::session::TicketError;
use crate::testing::{Cluster, key_ring, wait_until};
use crate::{Clock, Node, ReadOptions};
use holm_store::store::Store;
use std::time::Duration;
use tokio::time::sleep;

const YEAR: Duration = Duration::from_hours(365 * 24);

/// A session and a ticket, which both last for 12 hours.
struct Credentials {
    token: String,
    ticket: String,
}

impl Credentials {
    async fn issue(cluster: &Cluster<Store>) -> Self {
        let ticket = cluster[1].tickets("login").issue(12 * HOUR, b"").await.unwrap();
        Self {
            token: seal(&sessions(&cluster[1]).await, "ada"),
            ticket: ticket.reveal().to_string(),
        }
    }

    /// Returns whether a member accepts the session and the ticket.
    async fn present(&self, cluster: &Cluster<Store>, id: u64) -> [bool; 2] {
        let opened = sessions(&cluster[id]).await.opener().open::<()>(&self.token).await;
        let consumed = cluster[id].tickets("login").consume(&self.ticket, b"browser").await;
        assert!(matches!(consumed, Ok(_) | Err(TicketError::Refused)), "{consumed:?}");
        [opened.is_ok(), consumed.is_ok()]
    }
}

async fn switch_off(cluster: &mut Cluster<Store>, duration: Duration) {
    wait_until_saved(cluster).await;
    restart_after(cluster, [1, 2, 3], duration).await;
    cluster.leader().await;
}

/// Waits for the clock entry that follows a jump of the clocks.
async fn wait_for_entry(node: &Node<Store>) {
    wait_until(async || !node.handle.system.is_isolated()).await;
}

#[tokio::test(start_paused = true)]
async fn credentials_age_by_the_outages_since_their_issue() {
    let mut cluster = start(3).await;
    let mut all = Vec::new();
    for _ in 0..3 {
        all.push(Credentials::issue(&cluster).await);
        switch_off(&mut cluster, 5 * HOUR).await;
    }

    for id in 1..=3 {
        assert_eq!(cluster[id].tickets("login").count_valid().await, Ok(2));
        let opener = sessions(&cluster[id]).await.opener();
        let hours_left = [0, 1, 2].map(|number| {
            let opened = opener.open_local::<()>(&all[number].token);
            opened.map_or(0, |opened| opened.left_ms.div_ceil(3_600_000))
        });
        assert_eq!(hours_left, [0, 2, 7], "member {id}");
    }
    assert_eq!(all[0].present(&cluster, 2).await, [false; 2]);
    assert_eq!(all[1].present(&cluster, 3).await, [true; 2]);
}

#[tokio::test(start_paused = true)]
async fn retries_of_a_ticket_age_only_by_the_outages_since_its_use() {
    let mut cluster = start(3).await;
    let credentials = Credentials::issue(&cluster).await;
    switch_off(&mut cluster, HOUR).await;
    assert_eq!(credentials.present(&cluster, 1).await, [true; 2]);
    assert_eq!(credentials.present(&cluster, 2).await, [true; 2], "a retry");

    switch_off(&mut cluster, HOUR).await;
    assert_eq!(credentials.present(&cluster, 3).await, [true, false]);
}

#[tokio::test(start_paused = true)]
async fn login_at_a_cut_off_member_keeps_its_age_after_contact() {
    let mut cluster = start(3).await;
    sessions(&cluster[1]).await;
    wait_until_saved(&cluster).await;
    cluster.isolate(1);
    restart_after(&mut cluster, [1, 2, 3], HOUR).await;
    let login = seal(&sessions(&cluster[1]).await, "ada");

    restart_after(&mut cluster, [1, 2, 3], 5 * HOUR).await;
    cluster.leader().await;
    cluster.heal();
    cluster[1].handle.catch_up().await.unwrap();

    let opened = sessions(&cluster[1]).await.opener().open_local::<()>(&login).unwrap();
    assert_eq!((opened.left_ms + 1_800_000) / 3_600_000, 7);
}

#[tokio::test(start_paused = true)]
async fn token_from_after_the_last_entry_ages_too() {
    let mut cluster = start(3).await;
    let member = sessions(&cluster[1]).await;
    wait_until_saved(&cluster).await;

    // The token gets a later log time than any entry.
    sleep(SECOND).await;
    let token = seal(&member, "ada");

    restart_after(&mut cluster, [1, 2, 3], 13 * HOUR).await;
    let early = seal(&sessions(&cluster[1]).await, "bob");
    cluster.leader().await;
    for id in 1..=3 {
        let opener = sessions(&cluster[id]).await.opener();
        assert!(opener.open::<()>(&token).await.is_err(), "member {id}");
        assert!(opener.open::<()>(&early).await.is_ok(), "member {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn credentials_age_without_a_quorum() {
    let mut cluster = start(3).await;
    let credentials = Credentials::issue(&cluster).await;
    cluster.stop([2, 3]).await;
    wait_until(async || cluster[1].status_now().leader.is_none()).await;

    cluster.clock(1).advance(13 * HOUR);
    cluster.open(2).await;
    cluster.leader().await;
    assert_eq!(credentials.present(&cluster, 1).await, [false; 2]);
    assert!(!credentials.present(&cluster, 2).await[1], "the refusal is replicated");
}

#[tokio::test(start_paused = true)]
async fn login_at_a_cut_off_member_ages_while_it_is_off() {
    let mut cluster = start(3).await;
    sessions(&cluster[1]).await;
    wait_until_saved(&cluster).await;
    cluster.isolate(1);
    restart_after(&mut cluster, [1], YEAR).await;

    let login = seal(&sessions(&cluster[1]).await, "ada");
    for is_valid in [true, false] {
        restart_after(&mut cluster, [1], 7 * HOUR).await;
        assert_eq!(opens(&sessions(&cluster[1]).await, &login), is_valid);
    }
}

#[tokio::test(start_paused = true)]
async fn absence_of_one_member_ages_nothing() {
    let mut cluster = start(3).await;
    let credentials = Credentials::issue(&cluster).await;
    wait_until_saved(&cluster).await;
    cluster.kill(3);
    cluster.leader().await;

    cluster.advance_clocks(7 * HOUR);
    wait_for_entry(&cluster[1]).await;
    restart_after(&mut cluster, [3], 7 * HOUR).await;
    assert_eq!(credentials.present(&cluster, 3).await, [true; 2]);
}

#[tokio::test(start_paused = true)]
async fn outage_right_after_a_late_entry_counts() {
    let mut cluster = start(3).await;
    let [_, follower, _] = cluster.leader_and_followers().await;
    let credentials = Credentials::issue(&cluster).await;
    wait_until_saved(&cluster).await;

    // The follower confirms its state before the leader's next entry arrives, late but not lost.
    let system = &cluster[follower].handle.system;
    cluster.advance_clocks(2 * MINUTE);
    system.confirm_current(cluster.clock(follower).now());
    wait_for_entry(&cluster[follower]).await;
    let later = Credentials::issue(&cluster).await;

    switch_off(&mut cluster, 13 * HOUR).await;
    assert_eq!(credentials.present(&cluster, follower).await, [false; 2]);
    assert_eq!(later.present(&cluster, follower).await, [false; 2]);
}

#[tokio::test(start_paused = true)]
async fn restart_of_a_restored_cluster_ages_nothing() {
    let source = start(1).await;
    let backup = source[1].backup(ReadOptions::default()).await.unwrap();
    let cluster =
        Cluster::<Store>::new(3).configure(|config| config.session_secrets = Some(key_ring()));
    cluster.restore(&backup).await.unwrap();
    let mut cluster = cluster.started().await;

    let credentials = Credentials::issue(&cluster).await;
    switch_off(&mut cluster, SECOND).await;
    assert_eq!(credentials.present(&cluster, 2).await, [true; 2]);
}

#[tokio::test(start_paused = true)]
async fn clock_that_was_wrong_once_spares_claims_keys_and_new_credentials() {
    let wrong_clocks: [fn(Duration) -> Duration; 2] = [|_| Duration::ZERO, |now| now + 5 * YEAR];
    for wrong_clock in wrong_clocks {
        let mut cluster = start(3).await;
        Credentials::issue(&cluster).await;
        let _claim = cluster[1].claim("lock", 10 * MINUTE).await.unwrap();
        let keys = cluster[1].session_keys().list().await.unwrap();

        let right_time = cluster.clock(1).wall_time();
        let set_clocks = |cluster: &Cluster<Store>, time| {
            (1..=3).for_each(|id| cluster.clock(id).set_wall_time(time));
        };
        wait_until_saved(&cluster).await;
        (1..=3).for_each(|id| cluster.kill(id));
        set_clocks(&cluster, wrong_clock(right_time));
        restart_after(&mut cluster, [1, 2, 3], Duration::ZERO).await;
        cluster.leader().await;

        let before_correction = Credentials::issue(&cluster).await;
        set_clocks(&cluster, right_time + MINUTE);
        let after_correction = Credentials::issue(&cluster).await;
        let unused = Credentials::issue(&cluster).await;
        switch_off(&mut cluster, HOUR).await;

        assert_eq!(before_correction.present(&cluster, 2).await, [true; 2]);
        assert_eq!(after_correction.present(&cluster, 3).await, [true; 2]);
        assert!(cluster[2].holder(b"lock").is_some());
        assert_eq!(cluster[1].session_keys().list().await.unwrap(), keys);

        switch_off(&mut cluster, 12 * HOUR).await;
        assert_eq!(unused.present(&cluster, 1).await, [false; 2]);
    }
}
