//! Measures how much the members use of each resource that has a `Limit`.

use super::RunState;
use super::running::current_member;
use std::collections::BTreeMap;

/// The lowest amount that a member has compared with a limit, by limit and member.
pub(crate) type Usage = BTreeMap<(&'static str, u64), u64>;

#[derive(Default)]
struct Measurement(Option<Usage>);

impl RunState for Measurement {}

/// Returns the usage during `work`. Requests come and go, but a leak raises the lowest amount.
pub(crate) async fn measure(work: impl Future<Output = ()>) -> Usage {
    Measurement::with(|Measurement(usage)| *usage = Some(Usage::new()));
    work.await;
    Measurement::take().0.unwrap_or_default()
}

pub(super) fn record(limit: &'static str, amount: u64) {
    Measurement::with(|Measurement(usage)| {
        if let Some(usage) = usage {
            let lowest = usage.entry((limit, current_member())).or_insert(amount);
            *lowest = amount.min(*lowest);
        }
    });
}
