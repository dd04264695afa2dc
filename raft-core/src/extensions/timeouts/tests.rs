//! Tests of the adaptation to links, on a cluster whose messages take time to arrive.

use crate::testing::peers::poll;
use crate::testing::timed::{Cluster, data_bytes, id};
use crate::*;
use bytes::Bytes;
use std::prelude::v1::*;

#[test]
fn timeout_covers_quorum_after_one_failure() {
    for (round_trips, expected_ticks) in [
        (&[0, 0, 0][..], 15),
        (&[0, 0, 400], 160),
        (&[0, 0, 0, 0, 400], 15),
        (&[0, 0, 0, 200, 400], 80),
        (&[0, 0, 9_000], 1_000),
    ] {
        let mut cluster = Cluster::new(round_trips.len(), &[], 0, 0);
        cluster.round_trips = (1..).zip(round_trips.iter().copied()).collect();
        cluster.run(10);
        assert_eq!(cluster.raft(1).effective_election_ticks(), expected_ticks, "{round_trips:?}");
    }
}

#[test]
fn learner_timeout_depends_only_on_its_leader() {
    let mut cluster = Cluster::led(3, &[MemberRole::Learner], 0);
    cluster.round_trips.insert(3, 2_000);
    cluster.run(10);
    assert_eq!(cluster.raft(2).effective_election_ticks(), 800);
    assert_eq!(cluster.raft(4).effective_election_ticks(), 15);

    cluster.round_trips.insert(1, 1_000);
    cluster.run(10);
    assert_eq!(cluster.raft(4).effective_election_ticks(), 400);
}

#[test]
fn timeout_falls_slowly_to_base() {
    let mut cluster = Cluster::led(3, &[], 600);
    let term = cluster.term();
    cluster.round_trips.values_mut().for_each(|round_trip| *round_trip = 0);
    cluster.run(2_000);
    assert_eq!(cluster.raft(2).effective_election_ticks(), 186);
    cluster.run(40_000);
    assert_eq!((cluster.raft(2).effective_election_ticks(), cluster.term()), (15, term));
}

#[test]
fn adaptation_off_keeps_base_timeout() {
    let mut cluster = Cluster::new(3, &[], 600, 0);
    (1..=3).for_each(|node| cluster.raft(node).step(Input::AdaptToLinks(Switch::Off)));
    cluster.run(20_000);
    assert_eq!((cluster.raft(1).effective_election_ticks(), cluster.leader()), (15, None));
}

#[test]
fn failover_after_crash_within_eight_round_trips() {
    let failover = |seed| {
        let mut cluster = Cluster::new(3, &[], 600, seed);
        cluster.run_until(|cluster| cluster.leader().is_some());
        cluster.run(3_000 + seed * 70);
        cluster.stopped.extend(cluster.leader());
        cluster.run_until(|cluster| cluster.leader().is_some())
    };
    let mut failovers: Vec<u64> = (0..41).map(failover).collect();
    failovers.sort_unstable();
    assert!(failovers[40] <= 4_800, "{failovers:?}");
}

#[test]
fn rival_without_quorum_does_not_block_election() {
    for seed in 0..10 {
        // Only member 2 reaches a quorum. Member 1 starts several pre-votes per round trip.
        let mut cluster = Cluster::new(4, &[], 600, seed);
        cluster.is_lost = |message| message.from != id(2) && message.to != id(2);
        cluster.raft(1).step(Input::AdaptToLinks(Switch::Off));
        cluster.run(10_000);
        assert_eq!(cluster.leader(), Some(2), "seed {seed}");
    }
}

#[test]
fn refused_votes_do_not_postpone_campaign() {
    let mut cluster = Cluster::led(3, &[], 0);
    let (start, raft) = (cluster.now, cluster.raft(2));
    let campaigns = (1..=30).any(|tick| {
        let body = Body::Vote { last: EntryId::ZERO, cause: Cause::Transfer };
        let term = raft.status_summary().term.next();
        raft.step(Input::Message(Message { from: id(3), to: id(2), term, body }));
        raft.step(Input::Tick { now: start + 10 * tick });
        raft.status_summary().role == "pre-candidate"
    });
    assert!(campaigns);
}

#[test]
fn unanswered_election_doubles_timeout() {
    let mut cluster = Cluster::new(3, &[], 0, 0);
    cluster.is_lost = |message| matches!(message.body, Body::Voted(_));
    let longest = |cluster: &Cluster| {
        cluster.members.values().map(|it| it.raft.effective_election_ticks()).max().unwrap()
    };
    cluster.run_until(|cluster| longest(cluster) > 15);
    assert_eq!(longest(&cluster), 30);
    cluster.is_lost = |_| false;
    cluster.run_until(|cluster| longest(cluster) == 15);
    assert!(cluster.leader().is_some());
}

#[test]
fn refused_election_doubles_timeout_only_if_far_voter_is_late() {
    for (round_trip, expected_ticks) in [(0, 15), (400, 30)] {
        let mut cluster = Cluster::new(5, &[], 0, 0);
        cluster.round_trips.insert(5, round_trip);
        cluster.is_lost = |message| matches!(message.body, Body::Voted(_));
        let candidate = |cluster: &Cluster| {
            (1..5).find(|node| cluster.members[node].raft.status_summary().role == "candidate")
        };
        cluster.run_until(|cluster| candidate(cluster).is_some());

        let node = candidate(&cluster).unwrap();
        let raft = cluster.raft(node);
        let (term, body) = (raft.status_summary().term, Body::Voted(Ballot::Refused));
        raft.step(Input::Message(Message { from: id(node % 4 + 1), to: id(node), term, body }));

        // Without the others, only its timeout ends the election.
        cluster.is_lost = |_| true;
        cluster.run_until(|cluster| candidate(cluster) != Some(node));
        cluster.run(10);
        assert_eq!(cluster.raft(node).effective_election_ticks(), expected_ticks);
    }
}

#[test]
fn long_link_does_not_extend_lease() {
    let mut cluster = Cluster::led(3, &[], 600);
    let (number, now) = (RequestNumber(1), cluster.now);
    cluster.raft(1).step(Input::ReadByLease { number, now });
    assert_eq!(poll(cluster.raft(1)).reads, []);
}

#[test]
fn heartbeats_follow_each_announcement() {
    let mut cluster = Cluster::led(3, &[MemberRole::Learner], 600);
    cluster.unannounced.insert(3);
    cluster.run(24_000);
    assert_eq!([2, 3, 4].map(|node| cluster.heartbeats_to(node)), [50, 800, 50]);
}

#[test]
fn frequent_local_reads_use_the_first_quorum() {
    for (round_trip, expected) in [(0, &[id(3)][..]), (20, &[id(2), id(3)])] {
        let mut cluster = Cluster::led(3, &[], round_trip);
        cluster.run_until(|it| it.heartbeats_to(2) > 10);
        // The next heartbeats are due for both followers.
        cluster.run(10);
        let read = |number| {
            cluster.raft(1).step(Input::Read { number: RequestNumber(number) });
            let heartbeats = cluster.members.get_mut(&1).unwrap().settle();
            // Only member 3 responds.
            for heartbeat in heartbeats.iter().filter(|it| it.to == id(3)) {
                cluster.raft(3).step(Input::Message(heartbeat.clone()));
            }
            for response in cluster.members.get_mut(&3).unwrap().settle() {
                cluster.raft(1).step(Input::Message(response));
            }
            heartbeats.iter().map(|it| it.to).collect::<Vec<_>>()
        };
        assert_eq!([1, 2].map(read)[1], expected, "{round_trip} ms");
    }
}

#[test]
fn reads_do_not_flood_voter_on_thin_link() {
    let mut cluster = Cluster::led(3, &[], 0);
    cluster.round_trips.insert(3, 100);
    cluster.reported_bytes_per_second = Some(20_000);

    for number in (0..600).map(RequestNumber) {
        cluster.raft(1).step(Input::Read { number });
        cluster.run(10);
    }
    assert!(cluster.heartbeats_to(2) >= 600);
    assert!(cluster.heartbeats_to(3) < 200, "{}", cluster.heartbeats_to(3));
}

#[test]
fn busy_long_link_commits_and_promotes() {
    let mut cluster = Cluster::led(3, &[MemberRole::Learner], 600);
    for tick in 0..400 {
        (0..10).for_each(|_| cluster.propose(10));
        cluster.run(10);
        if tick == 100 {
            let steps = vec![Step::Joining(Member { id: id(4), info: Bytes::new() })];
            let (number, leave) = (RequestNumber(0), Leave::Automatic);
            cluster.raft(1).step(Input::Change { number, expected: None, steps, leave });
        }
        let status = cluster.raft(1).status_summary();
        assert!(status.last.index.0 - status.committed.0 <= 720, "1.2 round trips: {status}");
    }
    assert!(cluster.raft(1).configuration().is_voter(id(4)));
}

#[test]
fn large_entry_crosses_thin_link_once() {
    let mut cluster = Cluster::led(3, &[], 60);
    let term = cluster.term();
    cluster.bytes_per_second = 32_000;
    // The leader is still probing member 3 when the large entry is appended.
    let next = cluster.raft(1).core.log.last().index.next();
    cluster.raft(1).progress_mut(id(3)).unwrap().restart(next);
    cluster.propose(320_000);
    let millis = cluster.run_until(|cluster| cluster.members[&3].raft.core.log.committed() == next);
    assert!(millis <= 10_500, "{millis}");
    assert_eq!(cluster.sent.iter().map(data_bytes).sum::<u64>(), 2 * 320_000);
    let appends = cluster.sent.iter().filter(|message| message.body.name() == "append").count();
    assert!(appends < 20 && cluster.term() == term, "{appends}");
}

/// Ticks `raft` for `millis` without any messages, with the same `link` to the members 1 to 3.
fn tick_alone(raft: &mut Raft, link: PeerLink, millis: u64) {
    let me = raft.core.config.me.node;
    let peers = (1..=3).map(NodeId).filter(|node| *node != me);
    raft.step(Input::Links(peers.map(|node| (node, link)).collect()));
    (0..millis / 10).for_each(|_| raft.step(Input::Tick { now: 0 }));
}

#[test]
fn arriving_bytes_postpone_election() {
    let mut cluster = Cluster::led(3, &[], 0);
    let arriving = PeerLink { is_receiving: true, silence_millis: 50, ..PeerLink::default() };
    for (link, millis, role) in [
        (arriving, 9_000, "follower"),
        (arriving, 10_400, "pre-candidate"),
        (PeerLink { silence_millis: 300, ..arriving }, 300, "pre-candidate"),
        (PeerLink { is_receiving: false, ..arriving }, 300, "pre-candidate"),
    ] {
        let mut follower = cluster.raft(2).clone();
        tick_alone(&mut follower, link, millis);
        assert_eq!(follower.status().role, role, "{link:?} for {millis} ms");
    }
}

#[test]
fn transmission_counts_for_check_quorum() {
    let mut cluster = Cluster::led(3, &[], 0);
    let sending = PeerLink { is_sending: true, silence_millis: 50, ..PeerLink::default() };
    for (link, is_leader) in [
        (sending, true),
        (PeerLink { silence_millis: 300, ..sending }, false),
        (PeerLink { is_sending: false, ..sending }, false),
    ] {
        let mut leader = cluster.raft(1).clone();
        tick_alone(&mut leader, link, 1_000);
        assert_eq!(leader.status().role == "leader", is_leader, "{link:?}");
    }
}

#[test]
fn busy_thin_link_gets_fewer_heartbeats() {
    let mut cluster = Cluster::led(3, &[], 0);
    let heartbeats =
        [(32_000, true), (32_000, false), (125_000, true)].map(|(rate, is_sending)| {
            let link = PeerLink { bytes_per_second: Some(rate), is_sending, ..PeerLink::default() };
            let mut leader = cluster.raft(1).clone();
            tick_alone(&mut leader, link, 120);
            poll(&mut leader).send.len()
        });
    assert_eq!(heartbeats, [4, 8, 8]);
}

#[test]
fn congested_thin_link_batches_entries() {
    let mut cluster = Cluster::led(3, &[], 0);
    let appends = |leader: &mut Raft| {
        let is_append =
            |sent: &&Outbound| matches!(sent, Outbound::Entries { to, .. } if *to == id(2));
        poll(leader).send.iter().filter(is_append).count()
    };

    // The appends for 20 proposals, and those that follow when the congestion ends.
    for (rate, is_congested, expected) in
        [(20_000, true, [4, 1]), (20_000, false, [20, 0]), (125_000, true, [20, 0])]
    {
        let link = PeerLink { bytes_per_second: Some(rate), is_congested, ..PeerLink::default() };
        let mut leader = cluster.raft(1).clone();
        tick_alone(&mut leader, link, 0);

        let mut sent = 0;
        for number in (100..120).map(RequestNumber) {
            leader.step(Input::Propose { number, data: Bytes::new() });
            sent += appends(&mut leader);
        }

        tick_alone(&mut leader, PeerLink { is_congested: false, ..link }, 0);
        assert_eq!([sent, appends(&mut leader)], expected);
    }
}

#[test]
fn delayed_follower_defers_small_compaction() {
    // Two election timeouts.
    const TOO_LATE_MILLIS: u64 = 300;

    for (bytes, delay, is_congested, is_deferred) in [
        (100, 0, false, true),
        (100, TOO_LATE_MILLIS, false, false),
        (100, TOO_LATE_MILLIS, true, true),
        (2 << 20, 0, false, false),
        (2 << 20, 0, true, false),
    ] {
        let mut cluster = Cluster::led(3, &[], 0);
        cluster.run(TOO_LATE_MILLIS);
        cluster.stopped.insert(3);
        cluster.propose(bytes);
        let last = cluster.raft(1).core.log.last();
        cluster.run_until(|cluster| cluster.members[&1].raft.core.log.applying() == last.index);
        cluster.run(delay);

        let leader = cluster.raft(1);
        tick_alone(leader, PeerLink { is_congested, ..PeerLink::default() }, 0);
        leader.step(Input::Compact(SnapshotMeta { last, ..SnapshotMeta::default() }.log_start()));
        assert_eq!(leader.core.log.start() != last, is_deferred, "{bytes} bytes, {delay} ms");

        tick_alone(leader, PeerLink::default(), 0);
        cluster.run(TOO_LATE_MILLIS);
        assert_eq!(cluster.raft(1).core.log.start(), last);
    }
}

#[test]
fn windows_follow_link_and_relay() {
    let mut cluster = Cluster::led(3, &[], 0);
    let leader = cluster.raft(1);
    leader.step(Input::Announcement { from: NodeId(3), announcement: None });
    // The windows in MiB: for entries, for a snapshot, and for a snapshot to an older version.
    for (mebibytes, is_relayed, expected) in [
        (1, false, [8, 1, 1]),
        (16, false, [16, 16, 1]),
        (999, false, [64, 64, 1]),
        (4, true, [4, 4, 1]),
    ] {
        let link = PeerLink { window_bytes: mebibytes << 20, is_relayed, ..PeerLink::default() };
        tick_alone(leader, link, 0);
        let chunks = |node| leader.core.chunk_limits(NodeId(node)).inflight_max;
        let windows = [leader.core.inflight_limits(NodeId(2)).bytes_max, chunks(2), chunks(3)];
        assert_eq!(windows.map(|bytes| bytes >> 20), expected);
    }
}

#[test]
fn chunk_in_transit_is_not_retransmitted() {
    let mut cluster = Cluster::led(3, &[], 0);
    let leader = cluster.raft(1);
    let position = leader.core.log_position();
    leader.progress_mut(id(2)).unwrap().start_snapshot(position);
    let link = PeerLink { is_sending: true, bytes_per_second: Some(32_768), ..PeerLink::default() };
    let mut chunks_after = |millis| {
        tick_alone(leader, link, millis);
        poll(leader).send.iter().filter(|sent| matches!(sent, Outbound::Snapshot { .. })).count()
    };
    // A chunk of 256 KiB takes 8 s at the full rate.
    assert_eq!([10, 15_900, 500].map(&mut chunks_after), [1, 0, 1]);
}

#[test]
fn occasional_traffic_does_not_prevent_retransmission() {
    let mut cluster = Cluster::led(3, &[], 0);
    let leader = cluster.raft(1);
    let position = leader.core.log_position();
    leader.progress_mut(id(2)).unwrap().start_snapshot(position);
    let mut chunks = 0;
    for tick in 0..25 {
        let link =
            PeerLink { is_sending: tick % 5 == 0, is_receiving: true, ..PeerLink::default() };
        tick_alone(leader, link, 10);
        chunks +=
            poll(leader).send.iter().filter(|it| matches!(it, Outbound::Snapshot { .. })).count();
    }
    assert_eq!(chunks, 2);
}
