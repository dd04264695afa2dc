//! Tests of user sessions on a cluster: tokens that are sealed on one member and opened on another,
//! key rotation, and the revocation of keys and subjects.

use crate::session::{
    KeyState, Opened, Refused, SealError, SessionError, SessionOptions, Sessions,
};
use crate::store::Store;
use crate::testing::{Cluster, wait_until};
use crate::{KeyRing, ReadOptions, Secret};

fn secret(number: u8) -> Secret {
    Secret::generate(&mut |out| out.fill(number))
}

/// Prepares a cluster whose session keys are encrypted with the secret `number`.
fn with_secret(members: u64, number: u8) -> Cluster<Store> {
    let ring = KeyRing::from_secret(secret(number));
    Cluster::new(members).configure(move |config| config.session_secrets = Some(ring.clone()))
}

async fn start() -> Cluster<Store> {
    with_secret(3, 1).started().await
}

async fn sessions(cluster: &Cluster<Store>) -> Vec<Sessions<Store>> {
    let mut all = Vec::new();
    for node in cluster.nodes() {
        all.push(node.sessions(SessionOptions::new("app")).await.unwrap());
    }
    all
}

fn state(opened: Result<Opened<String>, Refused>) -> Result<String, Refused> {
    opened.map(|opened| opened.state)
}

#[tokio::test(start_paused = true)]
async fn token_survives_rotation_until_key_revoked() {
    let cluster = start().await;
    let members = sessions(&cluster).await;
    let token = members[0].sealer().seal(&"ada").unwrap();
    assert_eq!(state(members[2].opener().open(&token).await), Ok("ada".into()));
    assert_eq!(cluster[2].session_keys().rotate().await, Ok(2));
    let opened = members[2].opener().open_linearizable::<String>(&token).await.unwrap();
    assert!(opened.needs_reseal());
    let newer = members[1].sealer().seal(&"eve").unwrap();
    let opened = members[0].opener().open::<String>(&newer).await.unwrap();
    assert!(!opened.needs_reseal());
    let listed = cluster[1].session_keys().list().await.unwrap();
    let states: Vec<_> = listed.iter().map(|key| (key.key, key.state)).collect();
    assert_eq!(states, [(1, KeyState::Retiring), (2, KeyState::Active)]);
    // Revoking the active key rotates the keys first.
    cluster[1].session_keys().revoke(2).await.unwrap();
    assert_eq!(state(members[2].opener().open_linearizable(&newer).await), Err(Refused));
    assert_eq!(state(members[2].opener().open(&token).await), Ok("ada".into()));
    assert!(members[0].sealer().seal(&"bob").is_ok());
    let unknown = cluster[1].session_keys().revoke(9).await;
    assert_eq!(unknown, Err(SessionError::UnknownKey { key: 9 }));
    assert_eq!(members[2].refused(), 1);
}

#[tokio::test(start_paused = true)]
async fn revocation_affects_only_its_subject() {
    let cluster = start().await;
    let members = sessions(&cluster).await;
    let seal = |subject: &[u8]| members[0].sealer().seal_for(subject, &"state").unwrap();
    let (ada, eve) = (seal(b"ada"), seal(b"eve"));
    let anonymous = members[0].sealer().seal(&"state").unwrap();
    cluster[2].revoke_sessions(b"ada").await.unwrap();
    assert!(members[1].opener().open_local::<String>(&ada).is_err(), "where it is applied");
    for member in &members {
        assert_eq!(state(member.opener().open_linearizable(&ada).await), Err(Refused));
        assert!(member.opener().open::<String>(&eve).await.is_ok());
        assert!(member.opener().open::<String>(&anonymous).await.is_ok());
    }
    let again = members[2].sealer().seal_for(b"ada", &"state").unwrap();
    assert!(members[0].opener().open_linearizable::<String>(&again).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn resealed_token_keeps_expiry_and_revocation() {
    let cluster = start().await;
    let members = sessions(&cluster).await;
    let token = members[0].sealer().seal_for(b"ada", &"state").unwrap();
    assert_eq!(cluster[1].session_keys().rotate().await, Ok(2));
    let opened = members[0].opener().open_linearizable::<String>(&token).await.unwrap();
    let resealed = members[0].sealer().reseal(&opened).unwrap();
    let again = members[0].opener().open::<String>(&resealed).await.unwrap();
    assert!(!again.needs_reseal() && again.left_ms <= opened.left_ms);
    // Resealing fails after a revocation of the subject, and after a revocation of the original
    // token's key.
    cluster[1].revoke_sessions(b"ada").await.unwrap();
    assert_eq!(members[0].sealer().reseal(&opened), Err(SealError::Revoked));
    let anonymous = members[0].sealer().seal(&"state").unwrap();
    let opened = members[0].opener().open::<String>(&anonymous).await.unwrap();
    cluster[1].session_keys().revoke(2).await.unwrap();
    assert_eq!(members[0].sealer().reseal(&opened), Err(SealError::Revoked));
}

#[tokio::test(start_paused = true)]
async fn token_is_bound_to_name_purpose_and_cluster() {
    let (cluster, other_cluster) = (start().await, start().await);
    let members = sessions(&cluster).await;
    let token = members[0].sealer().seal(&"ada").unwrap();
    let options = |name: &str, purpose: &str| SessionOptions {
        purpose: purpose.into(),
        ..SessionOptions::new(name)
    };
    for wrong in [options("other", "session"), options("app", "other")] {
        let other = cluster[1].sessions(wrong).await.unwrap();
        assert_eq!(state(other.opener().open(&token).await), Err(Refused));
    }
    // Another cluster has other keys, even with the same names and secrets.
    let other_sessions = sessions(&other_cluster).await;
    assert_eq!(state(other_sessions[0].opener().open(&token).await), Err(Refused));
    assert_eq!(state(members[0].opener().open("nonsense").await), Err(Refused));
}

#[tokio::test(start_paused = true)]
async fn oversized_session_is_rejected() {
    let cluster = start().await;
    let members = sessions(&cluster).await;
    let error = members[0].sealer().seal(&vec![1_u8; 3_100]).unwrap_err();
    let SealError::TooLarge { bytes, limit: 4096 } = error else { panic!("{error}") };
    assert!(bytes > 4096);
    let attributes = "__Host-app=; Path=/; HttpOnly; Secure; SameSite=Lax; Max-Age=43200".len();
    let longest =
        (1..3_100).rev().find_map(|size| members[0].sealer().seal(&vec![1_u8; size]).ok());
    let longest = longest.unwrap().len() + attributes;
    assert!((4_090..=4_096).contains(&longest), "{longest}");
}

#[tokio::test(start_paused = true)]
async fn sessions_without_secret_fail_with_hint() {
    let node = Cluster::<Store>::start(1).await.take(1);
    let refused = node.sessions(SessionOptions::new("app")).await.err().unwrap();
    assert!(refused.to_string().contains("set session_secrets"), "{refused}");
    assert_eq!(node.session_keys().rotate().await, Err(SessionError::NoSecret));
    assert_eq!(node.session_keys().list().await, Ok(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn secret_rotation_rewraps_session_keys() {
    let cluster = start().await;
    let members = sessions(&cluster).await;
    let token = members[0].sealer().seal(&"ada").unwrap();
    let ring = |numbers: &[u8]| -> KeyRing {
        let lines = numbers.iter().map(|number| format!("{}\n", *secret(*number).reveal()));
        lines.collect::<String>().parse().unwrap()
    };
    let new = secret(2).id().to_string();
    for step in [&[1, 2][..], &[2, 1], &[2]] {
        if step == [2] {
            // The keys must be encrypted with the new secret before the old secret is removed.
            let keys = cluster[1].session_keys();
            wait_until(async || keys.list().await.unwrap()[0].secret.as_ref() == Some(&new)).await;
        }
        for node in cluster.nodes() {
            node.change_secrets(ring(step)).await.unwrap();
        }
    }
    cluster[1].session_keys().rotate().await.unwrap();
    for member in &members {
        assert_eq!(state(member.opener().open_linearizable(&token).await), Ok("ada".into()));
    }
}

#[tokio::test(start_paused = true)]
async fn revoked_token_stays_refused_after_restart() {
    let mut cluster = with_secret(1, 1).configure(|config| config.snapshot_entries = 20);
    let node = cluster.open(1).await;
    let before = sessions(&cluster).await.remove(0);
    let token = before.sealer().seal_for(b"ada", &"state").unwrap();
    // The snapshot contains the key but not the revocation of the subject.
    let mut status = node.status();
    let mut applied = 0;
    while applied < 20 {
        node.revoke_sessions(b"eve").await.unwrap();
        applied = status.wait_for(|status| status.applied > applied).await.unwrap().applied;
    }
    // Write nothing else, to avoid a second snapshot.
    status.wait_for(|status| status.snapshot > 0).await.unwrap();
    node.revoke_sessions(b"ada").await.unwrap();
    assert!(before.opener().open_local::<String>(&token).is_err());
    let at_snapshot = status.borrow().snapshot;
    let node = cluster.restart(1).await;
    assert_eq!(node.status().borrow().applied, at_snapshot, "it begins from its snapshot");
    let after = sessions(&cluster).await.remove(0);
    assert!(after.opener().open_local::<String>(&token).is_err());
    assert_eq!(state(after.opener().open(&token).await), Err(Refused));
    let again = after.sealer().seal_for(b"ada", &"state").unwrap();
    assert_eq!(state(after.opener().open(&again).await), Ok("state".into()));
}

#[tokio::test(start_paused = true)]
async fn restore_invalidates_old_tokens() {
    let before = start().await;
    let members = sessions(&before).await;
    let token = members[0].sealer().seal_for(b"ada", &"ada").unwrap();
    let backup = before[2].backup(ReadOptions::default()).await.unwrap();
    // This happens after the backup.
    before[1].revoke_sessions(b"ada").await.unwrap();
    // Restore with the same name and secret, with another name, and with another secret.
    for (cluster, number) in [("local", 1), ("pier", 1), ("local", 2)] {
        let after = with_secret(3, number).configure(|config| config.cluster = cluster.into());
        after.restore(&backup).await.unwrap();
        let after = after.started().await;
        let members = sessions(&after).await;
        assert_eq!(state(members[0].opener().open_linearizable(&token).await), Err(Refused));
        let new = members[1].sealer().seal(&"eve").unwrap();
        assert_eq!(state(members[2].opener().open_linearizable(&new).await), Ok("eve".into()));
        let keys = after[1].session_keys().list().await.unwrap();
        let states: Vec<_> = keys.iter().map(|key| (key.key, key.state)).collect();
        assert_eq!(states, [(1, KeyState::Retiring), (2, KeyState::Active)], "{cluster} {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_key_triggers_catch_up() {
    let cluster = start().await;
    let members = sessions(&cluster).await;
    // Member 3 applies no entries while its disk is stalled.
    cluster[1].transfer(Some(1)).await.unwrap();
    cluster.disk(3).stall();
    for _ in 0..5 {
        cluster[1].session_keys().rotate().await.unwrap();
    }
    let token = members[0].sealer().seal(&"ada").unwrap();
    assert_eq!(state(members[2].opener().open_local(&token)), Err(Refused));
    let opener = members[2].opener();
    let resume = async { cluster.disk(3).resume() };
    assert_eq!(state(tokio::join!(opener.open(&token), resume).0), Ok("ada".into()));
}

#[tokio::test(start_paused = true)]
async fn unknown_revocation_triggers_catch_up() {
    let cluster = start().await;
    let members = sessions(&cluster).await;
    // Member 3 applies no entries while its disk is stalled.
    cluster[1].transfer(Some(1)).await.unwrap();
    cluster.disk(3).stall();
    cluster[1].revoke_sessions(b"ada").await.unwrap();
    let token = members[0].sealer().seal_for(b"ada", &"ada").unwrap();
    // Member 3 has not applied the revocation, so a token that it sealed for this subject now would
    // be invalid.
    assert_eq!(state(members[2].opener().open_local(&token)), Err(Refused));
    let opener = members[2].opener();
    let resume = async { cluster.disk(3).resume() };
    assert_eq!(state(tokio::join!(opener.open(&token), resume).0), Ok("ada".into()));
    let again = members[2].sealer().seal_for(b"ada", &"ada").unwrap();
    assert_eq!(state(members[0].opener().open(&again).await), Ok("ada".into()));
}
