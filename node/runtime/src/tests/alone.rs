//! Tests of a member that starts or runs without a quorum.

use crate::Node;
use crate::session::{SealError, SessionOptions, Sessions};
use crate::store::{Command, Store};
use crate::testing::{Cluster, key_ring, wait_until};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

fn unstarted() -> Cluster<Store> {
    Cluster::new(3).configure(|config| config.session_secrets = Some(key_ring()))
}

async fn sessions(node: &Node<Store>) -> Sessions<Store> {
    node.sessions(SessionOptions::new("app")).await.unwrap()
}

fn seal(sessions: &Sessions<Store>, user: &str) -> String {
    sessions.sealer().seal_for(user.as_bytes(), &()).unwrap()
}

fn opens(sessions: &Sessions<Store>, token: &str) -> bool {
    sessions.opener().open_local::<()>(token).is_ok()
}

async fn boot_alone(cluster: &mut Cluster<Store>, id: u64) -> Node<Store> {
    cluster.kill(id);
    cluster.isolate(id);
    cluster.restart(id).await
}

#[tokio::test(start_paused = true)]
async fn first_member_gets_its_session_key_later() {
    let mut cluster = unstarted();
    let first = sessions(&cluster.open(1).await).await;
    assert_eq!(first.sealer().seal(&()), Err(SealError::NoKey));
    assert!(!opens(&first, &"A".repeat(100)));

    cluster.open(2).await;
    cluster.open(3).await;
    wait_until(async || first.sealer().seal(&()).is_ok()).await;
    assert!(opens(&sessions(&cluster[2]).await, &seal(&first, "ada")));
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_revocation_blocks_only_its_subject() {
    let mut cluster = unstarted().started().await;
    let id = cluster.leader().await;
    let before = sessions(&cluster[id]).await;
    let tokens = ["ada", "eve"].map(|user| seal(&before, user));

    cluster.isolate(id);
    cluster[id].revoke_sessions(b"eve").await.unwrap_err();
    let node = boot_alone(&mut cluster, id).await;

    // Even new options don't make the call wait for a leader.
    let options = SessionOptions { rotation: 48 * HOUR, ..SessionOptions::new("app") };
    let after = timeout(SECOND, node.sessions(options)).await.unwrap().unwrap();
    assert!(node.may_be_behind_previous_run());
    assert_eq!(tokens.each_ref().map(|token| opens(&after, token)), [true, false]);

    cluster.heal();
    wait_until(async || !node.may_be_behind_previous_run()).await;
    assert!(opens(&after, &tokens[1]), "the new leader has dropped the revocation");
}

#[tokio::test(start_paused = true)]
async fn tokens_expire_in_isolation_across_restarts() {
    let mut cluster = unstarted().started().await;
    let options = || SessionOptions::new("app").with_isolation_limit(Duration::MAX);
    let mut tokens = vec![seal(&sessions(&cluster[1]).await, "ada")];
    sleep(2 * SECOND).await;

    // A token lasts for 12 hours.
    for expected in [&[true][..], &[false, true], &[false, false, true]] {
        let alone = boot_alone(&mut cluster, 1).await.sessions(options()).await.unwrap();
        cluster.clock(1).advance(7 * HOUR);
        sleep(62 * SECOND).await;

        let opened: Vec<_> = tokens.iter().map(|token| opens(&alone, token)).collect();
        assert_eq!(opened, expected);
        tokens.push(seal(&alone, "ada"));
    }
}

#[tokio::test(start_paused = true)]
async fn expired_tokens_stay_refused_when_log_time_goes_back() {
    let mut cluster = unstarted().started().await;
    let before = sessions(&cluster[1]).await;
    let old = seal(&before, "ada");
    sleep(2 * SECOND).await;
    let _ = cluster[1].propose(Command::Add { name: "sum".into(), by: 1 }).await.unwrap();

    // Without a quorum, the member's clock runs on while log time stands still.
    cluster.stop([2, 3]).await;
    wait_until(async || cluster[1].status_now().leader.is_none()).await;
    let recent = seal(&before, "bob");
    cluster.clock(1).advance(13 * HOUR);
    assert!(!opens(&before, &recent));

    cluster.open(2).await;
    cluster.open(3).await;
    cluster[2].read(|_| ()).await.unwrap();
    let fresh = seal(&sessions(&cluster[2]).await, "eve");
    let _ = cluster[1].propose(Command::Add { name: "sum".into(), by: 1 }).await.unwrap();
    cluster[1].handle.catch_up().await.unwrap();
    let opened = |sessions| [&old, &recent, &fresh].map(|token| opens(sessions, token));
    assert_eq!(opened(&before), [false, false, true]);

    sleep(3 * SECOND).await;
    let after = sessions(&boot_alone(&mut cluster, 1).await).await;
    assert_eq!(opened(&after), [false, false, true]);
}

#[tokio::test(start_paused = true)]
async fn short_runs_add_up_to_the_lifetime_of_a_token() {
    let options = || SessionOptions { life: 100 * SECOND, ..SessionOptions::new("app") };
    for (is_clean_stop, runs) in [(true, 4), (false, 6)] {
        let mut cluster = unstarted().started().await;
        let token = seal(&cluster[1].sessions(options()).await.unwrap(), "ada");
        sleep(2 * SECOND).await;

        boot_alone(&mut cluster, 1).await;
        for run in 0..runs {
            let alone = cluster[1].sessions(options()).await.unwrap();
            assert!(run > 3 || opens(&alone, &token), "run {run}");
            sleep(30 * SECOND).await;

            if !is_clean_stop {
                cluster.kill(1);
            }
            cluster.restart(1).await;
        }
        assert!(!opens(&cluster[1].sessions(options()).await.unwrap(), &token), "{runs} runs");
    }
}

#[tokio::test(start_paused = true)]
async fn power_cut_under_load_keeps_all_but_two_seconds() {
    const WRITES_PER_SECOND: u32 = 20;
    let mut cluster = Cluster::<Store>::start(3).await;

    for id in 1..=3 {
        let mut indexes = Vec::new();
        for _ in 0..4 * WRITES_PER_SECOND {
            let add = Command::Add { name: "sum".into(), by: 1 };
            indexes.push(cluster[id].propose(add).await.unwrap().index);
            sleep(SECOND / WRITES_PER_SECOND).await;
        }

        let read = boot_alone(&mut cluster, id).await.read_local(|_| ()).await.unwrap();
        assert!(read.index >= indexes[indexes.len() / 2], "member {id}: {read:?}");
        cluster.heal();
        cluster.leader().await;
    }
}
