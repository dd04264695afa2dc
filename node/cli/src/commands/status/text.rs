//! The text output of `holm status`: the verdict, the member table and the problems.

use super::details::{format_details, format_timeouts};
use crate::commands::output::format_age;
use holm_runtime::cluster::members::MemberRole;
use holm_runtime::handle::Versions;
use holm_runtime::health::diagnosis::{
    Cluster, Diagnosis, Problem, Severity, Survey, Verdict, describe_short_lived, describe_store,
    name_members,
};
use holm_runtime::health::status::Role;
use holm_runtime::{Loss, Timeouts, UndoHistory, WitnessState, WitnessStatus};
use holm_server::terminal::{align_columns, escape};
use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

/// The columns of the member table. LAG is the number of log entries by which a member is behind
/// the leader.
const COLUMNS: [&str; 8] =
    ["MEMBER", "ISLAND", "ROLE", "TERM", "COMMIT", "APPLIED", "LAG", "ADDRESS"];
/// The placeholder for a value that no member reported.
pub(super) const UNKNOWN: &str = "-";
/// The width to which sentences are wrapped, in characters.
pub(super) const WIDTH: usize = 80;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    Summary,
    Verbose,
}

/// Formats the output of `holm status` from the members' reports in `survey`. If no member has
/// responded, the output has only the problems of the endpoints and the client's certificates.
pub(super) fn format_report(survey: &Survey, diagnosis: &Diagnosis, detail: Detail) -> String {
    let mut text = String::new();
    let Some(cluster) = Cluster::new(survey) else {
        append_problems(&mut text, &diagnosis.problems);
        return text;
    };

    append_wrapped(&mut text, &format_verdict(&cluster, diagnosis.verdict));
    if let Some(witness) = cluster.witness() {
        append_wrapped(&mut text, &describe_witness(witness));
    }

    append_member_table(&mut text, &cluster);

    // In a cluster of `holm serve`, which is recognized by its built-in store, the builds matter
    // only during an upgrade.
    let responding =
        survey.member_versions().filter(|member| cluster.statuses.contains_key(&member.node));
    let is_mixed = responding.map(|member| &member.build).collect::<BTreeSet<_>>().len() > 1;
    let has_store = survey.collector().is_some_and(|report| report.store.is_some());
    let shows_versions = is_mixed || !has_store || detail == Detail::Verbose;
    if shows_versions && let Some(versions) = &survey.cluster.versions {
        append_versions(&mut text, versions);
    }

    if let Some(line) = describe_history(survey) {
        text.push('\n');
        append_wrapped(&mut text, &line);
    }
    for line in describe_short_lived(survey, SystemTime::now()) {
        append_wrapped(&mut text, &line);
    }
    append_problems(&mut text, &diagnosis.problems);

    if detail == Detail::Verbose {
        append_verbose_section(&mut text, survey, &cluster);
    }
    text
}

/// Appends a table with a row for each member that is in the configuration or has responded.
fn append_member_table(text: &mut String, cluster: &Cluster<'_>) {
    let members = cluster.latest.members.iter().map(|member| member.node);
    let ids: BTreeSet<u64> = members.chain(cluster.statuses.keys().copied()).collect();

    let mut rows = vec![COLUMNS.map(str::to_owned).to_vec()];
    rows.extend(ids.into_iter().map(|id| row(cluster, id)));
    append_table(text, &rows);
}

/// Appends what `--verbose` adds: the links, and the timeouts, fault tolerance and store size as
/// reported by the member that has collected the statuses.
fn append_verbose_section(text: &mut String, survey: &Survey, cluster: &Cluster<'_>) {
    text.push_str(&format_details(&cluster.statuses, cluster.latest));

    let Some(collector) = survey.collector() else { return };
    if collector.timeouts != Timeouts::default() {
        text.push_str(&format_timeouts(collector.status.node, &collector.timeouts));
    }
    if let Some(fault_tolerance) = &collector.fault_tolerance {
        append_losses(text, &fault_tolerance.losses);
    }
    if let Some(store) = &collector.store {
        append_wrapped(text, &describe_store(store));
    }
}

fn format_verdict(cluster: &Cluster<'_>, verdict: Verdict) -> String {
    let latest = cluster.latest;
    let leader = match latest.leader {
        Some(id) if verdict == Verdict::Unavailable => format!("member {id} was the last leader"),
        Some(id) => format!("member {id} leads"),
        None => "no leader is known".into(),
    };

    let up = latest.members.iter().filter(|member| cluster.is_up(member.node)).count();
    let total = latest.members.len();
    let count = if total == 0 { String::new() } else { format!(", {up} of {total} members up") };
    format!("cluster {} is {verdict}: {leader}{count}", latest.cluster)
}

/// Says how far back an undo reaches, on the member that has the longest history.
fn describe_history(survey: &Survey) -> Option<String> {
    let histories =
        survey.newest_reports().into_iter().filter_map(|(id, report)| Some((id, report.history?)));
    let (id, UndoHistory { first_index, age_ms, .. }) =
        histories.min_by_key(|(_, history)| history.first_index)?;
    let age = format_age(age_ms);
    Some(format!("an undo reaches back at least {age}, to index {first_index} on member {id}"))
}

/// Names the witness and its state.
pub(in crate::commands) fn describe_witness(witness: &WitnessStatus) -> String {
    let state = match witness.state {
        WitnessState::Standby => "is on standby",
        WitnessState::Active => "is active",
        _ => "its state is unknown",
    };
    format!("member {} is the witness, and {state}", witness.node)
}

/// Formats the row of member `id`, with one cell for each of [`COLUMNS`].
fn row(cluster: &Cluster<'_>, id: u64) -> Vec<String> {
    let number = |number: Option<u64>| number.map_or(UNKNOWN.into(), |number| number.to_string());
    let member = cluster.member(id);
    let status = cluster.statuses.get(&id);

    let is_witness = cluster.witness().is_some_and(|witness| witness.node == id);
    let role = match (status, cluster.role(id)) {
        (Some(status), MemberRole::Learner) if status.role() == Role::Follower => "learner",
        (Some(status), MemberRole::Joining) if status.role() == Role::Follower => "joining",
        (Some(status), _) if is_witness && status.role() == Role::Follower => "witness",
        (Some(status), _) => status.role.as_str(),
        (None, _) if cluster.is_up(id) => UNKNOWN,
        (None, _) => "unreachable",
    };

    // In an idle cluster, a member that is down has no lag, which would look like good health.
    let lag = member.and_then(|member| member.trails).filter(|_| cluster.is_up(id));
    let address = member.map(|member| member.address.as_deref().unwrap_or("only dials"));
    vec![
        id.to_string(),
        member.map_or(UNKNOWN, |member| member.island.as_str()).into(),
        role.into(),
        number(status.map(|status| status.term)),
        number(status.map(|status| status.commit)),
        number(status.map(|status| status.applied)),
        number(lag),
        address.unwrap_or(UNKNOWN).into(),
    ]
}

/// Appends a table that shows, for each possible loss, whether the quorum and the writes survive.
fn append_losses(text: &mut String, losses: &[Loss]) {
    let cell = |is_kept| if is_kept { "kept" } else { "lost" }.to_owned();
    let row =
        |loss: &Loss| vec![loss.to_string(), cell(loss.keeps_quorum), cell(loss.keeps_writes)];
    let mut rows = vec![["AFTER LOSING", "QUORUM", "WRITES"].map(str::to_owned).to_vec()];
    rows.extend(losses.iter().map(row));
    append_table(text, &rows);
}

/// Appends the version of the state, and one line for each build that members run.
fn append_versions(text: &mut String, versions: &Versions) {
    append_line(text, &format!("\nthe state has version {}", versions.state_version));

    let mut builds = BTreeMap::<_, Vec<u64>>::new();
    for member in &versions.members {
        let build = member.build.as_deref().unwrap_or("unknown build");
        builds.entry((build, member.supported_state_version)).or_default().push(member.node);
    }

    for ((build, version), ids) in builds {
        let support =
            version.map_or(String::new(), |version| format!(", supports state version {version}"));
        append_wrapped(text, &format!("{}: {build}{support}", name_members(&ids)));
    }
}

fn append_problems(text: &mut String, problems: &[Problem]) {
    for Problem { severity, description, hint, .. } in problems {
        if !text.is_empty() {
            append_line(text, "");
        }
        let label = if *severity == Severity::Warning { "warning" } else { "problem" };
        append_wrapped(text, &format!("{label}: {description}"));
        append_wrapped(text, &format!("hint: {hint}"));
    }

    // The codes have a line of their own, because scripts may match the lines above.
    let codes: BTreeSet<_> = problems.iter().map(|problem| problem.code.to_string()).collect();
    if !codes.is_empty() {
        let codes = Vec::from_iter(codes).join(", ");
        append_line(text, "");
        append_wrapped(text, &format!("codes for the manual's Troubleshooting page: {codes}"));
    }
}

/// Appends an empty line and a table with escaped cells.
pub(super) fn append_table(text: &mut String, rows: &[Vec<String>]) {
    append_line(text, "");
    for row in align_columns(rows) {
        append_line(text, &row);
    }
}

/// Appends an escaped sentence, wrapped to [`WIDTH`] with indented continuation lines. A command in
/// backticks stays on one line.
pub(super) fn append_wrapped(text: &mut String, sentence: &str) {
    let mut is_in_command = false;
    let is_break = |character: char| {
        is_in_command ^= character == '`';
        character == ' ' && !is_in_command
    };

    let mut row = String::new();
    for word in escape(sentence).split(is_break) {
        if !row.trim().is_empty() && row.chars().count() + 1 + word.chars().count() > WIDTH {
            append_line(text, &row);
            // These three spaces and the separator added below indent the next line by four.
            row = "   ".into();
        }
        if !row.is_empty() {
            row.push(' ');
        }
        row.push_str(word);
    }
    append_line(text, &row);
}

pub(super) fn append_line(text: &mut String, line: &str) {
    text.push_str(line);
    text.push('\n');
}
