//! An experiment's faults as the `at` lines of a schedule.

use crate::TextError;
use crate::common::schedule::deviation;
use crate::common::schedule::step::{LEADER, Naming};
use crate::common::schedule::text::{File, split_lines};
use crate::protocol::black_box::Transport;
use holm_sim_core::core_sim::schedule::text::FORMAT;
use holm_sim_core::core_sim::schedule::{Action, Step};

/// The actions that apply to any protocol.
const KEYWORDS: [&str; 22] = [
    "cut",
    "partition",
    "half-open",
    "flap",
    "slow",
    "lossy",
    "duplicate",
    "reorder",
    "throttle",
    "isolate",
    "isolate-leader",
    "isolate-island",
    "no-relay",
    "kill",
    "power-cut",
    "pause",
    "restart-loop",
    "stall",
    "slow-disk",
    "clock-rate",
    "clock-jump",
    "campaign",
];

/// Parses the lines for a cluster of so many `members`, which is measured for `duration`.
pub(super) fn parse(
    text: &str,
    members: u64,
    duration: u64,
    transport: Transport,
) -> Result<Vec<(u64, Step)>, TextError> {
    let file = File { version: FORMAT.version, lines: split_lines(text).collect() };
    file.parse_lines(|words| match words[0] {
        "at" => Ok(()),
        other => Err(format!("`{other}` can't begin a fault; write `at TIME ACTION KEY=VALUE …`")),
    })?;

    let mut steps: Vec<(u64, Step)> = file.parse_steps()?;
    for (index, (time, step)) in steps.iter_mut().enumerate() {
        let locate = |what: String| file.locate(step.item(index).problem(what));
        step.check_members(members).and_then(|()| check(step, transport)).map_err(locate)?;
        if *time >= duration {
            return Err(locate("it begins after the end; raise `duration`".to_owned()));
        }

        if let Action::IsolateLeader { lasting } = step.action {
            step.action = Action::Isolate { member: LEADER, lasting };
            step.naming = Naming::ByRole;
        }
    }
    Ok(steps)
}

fn check(step: &Step, transport: Transport) -> Result<(), String> {
    let keyword = step.action.keyword();
    if !KEYWORDS.contains(&keyword) {
        let known = KEYWORDS.join(", ");
        return Err(format!("`{keyword}` needs `holm-sim sweep FILE`; an experiment has {known}"));
    }
    if step.is_persistent {
        return Err("an experiment has no `until`; write `for`".to_owned());
    }
    if transport == Transport::Tcp && ["duplicate", "reorder"].contains(&keyword) {
        return Err(format!("TCP hides `{keyword}`; set `settings.transport` to \"datagram\""));
    }
    deviation::find_unsupported_value(&step.action).map_or(Ok(()), Err)
}
