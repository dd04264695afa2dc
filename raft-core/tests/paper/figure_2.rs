//! Figure 2 of the paper: the persistent state, the receiver rules of both RPCs, and the rules for
//! servers.

use crate::testing::cluster::{Cluster, ids};

/// State: "currentTerm: latest term server has seen (initialized to 0 on first boot, increases
/// monotonically)".
#[test]
fn term_starts_at_zero_and_increases() {
    let mut cluster = Cluster::from_commands("nodes 3 unformed");
    assert_eq!(cluster.status(1).term.0, 0);
    cluster.run("form 1; send 2->1 term=7 heartbeat round=1 commit=0");
    assert_eq!(cluster.status(1).term.0, 7);
    cluster.run("send 3->1 term=6 heartbeat round=1 commit=0; send 3->1 term=5 vote last=9@4");
    assert_eq!(cluster.status(1).term.0, 7);
    cluster.run("crash 1; restart 1");
    assert_eq!(cluster.status(1).term.0, 7);
}

/// State: "votedFor: candidateId that received vote in current term (or null if none)".
#[test]
fn new_term_clears_vote() {
    let mut cluster = Cluster::from_commands("nodes 3; silence 3; send 1->3 term=2 vote last=1@1");
    assert_eq!(cluster.hard_state(3).vote.map(|vote| vote.node.0), Some(1));
    cluster.run("send 2->3 term=3 heartbeat round=1 commit=0");
    assert_eq!((cluster.hard_state(3).term.0, cluster.hard_state(3).vote), (3, None));
}

/// State: "Persistent state on all servers: (Updated on stable storage before responding to RPCs)",
/// here of a vote.
#[test]
fn vote_is_durable_before_response() {
    let mut cluster =
        Cluster::from_commands("nodes 3; silence 3; slow 3; send 1->3 term=2 vote last=1@1");
    assert!(cluster.in_flight().is_empty(), "nothing is sent before the vote is durable");
    assert_eq!(cluster.hard_state(3).vote, None);
    assert_eq!(cluster.run("persist 3").trim(), "3->1 voted term=2 granted");
    assert_eq!(cluster.hard_state(3).vote.map(|vote| vote.node.0), Some(1));
}

/// The rule that persistent state is durable before a response also applies to entries and their
/// term.
#[test]
fn entries_are_durable_before_ack() {
    let mut cluster = Cluster::from_commands("nodes 3; slow 3");
    cluster.run("send 1->3 term=2 append prev=1@1 commit=0 2@2:a");
    assert!(cluster.in_flight().is_empty(), "nothing is sent before the entry is durable");
    assert!(cluster.run("persist 3").contains("3->1 appended term=2 matched=2"));
    cluster.run("crash 3; restart 3");
    assert_eq!((cluster.log(3), cluster.status(3).term.0), (ids("1@1 2@2"), 2));
}

/// State: "commitIndex: index of highest log entry known to be committed (initialized to 0,
/// increases monotonically)".
#[test]
fn commit_index_never_decreases() {
    let mut cluster = Cluster::from_commands("nodes 3");
    assert_eq!(cluster.status(2).committed.0, 0);
    cluster.run("send 1->2 term=2 append prev=1@1 commit=2 2@2:a 3@2:b");
    assert_eq!(cluster.status(2).committed.0, 2);
    cluster.run("send 1->2 term=2 append prev=1@1 commit=1");
    assert_eq!(cluster.status(2).committed.0, 2);
}

/// State: "nextIndex: for each server, index of the next log entry to send to that server
/// (initialized to leader last log index + 1)".
#[test]
fn next_index_starts_after_last_entry() {
    let mut cluster = Cluster::from_commands("nodes 2; load 1 term=3 1 3 3; silence 2; campaign 1");
    let output = cluster.run("deliver; deliver; deliver; deliver");
    assert!(output.contains("1->2 append term=4 prev=3@3 entries=[4@4] commit=0"), "{output}");
}

/// State: "matchIndex: for each server, index of highest log entry known to be replicated on server
/// (initialized to 0, increases monotonically)".
#[test]
fn match_index_starts_at_zero() {
    let mut cluster = Cluster::from_commands(
        "nodes 2; silence 2; campaign 1; deliver; deliver; deliver; deliver",
    );
    let matched = |cluster: &Cluster| cluster.status(1).followers[&2.into()].matched.0;
    assert_eq!((cluster.status(1).role, matched(&cluster)), ("leader", 0));
    cluster.run("stabilize; propose 1 a; stabilize");
    assert_eq!(matched(&cluster), 3);
    cluster.run("send 2->1 term=2 appended matched=2");
    assert_eq!(matched(&cluster), 3);
}

/// AppendEntries, receiver 1: "Reply false if term < currentTerm (§5.1)".
#[test]
fn append_with_stale_term_is_rejected() {
    let mut cluster = Cluster::from_commands("nodes 3; load 2 term=5 1");
    let output = cluster.run("send 1->2 term=4 append prev=1@1 commit=1 2@4:a");
    assert_eq!(output.trim(), "2->1 heartbeat-ack term=5 round=0");
    assert_eq!((cluster.log(2), cluster.status(2).committed.0), (ids("1@1"), 0));
}

/// AppendEntries, receiver 2: "Reply false if log doesn't contain an entry at prevLogIndex whose
/// term matches prevLogTerm (§5.3)".
#[test]
fn append_without_prev_entry_is_rejected() {
    let mut cluster = Cluster::from_commands("nodes 3; load 2 term=5 1 2");
    let output = cluster.run("send 1->2 term=5 append prev=4@3 commit=0 5@3:a");
    assert!(output.contains("2->1 rejected term=5 prev=4 hint=2@2"), "too short: {output}");
    let output = cluster.run("send 1->2 term=5 append prev=2@3 commit=0 3@3:a");
    assert!(output.contains("2->1 rejected term=5 prev=2"), "another term: {output}");
    assert_eq!(cluster.log(2), ids("1@1 2@2"));
}

/// AppendEntries, receiver 3: "If an existing entry conflicts with a new one (same index but
/// different terms), delete the existing entry and all that follow it (§5.3)".
#[test]
fn conflicting_entry_truncates_suffix() {
    let mut cluster = Cluster::from_commands("nodes 3; load 2 term=5 1 2 2 2 2");
    cluster.run("send 1->2 term=5 append prev=2@2 commit=0 3@4:a");
    assert_eq!(cluster.log(2), ids("1@1 2@2 3@4"));
}

/// The converse of AppendEntries receiver rule 3: entries without a conflict are not deleted.
#[test]
fn append_without_conflict_keeps_entries() {
    let mut cluster = Cluster::from_commands("nodes 3; load 2 term=5 1 2 2 2 2");
    cluster.run("send 1->2 term=5 append prev=1@1 commit=0");
    assert_eq!(cluster.log(2), ids("1@1 2@2 3@2 4@2 5@2"));
}

/// AppendEntries, receiver 4: "Append any new entries not already in the log".
#[test]
fn append_writes_only_new_entries() {
    let mut cluster = Cluster::from_commands("nodes 3; slow 2");
    cluster.run("send 1->2 term=2 append prev=1@1 commit=0 2@2:a");
    let output = cluster.run("send 1->2 term=2 append prev=1@1 commit=0 2@2:a 3@2:b");
    assert!(output.contains("entries=[3@2]"), "{output}");
    assert_eq!(cluster.log(2), ids("1@1 2@2 3@2"));
}

/// AppendEntries, receiver 5: "If leaderCommit > commitIndex, set commitIndex = min(leaderCommit,
/// index of last new entry)".
#[test]
fn follower_commit_is_capped_by_append() {
    let mut cluster = Cluster::from_commands("nodes 3; load 2 term=5 1 2 2 2 2");
    cluster.run("send 1->2 term=5 append prev=1@1 commit=4 2@2:t2 3@2:t2");
    assert_eq!(cluster.status(2).committed.0, 3, "the last new entry comes first");
    cluster.run("send 1->2 term=5 append prev=5@2 commit=4");
    assert_eq!(cluster.status(2).committed.0, 4, "the leader's commit index comes first");
}

/// RequestVote, receiver 1: "Reply false if term < currentTerm (§5.1)".
#[test]
fn vote_request_with_stale_term_is_refused() {
    let mut cluster = Cluster::from_commands("nodes 3; load 2 term=5 1; silence 2");
    let output = cluster.run("send 1->2 term=4 vote last=9@3");
    assert_eq!(output.trim(), "2->1 voted term=5 refused");
}

/// RequestVote, receiver 2: "If votedFor is null or candidateId, and candidate's log is at least as
/// up-to-date as receiver's log, grant vote (§5.2, §5.4)".
#[test]
fn vote_is_granted_to_one_candidate() {
    let mut cluster = Cluster::from_commands("nodes 3; silence 3");
    assert!(cluster.run("send 1->3 term=2 vote last=1@1").contains("3->1 voted term=2 granted"));
    assert!(cluster.run("send 2->3 term=2 vote last=1@1").contains("3->2 voted term=2 refused"));
    assert!(cluster.run("send 1->3 term=2 vote last=1@1").contains("3->1 voted term=2 granted"));
}

/// RequestVote receiver rule 2 also requires an up-to-date log, even if the voter has not voted
/// yet.
#[test]
fn vote_is_refused_to_outdated_log() {
    let mut cluster = Cluster::from_commands("nodes 3; load 3 term=4 1 4; silence 3");
    assert!(cluster.run("send 1->3 term=5 vote last=1@1").contains("3->1 voted term=5 refused"));
    assert!(cluster.run("send 2->3 term=5 vote last=2@4").contains("3->2 voted term=5 granted"));
}

/// All servers: "If commitIndex > lastApplied: increment lastApplied, apply log[lastApplied] to
/// state machine (§5.3)".
#[test]
fn committed_entries_apply_in_order() {
    let mut cluster =
        Cluster::from_commands("nodes 3; elect 1; propose 1 a b; propose 1 c; stabilize");
    for node in 1..=3 {
        assert_eq!(cluster.state(node), "a b c");
        assert_eq!(cluster.status(node).handed, cluster.status(node).committed);
    }
    assert_eq!(cluster.run("stabilize"), "", "each once");
}

/// All servers: "If RPC request or response contains term T > currentTerm: set currentTerm = T,
/// convert to follower (§5.1)".
#[test]
fn leader_steps_down_on_later_term() {
    for message in ["heartbeat round=1 commit=0", "heartbeat-ack round=0", "voted refused"] {
        let mut cluster = Cluster::from_commands("nodes 3; elect 1");
        cluster.run(&format!("send 2->1 term=9 {message}"));
        assert_eq!(
            (cluster.status(1).role, cluster.status(1).term.0),
            ("follower", 9),
            "{message}"
        );
    }
}

/// A candidate also converts to follower when it sees a later term.
#[test]
fn candidate_steps_down_on_later_term() {
    let mut cluster = candidate();
    cluster.run("send 2->1 term=9 voted refused");
    assert_eq!((cluster.status(1).role, cluster.status(1).term.0), ("follower", 9));
}

/// Followers: "Respond to RPCs from candidates and leaders".
#[test]
fn follower_responds_to_rpcs() {
    let mut cluster = Cluster::from_commands("nodes 3; silence 3");
    assert!(cluster.run("send 1->3 term=2 vote last=1@1").contains("3->1 voted"));
    assert!(cluster.run("send 1->3 term=2 heartbeat round=1 commit=0").contains("heartbeat-ack"));
    assert!(cluster.run("send 1->3 term=2 append prev=1@1 commit=0").contains("3->1 appended"));
}

/// Followers: "If election timeout elapses without receiving AppendEntries RPC from current leader
/// or granting vote to candidate: convert to candidate".
#[test]
fn follower_campaigns_after_timeout() {
    let mut cluster = Cluster::from_commands("nodes 3; tick 3 14");
    assert_eq!(cluster.status(3).role, "follower", "not before the shortest timeout");
    cluster.run("tick 3 16");
    assert_eq!(cluster.status(3).role, "pre-candidate", "after the longest timeout");
}

/// An append from the leader resets the election timer.
#[test]
fn append_resets_election_timer() {
    let mut cluster = Cluster::from_commands("nodes 3; elect 1");
    for _ in 0..10 {
        cluster.run("tick 3 14; send 1->3 term=2 append prev=1@1 commit=0");
        assert_eq!(cluster.status(3).role, "follower");
    }
}

/// Granting a vote resets the election timer. The request comes from a leadership transfer, so the
/// vote is granted right after a restart (thesis §4.2.3).
#[test]
fn granted_vote_resets_election_timer() {
    for seed in 0..20 {
        let mut cluster =
            Cluster::from_commands(&format!("nodes 3 seed={seed}; load 3 term=2 1; tick 3 14"));
        let output = cluster.run("send 1->3 term=2 vote last=1@1 transfer; tick 3 14");
        assert!(output.contains("granted"), "{output}");
        assert_eq!(cluster.status(3).role, "follower", "seed {seed}");
    }
}

/// Candidates: "On conversion to candidate, start election: Increment currentTerm; Vote for self;
/// Reset election timer; Send RequestVote RPCs to all other servers".
#[test]
fn candidate_votes_for_itself_and_requests() {
    let cluster = candidate();
    let receivers: Vec<u64> = cluster.in_flight().iter().map(|message| message.to.node.0).collect();
    assert_eq!(receivers, [2, 3, 4, 5]);
    assert_eq!((cluster.status(1).role, cluster.status(1).term.0), ("candidate", 2));
    assert_eq!(cluster.hard_state(1).vote.map(|vote| vote.node.0), Some(1));
}

/// Candidates: "If votes received from majority of servers: become leader".
#[test]
fn candidate_with_majority_becomes_leader() {
    let mut cluster = candidate();
    cluster.run("send 2->1 term=2 voted granted");
    assert_eq!(cluster.status(1).role, "candidate", "2 of 5");
    cluster.run("send 3->1 term=2 voted granted");
    assert_eq!(cluster.status(1).role, "leader", "3 of 5");
}

/// Candidates: "If AppendEntries RPC received from new leader: convert to follower".
#[test]
fn candidate_follows_new_leader() {
    let mut cluster = candidate();
    cluster.run("send 4->1 term=2 append prev=1@1 commit=0 2@2:a");
    assert_eq!(cluster.status(1).role, "follower");
    assert_eq!(cluster.status(1).leader.map(|leader| leader.node.0), Some(4));
    assert_eq!(cluster.log(1), ids("1@1 2@2"));
}

/// Candidates: "If election timeout elapses: start new election".
#[test]
fn candidate_retries_in_later_term() {
    let mut cluster = candidate();
    cluster.run("drop 1; campaign 1; stabilize");
    assert_eq!((cluster.status(1).role, cluster.status(1).term.0), ("leader", 3));
}

/// Leaders: "Upon election: send initial empty AppendEntries RPCs (heartbeat) to each server;
/// repeat during idle periods to prevent election timeouts (§5.2)".
#[test]
fn leader_sends_periodic_heartbeats() {
    let mut cluster = candidate();
    cluster.run("deliver 1 2; deliver 1 3; drop 1; deliver 2 1");
    let output = cluster.run("deliver 3 1");
    for to in 2..=5 {
        assert!(output.contains(&format!("1->{to} heartbeat term=2 round=1")), "{output}");
    }
    cluster.run("stabilize; advance 200");
    assert_eq!((cluster.status(1).role, cluster.status(1).term.0), ("leader", 2));
}

/// Leaders: "If command received from client: append entry to local log, respond after entry
/// applied to state machine (§5.3)".
#[test]
fn command_is_applied_after_commit() {
    let mut cluster = Cluster::from_commands("nodes 3; elect 1");
    let output = cluster.run("propose 1 a");
    assert!(output.contains("1 proposal 1 is appended as 3@2"), "{output}");
    assert_eq!((cluster.log(1), cluster.state(1)), (ids("1@1 2@2 3@2"), ""));
    cluster.run("stabilize");
    assert_eq!(cluster.state(1), "a");
}

/// Leaders: "If last log index >= nextIndex for a follower: send AppendEntries RPC with log entries
/// starting at nextIndex".
#[test]
fn leader_sends_entries_from_next_index() {
    let mut cluster = Cluster::from_commands("nodes 2; elect 1");
    assert!(cluster.run("propose 1 a").contains("prev=2@2 entries=[3@2]"));
    assert!(cluster.run("propose 1 b c").contains("prev=3@2 entries=[4@2 5@2]"));
}

/// Leaders: "If successful: update nextIndex and matchIndex for follower (§5.3)".
#[test]
fn ack_advances_match_and_next_index() {
    let mut cluster =
        Cluster::from_commands("nodes 2; elect 1; propose 1 a; deliver 1 2; deliver 2 1");
    assert_eq!(cluster.status(1).followers[&2.into()].matched.0, 3);
    cluster.run("stabilize");
    assert!(cluster.run("propose 1 b").contains("prev=3@2 entries=[4@2]"));
}

/// Leaders: "If AppendEntries fails because of log inconsistency: decrement nextIndex and retry
/// (§5.3)".
#[test]
fn rejected_append_is_retried_earlier() {
    let mut cluster =
        Cluster::from_commands("nodes 2; elect 1; propose 1 a; drop 1; propose 1 b; deliver 1 2");
    let output = cluster.run("deliver 2 1");
    assert!(output.contains("1->2 append term=2 prev=2@2 entries=[3@2 4@2]"), "{output}");
}

/// Leaders: "If there exists an N such that N > commitIndex, a majority of matchIndex[i] >= N, and
/// log[N].term == currentTerm: set commitIndex = N (§5.3, §5.4)".
#[test]
fn majority_commits_current_term_entry() {
    let mut cluster =
        Cluster::from_commands("nodes 5; elect 1; propose 1 a; deliver 1 2; deliver 2 1");
    assert_eq!(cluster.status(1).committed.0, 2, "2 of 5");
    cluster.run("deliver 1 3; deliver 3 1");
    assert_eq!(cluster.status(1).committed.0, 3, "3 of 5");
}

/// Returns a cluster of five in which member 1 is a candidate in term 2, with its vote requests in
/// flight.
fn candidate() -> Cluster {
    let mut cluster = Cluster::from_commands("nodes 5; silence 2 3 4 5; campaign 1; drop 1");
    cluster.run("send 2->1 term=2 pre-voted granted; send 3->1 term=2 pre-voted granted");
    assert_eq!(cluster.status(1).role, "candidate");
    cluster
}
