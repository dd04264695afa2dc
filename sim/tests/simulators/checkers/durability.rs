//! Tests the checks of a recovered log.

use super::{A, assert_violation, durable_log, entry_id};
use holm_raft_core::Term;
use holm_sim::checkers::durable::{Crash, Tail, check_recovered_was_written, check_recovery};
use holm_sim::checkers::log_model::PrefixHash;

#[test]
fn recovered_start_beyond_the_written_log_is_reported() {
    let before = durable_log(&[1, 1]);
    let recover_from = |index| {
        let mut recovered = before.clone();
        let start = entry_id(1, index);
        let chain = before.chain(start.index).unwrap_or(PrefixHash(0));
        recovered.replace_with_snapshot(start, chain);
        check_recovery(A, &before, &recovered)
    };

    assert_eq!(recover_from(2), Ok(()));
    assert_violation(recover_from(3), "durability of acknowledgements", "beyond all that it wrote");
}

#[test]
fn recovered_entry_of_an_unwritten_term_is_reported() {
    let recover_in = |term| {
        let mut log = durable_log(&[1, 2]);
        log.hard_state.term = Term(term);
        log.finish_restore();
        check_recovered_was_written(A, &log, &log, (Crash::PowerCut, Tail::Whole))
    };

    assert_eq!(recover_in(2), Ok(()));
    assert_violation(recover_in(1), "recovered log was written", "its term is only 1");
}
