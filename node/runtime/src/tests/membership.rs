//! Adding, removing and replacing members through the library.

use crate::join::{JoinError, JoinTicket, join};
use crate::members::{
    Change, ChangeOptions, IncarnationNumber, MemberRole, Members, MembershipError, NewMember,
    Promotion, Refusal, Risk, StorageKind,
};
use crate::testing::{
    Cluster, Counter, Medium, TIMEOUT, is_connected, wait_for_status, wait_until,
};
use crate::topology::Member;
use crate::{Config, Index, Node, Stop};
use std::time::Duration;

/// Waits until the membership, as read on `node`, satisfies `condition`.
async fn wait_for_members(node: &Node<Counter>, condition: impl Fn(&Members) -> bool) -> Members {
    let mut members = Members::default();
    wait_until(async || {
        members = node.members().await.unwrap();
        condition(&members)
    })
    .await;
    members
}

async fn refused(node: &Node<Counter>, change: Change) -> Refusal {
    match node.change_members(change, None).await {
        Err(MembershipError::Refused(refusal)) => refusal,
        other => panic!("{other:?}"),
    }
}

/// Presents `ticket` to member 3 from the machine `id`, and returns the reason of a refusal.
async fn try_join(cluster: &Cluster<Counter>, id: u64, ticket: &JoinTicket) -> Result<(), String> {
    let addresses = [cluster.address(3)];
    match join(&mut cluster.config(id), &cluster.env(id), ticket, &addresses, TIMEOUT).await {
        Ok(_) => Ok(()),
        Err(JoinError::Refused { why }) => Err(why),
        Err(other) => panic!("{other:?}"),
    }
}

fn roles(members: &Members) -> Vec<(u64, MemberRole)> {
    members.members.iter().map(|member| (member.node, member.standing)).collect()
}

fn voters(nodes: &[u64]) -> Vec<(u64, MemberRole)> {
    nodes.iter().map(|node| (*node, MemberRole::Voter)).collect()
}

#[tokio::test(start_paused = true)]
async fn added_learner_is_promoted_after_catch_up() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let before = cluster[1].members().await.unwrap();
    assert_eq!(roles(&before), voters(&[1, 2, 3]));
    let follower = 1 + cluster.leader().await % 3;
    let new = cluster.open_new(4, Medium::Simulated).await;
    let incarnation = new.incarnation;
    let add = Change::Add { new, votes: Promotion::OnceCaughtUp };
    // A follower forwards the change to the leader.
    let index = cluster[follower].change_members(add, None).await.unwrap();
    assert!(index.0 > before.index);
    let all = wait_for_members(&cluster[4], |it| roles(it) == voters(&[1, 2, 3, 4])).await;
    assert_eq!(all.members[3].incarnation, incarnation);
    let _ = cluster[4].propose(5).await.unwrap();
    assert_eq!(cluster[4].read(|counter| counter.0).await.unwrap(), 5);
}

#[tokio::test(start_paused = true)]
async fn promote_demote_and_remove_take_effect() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let new = cluster.open_new(4, Medium::Simulated).await;
    let add = Change::Add { new, votes: Promotion::WhenPromoted };
    cluster[1].change_members(add, None).await.unwrap();
    let caught_up = |membership: &Members| {
        membership.members.iter().any(|member| member.node == 4 && member.trails == Some(0))
    };
    let membership = wait_for_members(&cluster[2], caught_up).await;
    assert_eq!(membership.members[3].standing, MemberRole::Learner);
    cluster[2].change_members(Change::Promote { node: 4 }, None).await.unwrap();
    let nothing = Refusal::Nothing { node: 4, standing: MemberRole::Voter };
    assert_eq!(refused(&cluster[2], Change::Promote { node: 4 }).await, nothing);
    cluster[3].change_members(Change::Demote { node: 4 }, None).await.unwrap();
    let membership = cluster[1].members().await.unwrap();
    assert_eq!(membership.members[3].standing, MemberRole::Learner);

    cluster[4].change_members(Change::Remove { node: 4 }, None).await.unwrap();
    let stop = cluster[4].stopped().await;
    assert!(matches!(stop, Stop::Removed(_)), "{stop:?}");
    assert_eq!(roles(&cluster[1].members().await.unwrap()), voters(&[1, 2, 3]));
    assert_eq!(
        refused(&cluster[2], Change::Remove { node: 4 }).await,
        Refusal::Unknown { node: 4 }
    );
}

#[tokio::test(start_paused = true)]
async fn replace_updates_voter_settings() {
    let cluster = Cluster::<Counter>::on(Medium::Memory, 3).started().await;
    let before = cluster[1].members().await.unwrap().members[2].clone();
    let moved = Member { weight: 5, ..Member::new(3, "local", Some("moved.test:7600".into())) };
    let (incarnation, storage) = (before.incarnation, before.storage);
    let new = NewMember { incarnation, member: moved.clone(), storage };
    cluster[2].change_members(Change::Replace { new: new.clone() }, None).await.unwrap();
    let membership = wait_for_members(&cluster[3], |membership| {
        membership.members.get(2).is_some_and(|entry| entry.weight == 5)
    })
    .await;
    let after = &membership.members[2];
    assert_eq!((after.incarnation, after.standing), (before.incarnation, MemberRole::Voter));
    assert_eq!(after.address, moved.address);
    let _ = cluster[3].propose(1).await.unwrap();

    let nothing = Refusal::Nothing { node: 3, standing: MemberRole::Voter };
    assert_eq!(refused(&cluster[1], Change::Replace { new: new.clone() }).await, nothing);
    let kept = NewMember { storage: StorageKind::Disk, ..new.clone() };
    let keyed = Member { key: Some(crate::PublicKey([1; 32])), ..moved };
    for other in [kept, NewMember { member: keyed, ..new }] {
        let refused = refused(&cluster[1], Change::Replace { new: other }).await;
        assert_eq!(refused, Refusal::Fixed { node: 3 });
    }
    assert_eq!(cluster[1].members().await.unwrap().index, membership.index);
}

#[tokio::test(start_paused = true)]
async fn removed_leader_stops_after_commit() {
    let cluster = Cluster::<Counter>::start(3).await;
    let leader = cluster.leader().await;
    cluster[leader].change_members(Change::Remove { node: leader }, None).await.unwrap();
    let stop = cluster[leader].stopped().await;
    assert!(matches!(stop, Stop::Removed(_)), "{stop:?}");
    let other = 1 + leader % 3;
    let _ = cluster[other].propose(3).await.unwrap();
    let remaining = cluster[other].members().await.unwrap();
    assert_eq!(remaining.members.len(), 2);
    assert_ne!(remaining.leader, Some(leader));
}

#[tokio::test(start_paused = true)]
async fn wiped_member_is_readmitted_and_promoted() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let leader = cluster.leader().await;
    let wiped = 1 + leader % 3;
    let not_connected = Refusal::NotThere { node: wiped };
    assert_eq!(refused(&cluster[leader], Change::Readmit { node: wiped }).await, not_connected);
    cluster[wiped].shutdown().await;
    let new = cluster.open_new(wiped, Medium::Simulated).await;
    // The wiped member listens on a new address, so the other members cannot dial it.
    let connected = |membership: &Members| {
        membership.members.iter().any(|member| member.reached == "in another incarnation")
    };
    wait_for_members(&cluster[leader], connected).await;
    let _ = cluster[leader].propose(7).await.unwrap();
    cluster[leader].change_members(Change::Readmit { node: wiped }, None).await.unwrap();
    let membership = wait_for_members(&cluster[wiped], |it| roles(it) == voters(&[1, 2, 3])).await;
    let incarnation_of =
        |membership: &Members| membership.members[usize::try_from(wiped).unwrap() - 1].incarnation;
    assert_eq!(incarnation_of(&membership), new.incarnation);
    assert_eq!(cluster[wiped].read(|counter| counter.0).await.unwrap(), 7);
}

#[tokio::test(start_paused = true)]
async fn invalid_changes_are_refused() {
    let cluster = Cluster::<Counter>::start(3).await;
    let before = cluster[1].members().await.unwrap();
    let moved = cluster[1].change_members(Change::Demote { node: 1 }, Some(Index(99))).await;
    let now = before.index;
    assert_eq!(moved, Err(MembershipError::Refused(Refusal::Moved { now })));
    assert!(moved.unwrap_err().to_string().contains(&format!("at index {now};")));
    for node in [0, 9] {
        let unknown = Refusal::Unknown { node };
        assert_eq!(refused(&cluster[2], Change::Promote { node }).await, unknown);
    }
    let member = cluster.topology.members[1].clone();
    let storage = StorageKind::Disk;
    let mut taken = NewMember { incarnation: IncarnationNumber(7), member, storage };
    taken.member.id = 4;
    let add = Change::Add { new: taken.clone(), votes: Promotion::OnceCaughtUp };
    let refusal = refused(&cluster[3], add).await;
    assert!(refusal.to_string().contains("is another member's address too"), "{refusal}");
    taken.member.id = 2;
    let add = Change::Add { new: taken, votes: Promotion::OnceCaughtUp };
    assert_eq!(refused(&cluster[3], add).await, Refusal::Already { node: 2 });
    assert_eq!(cluster[2].members().await.unwrap().index, before.index);
}

#[tokio::test(start_paused = true)]
async fn change_breaking_quorum_is_refused() {
    let cluster = Cluster::<Counter>::start(3).await;
    let leader = cluster.leader().await;
    let (down, up) = (1 + leader % 3, 1 + (leader + 1) % 3);
    cluster[down].shutdown().await;
    wait_for_status(&cluster[leader], |status| !is_connected(status, down)).await;
    let refusal = refused(&cluster[leader], Change::Remove { node: up }).await;
    let expected = Refusal::NoQuorum { reached: 1, voters: 2, missing: vec![down] };
    assert_eq!(refusal, expected);
    assert!(refusal.to_string().starts_with("that would leave 1 of 2 voters reachable"));
    // Members that are down can be removed.
    cluster[leader].change_members(Change::Remove { node: down }, None).await.unwrap();
    cluster[leader].change_members(Change::Remove { node: up }, None).await.unwrap();
    let last = refused(&cluster[leader], Change::Demote { node: leader }).await;
    assert_eq!(last, Refusal::LastVoter { node: leader });
    let forced = ChangeOptions { allow: vec![Risk::NoQuorum], ..ChangeOptions::default() };
    let last = cluster[leader].change_members_with(Change::Remove { node: leader }, forced);
    assert_eq!(last.await, Err(MembershipError::Refused(Refusal::LastVoter { node: leader })));
}

#[tokio::test(start_paused = true)]
async fn transfer_works_from_any_member() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    for to in [3, 1, 2] {
        assert_eq!(cluster[1].transfer(Some(to)).await, Ok(to));
    }
    let next = cluster[3].transfer(None).await.unwrap();
    assert_ne!(next, 2);
    let new = cluster.open_new(4, Medium::Simulated).await;
    cluster[1]
        .change_members(Change::Add { new, votes: Promotion::WhenPromoted }, None)
        .await
        .unwrap();
    let learner = Refusal::NoVoter { node: 4, standing: MemberRole::Learner };
    assert_eq!(cluster[1].transfer(Some(4)).await, Err(MembershipError::Refused(learner)));
    let unknown = Refusal::Unknown { node: 9 };
    assert_eq!(cluster[2].transfer(Some(9)).await, Err(MembershipError::Refused(unknown)));
}

#[tokio::test(start_paused = true)]
async fn transfer_to_stopped_member_is_aborted() {
    let cluster = Cluster::<Counter>::start(3).await;
    let leader = cluster.leader().await;
    let down = 1 + leader % 3;
    cluster[down].shutdown().await;
    // The request's own timeout is twice as long as this one.
    let node = cluster[leader].with_request_timeout(TIMEOUT);
    let result = tokio::time::timeout(TIMEOUT / 2, node.transfer(Some(down))).await;
    let refusal = MembershipError::Refused(Refusal::NotTakenOver { to: down });
    assert_eq!(result.expect("the transfer is aborted"), Err(refusal));
    let _ = cluster[leader].propose(1).await.unwrap();
    assert_eq!(cluster.leader().await, leader);
}

#[tokio::test(start_paused = true)]
async fn restarted_memory_member_is_readmitted() {
    let mut cluster = Cluster::<Counter>::on(Medium::Memory, 3).started().await;
    let leader = cluster.leader().await;
    let restarted = 1 + leader % 3;
    let slot = usize::try_from(restarted).unwrap() - 1;
    let before = cluster[leader].members().await.unwrap();
    assert_eq!(before.members[slot].storage, StorageKind::Memory);
    let _ = cluster[leader].propose(3).await.unwrap();
    cluster[restarted].shutdown().await;
    let new = cluster.open_new(restarted, Medium::Memory).await;
    let back = |membership: &Members| {
        roles(membership) == voters(&[1, 2, 3])
            && membership.members[slot].incarnation == new.incarnation
    };
    let after = wait_for_members(&cluster[restarted], back).await;
    // One change adds the new incarnation as a learner, and a second change promotes it.
    assert!(after.index >= before.index + 2, "{before:?} {after:?}");
    assert_eq!(cluster[restarted].read(|counter| counter.0).await.unwrap(), 3);
}

#[tokio::test(start_paused = true)]
async fn memory_majority_is_refused_unless_allowed() {
    let mut cluster =
        Cluster::<Counter>::on(Medium::Memory, 3).configure(|it| it.allow_memory_majority = false);
    cluster.open_all().await;
    for node in cluster.nodes() {
        let Stop::Refused(why) = node.stopped().await else { panic!("it is formed") };
        assert!(why.starts_with("3 of 3 voters keep nothing over a restart"), "{why}");
    }

    let mut cluster = Cluster::<Counter>::start(2).await;
    let new = cluster.open_new(3, Medium::Memory).await;
    cluster[1]
        .change_members(Change::Add { new, votes: Promotion::OnceCaughtUp }, None)
        .await
        .unwrap();
    wait_for_members(&cluster[3], |it| roles(it) == voters(&[1, 2, 3])).await;
    let new = cluster.open_new(4, Medium::Memory).await;
    let add = Change::Add { new, votes: Promotion::OnceCaughtUp };
    cluster[1].change_members(add.clone(), None).await.expect("two of four are no majority");
    wait_for_members(&cluster[4], |it| roles(it) == voters(&[1, 2, 3, 4])).await;
    let new = cluster.open_new(5, Medium::Memory).await;
    let add = Change::Add { new, votes: Promotion::OnceCaughtUp };
    let refusal = Refusal::MemoryMajority { memory: 3, voters: 5 };
    assert_eq!(refused(&cluster[1], add.clone()).await, refusal);
    let options = ChangeOptions { allow: vec![Risk::MemoryMajority], ..ChangeOptions::default() };
    cluster[1].change_members_with(add, options).await.unwrap();
    wait_for_members(&cluster[5], |it| roles(it) == voters(&[1, 2, 3, 4, 5])).await;
}

#[tokio::test(start_paused = true)]
async fn ticket_admits_one_member_once() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let _ = cluster[2].propose(4).await.unwrap();
    let ticket = cluster[2].invite(None, Duration::from_secs(600)).await.unwrap();
    assert_eq!((ticket.cluster.as_str(), ticket.node), ("local", 4));
    let member = cluster.add_machine(4, Medium::Simulated).clone();
    let mut config = cluster.config(4);
    // The new member knows neither the other members nor its own island.
    config.topology.members = vec![Member { island: String::new(), ..member }];
    join(&mut config, &cluster.env(4), &ticket, &[cluster.address(3)], TIMEOUT).await.unwrap();
    assert_eq!(config.topology.members.len(), 4);
    assert_eq!(config.topology.member(4).unwrap().island, "local");
    cluster.topology = config.topology;
    // A retry after a lost response succeeds for the same member.
    try_join(&cluster, 4, &ticket).await.expect("it is the same member");
    cluster.open(4).await;
    wait_for_members(&cluster[4], |it| roles(it) == voters(&[1, 2, 3, 4])).await;
    assert_eq!(cluster[4].read(|counter| counter.0).await.unwrap(), 4);

    // Another member cannot use the same ticket, and the membership is unchanged.
    let before = cluster[1].members().await.unwrap().index;
    cluster.add_machine(4, Medium::Simulated);
    let why = try_join(&cluster, 4, &ticket).await.unwrap_err();
    assert!(why.starts_with("the ticket was used already"), "{why}");
    assert_eq!(cluster[1].members().await.unwrap().index, before);
}

#[tokio::test(start_paused = true)]
async fn joining_member_states_that_its_log_is_in_memory() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let ticket = cluster[1].invite(None, Duration::from_secs(600)).await.unwrap();
    cluster.add_machine(4, Medium::Memory);
    try_join(&cluster, 4, &ticket).await.unwrap();

    let members = cluster[1].members().await.unwrap().members;
    let joined = members.iter().find(|member| member.node == 4).unwrap();
    assert_eq!(joined.storage, StorageKind::Memory);
}

#[tokio::test(start_paused = true)]
async fn removed_member_cannot_reuse_ticket() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let ticket = cluster[1].invite(None, Duration::from_secs(600)).await.unwrap();
    cluster.add_machine(4, Medium::Simulated);
    try_join(&cluster, 4, &ticket).await.unwrap();
    // The member has never been started, so it still has the same incarnation.
    cluster[3].change_members(Change::Remove { node: 4 }, None).await.unwrap();
    let why = try_join(&cluster, 4, &ticket).await.unwrap_err();
    assert!(why.starts_with("the ticket was used already"), "{why}");
    assert_eq!(roles(&cluster[1].members().await.unwrap()), voters(&[1, 2, 3]));
}

#[tokio::test(start_paused = true)]
async fn concurrent_invitations_get_distinct_ids() {
    let cluster = Cluster::<Counter>::start(3).await;
    let hour = Duration::from_secs(3600);
    cluster[1].invite(Some(5), hour).await.unwrap();
    let invite = async |inviter: u64| cluster[inviter].invite(None, hour).await.unwrap().node;
    let (first, second, third) = tokio::join!(invite(1), invite(2), invite(3));
    let mut numbers = [first, second, third, invite(2).await];
    numbers.sort_unstable();
    assert_eq!(numbers, [4, 6, 7, 8]);
}

#[tokio::test(start_paused = true)]
async fn mismatched_or_expired_ticket_is_refused() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let before = cluster[1].members().await.unwrap().index;
    let (addresses, hour) = ([cluster.address(1)], Duration::from_secs(3600));

    cluster.add_machine(4, Medium::Simulated);
    let mut foreign = Config { cluster: "other".into(), ..cluster.config(4) };
    let ticket = cluster[1].invite(Some(4), hour).await.unwrap();
    let result =
        join(&mut foreign, &cluster.env(4), &ticket, &addresses, Duration::from_secs(1)).await;
    let Err(JoinError::Unanswered { why, .. }) = result else { panic!("{result:?}") };
    assert!(why.contains("is it a member of cluster \"other\""), "{why}");

    cluster.add_machine(5, Medium::Simulated);
    let why = try_join(&cluster, 5, &ticket).await.unwrap_err();
    assert!(why.contains("the ticket is not for member 5"), "{why}");

    let ticket = cluster[2].invite(Some(6), Duration::from_secs(1)).await.unwrap();
    cluster.add_machine(6, Medium::Simulated);
    let tickets = cluster[2].tickets("holm: join");
    while tickets.count_valid().await.unwrap() > 0 {
        // Log time advances with each write.
        let _ = cluster[1].propose(1).await.unwrap();
    }
    let why = try_join(&cluster, 6, &ticket).await.unwrap_err();
    assert!(why.starts_with("the ticket has expired"), "{why}");

    cluster.add_machine(6, Medium::Simulated);
    let unknown = "local/6/60rk-4csm-6mv3-ee1s-c5h6-6s35-cst9".parse().unwrap();
    let why = try_join(&cluster, 6, &unknown).await.unwrap_err();
    assert!(why.starts_with("the ticket is unknown"), "{why}");
    assert_eq!(cluster[3].members().await.unwrap().index, before);
}
