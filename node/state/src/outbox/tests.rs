//! Tests of an outbox without a cluster.

use super::Outbox;
use super::read::{BATCH_EVENTS_MAX, Event, Gap, GapCause, next_after, next_batch};
use crate::codec;
use crate::context::ApplyContext;

/// The rules of a cluster that has a member of 0.1.6.
const MIXED: ApplyContext = ApplyContext { epoch_floor: 0, keeps_pending_events: false };

fn filled(capacity: usize, count: usize) -> Outbox<usize> {
    let mut outbox = Outbox::with_capacity(capacity);
    for value in 1..=count {
        outbox.push(value);
    }
    outbox
}

#[test]
fn overflow_is_reported_to_all_consumers() {
    let outbox = filled(2, 5);
    let gap = Gap { after: 0, resumes_after: 3, cause: GapCause::Overflow };
    assert_eq!(next_after(&outbox, 0), Some(Err(gap)));
    assert_eq!(next_batch(&outbox, 0, usize::MAX).unwrap().gap, Some(gap));

    assert_eq!(next_after(&outbox, 3), Some(Ok(Event { position: 4, value: 4 })));
    assert_eq!(next_after(&outbox, 5), None);
    assert_eq!(outbox.pending(), 2);
}

#[test]
fn acknowledged_events_remain_for_subscribers() {
    let mut outbox = filled(2, 2);
    assert!(outbox.is_full());

    outbox.acknowledge(2);
    assert!(!outbox.is_full());
    assert_eq!(next_batch(&outbox, 0, usize::MAX), None);
    assert_eq!(next_after(&outbox, 0), Some(Ok(Event { position: 1, value: 1 })));
}

#[test]
fn delivered_outbox_keeps_pending_events_until_they_are_acknowledged() {
    let mut outbox = filled(2, 1);
    let mut beside_old_release = outbox.clone();
    outbox.acknowledge(0);
    MIXED.run(|| beside_old_release.acknowledge(0));

    for value in 2..=5 {
        outbox.push(value);
        beside_old_release.push(value);
    }
    assert_eq!((outbox.pending(), beside_old_release.pending()), (5, 2));

    outbox.acknowledge(2);
    assert!(outbox.iter().map(|(position, _)| position).eq([3, 4, 5]));
    outbox.acknowledge(5);
    assert!(outbox.iter().map(|(position, _)| position).eq([4, 5]));
}

#[test]
fn outdated_or_unknown_acknowledgement_has_no_effect() {
    let mut outbox = filled(5, 3);
    outbox.acknowledge(2);
    outbox.on_new_epoch(100);
    outbox.push(4);

    let before = outbox.clone();
    for position in [0, 1, 2, 50, 102, u64::MAX] {
        outbox.acknowledge(position);
        assert_eq!(outbox, before, "position {position}");
    }
}

#[test]
fn new_epoch_is_a_gap_only_for_lost_positions() {
    let mut outbox = filled(5, 2);
    outbox.on_new_epoch(100);
    let gap = Gap { after: 3, resumes_after: 2, cause: GapCause::NewEpoch };
    assert_eq!(next_after(&outbox, 3), Some(Err(gap)));

    outbox.push(7);
    assert_eq!(next_after(&outbox, 3), Some(Err(gap)));
    assert_eq!(next_after(&outbox, 2), Some(Ok(Event { position: 101, value: 7 })));
}

#[test]
fn lower_capacity_keeps_pending_events() {
    let mut outbox = filled(5, 5);
    outbox.set_capacity(2);
    assert_eq!(outbox.pending(), 5);

    outbox.acknowledge(4);
    outbox.push(6);
    assert!(outbox.iter().eq([(5, &5), (6, &6)]));
}

#[test]
fn backlog_is_split_into_batches() {
    let outbox = filled(2 * BATCH_EVENTS_MAX, BATCH_EVENTS_MAX + 1);
    assert_eq!(next_batch(&outbox, 0, usize::MAX).unwrap().events.len(), BATCH_EVENTS_MAX);
    assert_eq!(next_batch(&outbox, BATCH_EVENTS_MAX as u64, usize::MAX).unwrap().events.len(), 1);
}

#[test]
fn rows_of_a_database_rebuild_the_outbox() {
    let mut outbox = filled(2, 3);
    outbox.acknowledge(2);

    let header = codec::to_bytes(&outbox.without_events()).unwrap();
    let header: Outbox<usize> = postcard::from_bytes(&header).unwrap();
    assert_eq!(header.with_events([(3, 3), (1, 1), (2, 2)]), outbox);
}

#[test]
fn encoding_is_stable_and_versioned() {
    let mut outbox = filled(2, 5);
    MIXED.run(|| outbox.acknowledge(4));
    outbox.on_new_epoch(100);

    let mut golden: [u8; 12] = [0, 2, 5, 3, 4, 1, 100, 2, 4, 4, 5, 5];
    assert_eq!(codec::to_bytes(&outbox).unwrap().to_vec(), golden);
    assert_eq!(postcard::from_bytes::<Outbox<usize>>(&golden).unwrap(), outbox);

    outbox.acknowledge(4);
    golden[0] = 1;
    assert_eq!(codec::to_bytes(&outbox).unwrap().to_vec(), golden);

    golden[0] = 2;
    assert!(postcard::from_bytes::<Outbox<usize>>(&golden).is_err());
}
