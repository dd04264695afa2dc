//! The simpler clusters that the shrinker tries: fewer members, plain links and default settings.

use super::{Link, Plan, Settings};
use crate::common::schedule::Site;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::settings::AnySettings;
use crate::common::schedule::step::Naming;
use crate::common::units::MILLISECOND;
use crate::core_sim::network::{Network, index_of_member};

/// The settings that other steps shrink, or that state which faults the run must tolerate.
const KEPT_SETTINGS: [&str; 8] =
    ["seed", "exact", "members", "voters", "faults_end", "mode", "drift", "fidelity"];

/// Returns the valid variants of `plan` that are simpler in one respect, the largest steps first.
/// They are built on demand, because a mesh has thousands of links.
pub(super) fn variants(plan: &Plan) -> impl Iterator<Item = Plan> {
    let keys = Settings::NOTATIONS.iter().map(|notation| notation.key);
    let keys: Vec<_> = keys.filter(|key| !KEPT_SETTINGS.contains(key)).collect();

    std::iter::once(with_defaults(plan, &keys))
        .chain((1..=plan.settings.members).filter_map(|id| without_member(plan, id)))
        .chain(keys.into_iter().map(|key| with_defaults(plan, &[key])))
        .chain([on_one_island(plan), with_plain_latencies(plan)])
        .chain((0..plan.links.len()).filter_map(|link_idx| without_link(plan, link_idx)))
        .filter(move |variant| variant != plan && variant.validate().is_ok())
}

fn with_defaults(plan: &Plan, keys: &[&str]) -> Plan {
    let defaults = Settings::default();
    let mut plan = plan.clone();
    for key in keys {
        plan.settings.set(key, defaults.get(key));
    }
    plan
}

/// Removes a member with its links and steps, and renumbers the later members.
fn without_member(plan: &Plan, removed: u64) -> Option<Plan> {
    let renumber = |id: u64| id - u64::from(id > removed);

    let mut plan = plan.clone();
    plan.settings.members -= 1;
    plan.settings.voters -= u64::from(removed <= plan.settings.voters);
    plan.islands.remove(index_of_member(removed));

    plan.links.retain(|link| link.from != removed && link.to != removed);
    for link in &mut plan.links {
        link.from = renumber(link.from);
        link.to = renumber(link.to);
    }

    // A step that names members by their roles is not about this member.
    plan.steps.retain(|(_, step)| {
        step.naming == Naming::ByRole || step.action.members().all(|(_, id)| id != removed)
    });
    for (_, step) in plan.steps.iter_mut().filter(|(_, step)| step.naming == Naming::ById) {
        step.action.renumber(renumber);
    }

    // A cluster needs a voter, and a witness needs two others.
    let voters_min = if plan.witness().is_some() { 3 } else { 1 };
    (plan.settings.voters >= voters_min).then_some(plan)
}

/// Puts all members on the same island, unless a witness decides between the islands.
fn on_one_island(plan: &Plan) -> Plan {
    let mut plan = plan.clone();
    if plan.witness().is_none() {
        plan.islands.fill(Site::Data(1));
    }
    plan
}

fn with_plain_latencies(plan: &Plan) -> Plan {
    let plain = |link: &Link| Link { low: MILLISECOND, high: MILLISECOND, ..*link };
    Plan { links: plan.links.iter().map(plain).collect(), ..plan.clone() }
}

/// Removes a link if relays can replace it.
fn without_link(plan: &Plan, link_idx: usize) -> Option<Plan> {
    let mut plan = plan.clone();
    let Link { from, to, .. } = plan.links.remove(link_idx);

    let mut network = Network::for_plan(&plan);
    network.up.fill(true);
    network.route(index_of_member(from), index_of_member(to)).map(|_| plan)
}
