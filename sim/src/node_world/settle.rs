//! After the faults: in bounded simulated time, the members with a connected quorum must commit
//! again and catch up, and each must report correctly how it reaches the others.

use super::configurations;
use super::findings::{any_broken, broken, note, now};
use super::member::Member;
use super::nemesis::Nemesis;
use super::reach::{Reach, Route};
use super::service::DURABLE;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval between checks.
const INTERVAL: Duration = Duration::from_millis(50);

const LIVENESS: &str = "liveness";
const REACHED: &str = "reached tells the truth";
const ALONE: &str = "no member runs twice";

impl Nemesis {
    /// Ends all faults. First the cluster must work despite the links that stay cut, then without
    /// any cut.
    ///
    /// Each step has the plan's `patience`. It must allow at least for this: a silent link is
    /// detected after 2 s, and redialled within 2 s more; its record expires after 5 s; then there
    /// is an election.
    pub(super) async fn settle(&self) {
        self.heal_links();
        self.wait_for_members().await;
        let left = self.cut_for_good();
        if !left.is_empty() {
            self.check_liveness().await;
            self.check_status().await;
            for (one, other) in left {
                self.net.heal(one, other);
                self.net.heal(other, one);
            }
        }
        self.check_liveness().await;
        self.check_status().await;
        self.check_refusals();
    }

    /// Checks that no member was refused as an older copy of a disk, or as a second process, after
    /// a mere restart, delay or repetition.
    fn check_refusals(&self) {
        for member in self.members.iter() {
            let refused = member.status().map(|status| status.refused).unwrap_or_default();
            for (why, checker) in [("older_copy", DURABLE), ("runs_twice", ALONE)] {
                if refused.contains_key(why) {
                    broken(checker, format!("member {} refused another: {why}", member.node));
                }
            }
        }
    }

    fn reach(&self) -> Reach {
        let links = self.plan.joined().into_iter();
        let open = links.filter(|(one, other)| self.net.is_open(*one, *other));
        let newest = configurations::newest();
        Reach::new(&self.plan.topology(|_| None), open, |node| newest.member(node).is_some())
    }

    /// The connected members, if they are a quorum.
    pub(super) fn quorum(&self) -> Option<BTreeSet<u64>> {
        self.reach().quorum(&configurations::newest().voters())
    }

    fn patience(&self) -> Duration {
        Duration::from_micros(self.plan.settings.patience)
    }

    /// Waits until all members that lost their disks are readmitted, and all changes are finished.
    async fn wait_for_members(&self) {
        let within = self.patience();
        let until = Instant::now() + within;
        while !any_broken() && !self.all_are_back() {
            if Instant::now() > until {
                let newest = configurations::newest();
                let says = format!("members are missing {within:?} after the faults: {newest:?}");
                return broken(LIVENESS, says);
            }
            sleep(INTERVAL).await;
        }
    }

    /// Waits until each member of the quorum serves a linearizable read, and has applied everything
    /// that is committed.
    async fn check_liveness(&self) {
        let quorum = self.quorum().expect("only links that a quorum can do without stay cut");
        let within = self.patience();
        let (began, until) = (now(), Instant::now() + within);
        for member in self.members.iter().filter(|member| quorum.contains(&member.node)) {
            let mut served = false;
            while !any_broken() && !served {
                served = serves_read(member).await;
                if Instant::now() > until {
                    let says = format!(
                        "member {} serves no read {within:?} after the faults; {quorum:?} are \
                         connected",
                        member.node
                    );
                    return broken(LIVENESS, says);
                }
                sleep(if served { Duration::ZERO } else { INTERVAL }).await;
            }
        }
        while !any_broken() {
            let Some(laggard) = self.laggard(&quorum) else { break };
            if Instant::now() > until {
                return broken(LIVENESS, format!("{laggard} {within:?} after the faults"));
            }
            sleep(INTERVAL).await;
        }
        note(|| format!("all of {quorum:?} work after {} us", now() - began));
    }

    /// A member that has applied less than another one.
    fn laggard(&self, quorum: &BTreeSet<u64>) -> Option<String> {
        let joined = self.members.iter().filter(|member| quorum.contains(&member.node));
        let statuses: Vec<_> = joined.map(|member| (member.node, member.status())).collect();
        let most = statuses.iter().flat_map(|(_, status)| status).map(|s| s.commit).max()?;
        statuses.iter().find_map(|(node, status)| match status {
            None => Some(format!("member {node} does not run")),
            Some(status) if status.applied < most => {
                Some(format!("member {node} has applied {} of {most} entries", status.applied))
            }
            Some(_) => None,
        })
    }

    /// Waits until all members report correctly how they reach each other one.
    async fn check_status(&self) {
        let reach = self.reach();
        let within = self.patience();
        let (began, until) = (now(), Instant::now() + within);
        while !any_broken() {
            let belong = self.members.iter().filter(|member| reach.has(member.node));
            let wrong = { belong }.find_map(|member| self.wrong_report(member, &reach));
            let Some(wrong) = wrong else { break };
            if Instant::now() > until {
                return broken(REACHED, format!("{wrong}, {within:?} after the faults"));
            }
            sleep(INTERVAL).await;
        }
        note(|| format!("all report their routes correctly after {} us", now() - began));
    }

    /// A wrong report of this member about another one.
    fn wrong_report(&self, member: &Member, reach: &Reach) -> Option<String> {
        let me = member.node;
        let Some(status) = member.status() else { return Some(format!("member {me} is down")) };
        let others = self.members.iter().map(|other| other.node);
        let others = others.filter(|other| *other != me && reach.has(*other));
        others.into_iter().find_map(|other| {
            let seen = status.members.iter().find(|seen| seen.node == other);
            let said = seen.map_or("nothing", |seen| &*seen.reached);
            let route = reach.route(me, other);
            let right = match &route {
                Route::Link if said == "direct" => self.net.has_dialled(me, other),
                Route::Link => said == "inbound" && self.net.has_dialled(other, me),
                Route::Via(nexts) => nexts.iter().any(|next| said == format!("via {next}")),
                Route::None => said == "not connected",
            };
            (!right).then(|| {
                format!("member {me} reports `{said}` for member {other}, instead of {route:?}")
            })
        })
    }
}

pub(super) async fn serves_read(member: &Member) -> bool {
    let Some(node) = member.running() else { return false };
    node.read_within(Duration::from_secs(1), |_| ()).await.is_ok()
}
