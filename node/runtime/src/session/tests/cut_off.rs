//! Tests of the isolation limit: a member without contact stops opening the sessions that may have
//! been revoked, and a member with contact never does.

use super::{MINUTE, SECOND, opens, restart_after, seal, sessions, start, wait_until_saved};
use crate::Clock;
use crate::cluster::members::{Change, Promotion};
use crate::session::{Refused, SealError, SessionOptions};
use crate::testing::{Cluster, Medium, key_ring, public, wait_until};
use holm_store::store::Store;
use std::time::Duration;
use tokio::time::{Instant, sleep};

#[tokio::test(start_paused = true)]
async fn cut_off_member_opens_only_later_logins() {
    for is_leader in [true, false] {
        let cluster = start(3).await;
        let [leader, follower, other] = cluster.leader_and_followers().await;
        let id = if is_leader { leader } else { follower };
        let member = sessions(&cluster[id]).await;
        let valid = seal(&member, "eve");
        let mut revoked = seal(&member, "ada");

        cluster.isolate(id);
        sleep(10 * SECOND).await;
        cluster[other].revoke_sessions(b"ada").await.unwrap();

        // Neither a refresh nor a reseal carries the session past the limit.
        cluster.clock(id).advance(4 * MINUTE);
        let opened = member.opener().open::<()>(&revoked).await.unwrap();
        let resealed = member.sealer().reseal(&opened).unwrap();
        revoked = seal(&member, "ada");
        cluster.clock(id).advance(MINUTE);
        assert_eq!([&revoked, &resealed, &valid].map(|token| opens(&member, token)), [false; 3]);
        assert_eq!(member.sealer().reseal(&opened), Err(SealError::Revoked));

        let asked_at = Instant::now();
        assert_eq!(member.opener().open_if_decidable::<()>(&valid).await, Ok(None));
        assert_eq!(asked_at.elapsed(), Duration::ZERO, "no request waits for a timeout");

        let login = member.opener().open::<()>(&seal(&member, "bob")).await.unwrap();
        let login = member.sealer().reseal(&login).unwrap();
        assert!(opens(&member, &login));

        cluster.heal();
        wait_until(async || opens(&member, &valid)).await;
        assert!(opens(&member, &login));
        assert_eq!(member.opener().open_if_decidable::<()>(&revoked).await, Err(Refused));

        // The login may have been revoked by the time of the next isolation.
        cluster.isolate(id);
        cluster.clock(id).advance(6 * MINUTE);
        assert!(!opens(&member, &login));
    }
}

#[tokio::test(start_paused = true)]
async fn only_one_request_waits_for_contact() {
    let mut cluster = start(3).await;
    let token = seal(&sessions(&cluster[1]).await, "ada");
    wait_until_saved(&cluster).await;
    cluster.isolate(1);
    restart_after(&mut cluster, [1], 10 * MINUTE).await;
    let member = sessions(&cluster[1]).await;

    for waits in [true, false] {
        let asked_at = Instant::now();
        assert_eq!(member.opener().open_if_decidable::<()>(&token).await, Ok(None));
        assert_eq!(asked_at.elapsed() > Duration::ZERO, waits);
    }
}

#[tokio::test(start_paused = true)]
async fn limit_holds_for_sessions_that_are_shorter() {
    let cluster = start(3).await;
    let member =
        cluster[1].sessions(SessionOptions::new("app").with_life(3 * MINUTE)).await.unwrap();
    let mut token = seal(&member, "ada");
    cluster.isolate(1);

    for is_opened in [true, true, false] {
        cluster.clock(1).advance(2 * MINUTE);
        assert_eq!(opens(&member, &token), is_opened);
        token = seal(&member, "ada");
    }
}

#[tokio::test(start_paused = true)]
async fn cut_off_members_refuse_each_others_logins() {
    let cluster = start(3).await;
    let members = [sessions(&cluster[1]).await, sessions(&cluster[2]).await];
    cluster.isolate(1);
    cluster.isolate(2);

    // The isolation has lasted for a while, so no confirmation is still in transit.
    sleep(SECOND).await;
    cluster.advance_clocks(6 * MINUTE);

    let login = seal(&members[0], "ada");
    assert_eq!(members.each_ref().map(|member| opens(member, &login)), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn restarts_do_not_extend_the_limit() {
    let mut cluster = start(3).await;
    let token = seal(&sessions(&cluster[1]).await, "ada");
    wait_until_saved(&cluster).await;

    // Healthy members save nothing, so after an hour only the log tells of the recent contact.
    for _ in 0..60 {
        cluster.advance_clocks(MINUTE);
        for id in 1..=3 {
            cluster.clock(id).set_wall_time(cluster.clock(id).wall_time() + MINUTE);
        }
        sleep(SECOND / 2).await;
    }
    wait_until_saved(&cluster).await;
    cluster.isolate(1);

    // No run is long enough for a save.
    let mut opened = Vec::new();
    for _ in 0..4 {
        restart_after(&mut cluster, [1], 100 * SECOND).await;
        opened.push(opens(&sessions(&cluster[1]).await, &token));
    }
    assert_eq!(opened, [true, true, false, false]);

    let login = seal(&sessions(&cluster[1]).await, "bob");
    restart_after(&mut cluster, [1], MINUTE).await;
    assert!(opens(&sessions(&cluster[1]).await, &login));
}

#[tokio::test(start_paused = true)]
async fn member_with_a_wrong_clock_is_cut_off_until_contact() {
    let wrong_clocks: [fn(Duration) -> Duration; 2] = [|_| Duration::ZERO, |now| now - 60 * MINUTE];
    for wrong_clock in wrong_clocks {
        let mut cluster = start(3).await;
        let token = seal(&sessions(&cluster[1]).await, "ada");
        wait_until_saved(&cluster).await;

        cluster.isolate(1);
        cluster.kill(1);
        cluster.clock(1).set_wall_time(wrong_clock(cluster.clock(1).wall_time()));
        let member = sessions(&cluster.restart(1).await).await;
        let login = seal(&member, "bob");
        assert_eq!([&token, &login].map(|token| opens(&member, token)), [false, true]);

        cluster.heal();
        wait_until(async || opens(&member, &token)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_is_never_cut_off() {
    let cluster = public::Cluster::start(3, Store::default).await;
    let options = SessionOptions::new("app").with_isolation_limit(2 * MINUTE);
    let mut members = Vec::new();
    for id in 1..=3 {
        members.push(cluster.node(id).sessions(options.clone()).await.unwrap());
    }

    let token = seal(&members[0], "ada");
    for round in 0..100 {
        cluster.advance(37 * SECOND).await;
        assert!(members.iter().all(|member| opens(member, &token)), "round {round}");
    }
}

#[tokio::test(start_paused = true)]
async fn learner_with_slow_heartbeats_is_never_cut_off() {
    let mut cluster = Cluster::<Store>::new(1).configure(|config| {
        config.tick = SECOND / 2;
        config.heartbeat_ticks = 240;
        config.election_ticks = 480;
        config.request_timeout = 10 * MINUTE;
        config.session_secrets = Some(key_ring());
    });
    let mut status = cluster.open(1).await.status();
    status.wait_for(|status| status.leader.is_some()).await.unwrap();
    let new = cluster.open_new(2, Medium::Simulated).await;
    cluster[1]
        .change_members(Change::Add { new, votes: Promotion::WhenPromoted }, None)
        .await
        .unwrap();

    let token = seal(&sessions(&cluster[1]).await, "ada");
    let learner = sessions(&cluster[2]).await;
    learner.opener().open::<()>(&token).await.unwrap();
    for round in 0..100 {
        sleep(7 * SECOND).await;
        assert!(opens(&learner, &token), "round {round}");
    }
}

#[tokio::test(start_paused = true)]
async fn single_member_is_never_cut_off() {
    let mut cluster = start(1).await;
    let member = sessions(&cluster[1]).await;
    let token = seal(&member, "ada");
    cluster.clock(1).advance(60 * MINUTE);
    assert!(opens(&member, &token), "after a suspension");

    wait_until_saved(&cluster).await;
    cluster.kill(1);
    cluster.clock(1).set_wall_time(Duration::ZERO);
    assert!(opens(&sessions(&cluster.restart(1).await).await, &token));
}
