//! `holm inspect log`: lists what each committed entry of a data directory did. The effect of a
//! command depends on the state, so the listing replays the log.

mod effects;
mod line;
mod origin;

use super::{Failure, Output, StdoutWriter, print, print_error, retained};
use crate::progress::Spinner;
use clap::Args;
use effects::apply_to_store;
use holm_raft_core::{Entry, Index};
use holm_runtime::storage::replay::{EntrySummary, RetainedLog};
use holm_runtime::store::Store;
use holm_runtime::store::actions::Action;
use holm_runtime::{Replay, ReplayError};
use line::Line;
use origin::Calendar;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::SystemTime;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm inspect log /var/lib/holm/node1 --prefix config/
  holm inspect log --config node1/holm.toml --key config/dns --values
  holm inspect log /var/lib/holm/node1 --author alice --from 4700 --to 4711 -o json

Each line is one action of an entry. Its author is the name of the client's token, or without tokens
the client's address, or the name that a program has given. Its date is by the clock of the member
that accepted the request. The date is `unknown` if that clock was before 2027, and has a ? if it is
in the future, or over a minute before an earlier entry's, which may itself be the wrong one. Only
the index orders the entries.

Renewals of claims, clock entries, changes of the members and the entries from before 0.2.0 have no
date. Their age is the log time up to the newest entry, and the real age may be much higher.

A rejected command is marked `no effect`, but a transaction's deletion of a missing key is not, nor
the renewal or release of a claim that has ended. Claims and locks appear without their names, and
the contents of tickets and session keys never appear. A `record` is Holm's own bookkeeping, for a
retry or for an invited member's id. The entries of an application's own state machine show only
their kind and size.

With -o json, the first line has member, first, last and span_ms. Each further line has index,
age_ms and action. Where they apply, it also has date, doubtful_date, author, via, key, prefix,
detail, by, deleted, deleted_in_all, commands, bytes, ttl_ms, keeps_ttl, created, no_effect and
value.

The command takes no lock and writes nothing to the directory, so it also works on a read-only
copy.";

/// The amount of the log after which the output is printed, and the progress is updated.
const FLUSH_BYTES: u64 = 64 << 10;
/// The number of authors that are suggested if none matches.
const NAMED_AUTHORS_MAX: usize = 20;

#[derive(Args)]
pub(super) struct LogArgs {
    /// The member's data_dir; the member may be running
    #[arg(value_name = "DIR")]
    directory: Option<PathBuf>,
    /// The same as DIR
    #[arg(long, value_name = "DIR", conflicts_with = "directory")]
    data_dir: Option<PathBuf>,
    /// Configuration file of the member, instead of DIR
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// List only what concerns this key or counter
    #[arg(long, conflicts_with = "prefix")]
    key: Option<String>,
    /// List only what concerns the keys and counters that start with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// List only what this author has requested, such as the name of a token
    #[arg(long, value_name = "NAME")]
    author: Option<String>,
    /// Begin at this index
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// End at this index
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
    /// Print the values that were written
    #[arg(long)]
    values: bool,
    /// Output format; json prints one object per line, with values in base64
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

impl LogArgs {
    /// Whether the filters select the `author`, and a key or counter that `action` may concern.
    fn selects(&self, action: &Action, author: Option<&str>) -> bool {
        let is_covered = |name: &String| {
            action.key.as_ref() == Some(name)
                || action.prefix.as_ref().is_some_and(|prefix| name.starts_with(prefix))
        };
        let subject = action.key.as_ref().or(action.prefix.as_ref());
        let is_within = |prefix: &String| subject.is_some_and(|name| name.starts_with(prefix));

        self.author.as_deref().is_none_or(|name| author == Some(name))
            && self.key.as_ref().is_none_or(is_covered)
            && self.prefix.as_ref().is_none_or(|prefix| is_covered(prefix) || is_within(prefix))
    }

    const fn filters_keys(&self) -> bool {
        self.key.is_some() || self.prefix.is_some()
    }
}

pub(super) fn run(args: &LogArgs) -> Result<(), Failure> {
    if args.from.zip(args.to).is_some_and(|(from, to)| from > to) {
        return Err(Failure::usage("--from is after --to; exchange them"));
    }

    let opening = Spinner::indefinite("verifying the log");
    let data_dir = args.directory.as_deref().or(args.data_dir.as_deref());
    let mut log = retained::open(args.config.as_deref(), data_dir)?;
    let (first, last) = log.range().into_inner();
    let now_ms = log.time_at(last)?.0;
    let span_ms = now_ms.saturating_sub(log.time_at(first)?.0);

    let previous = Index(args.from.unwrap_or(0).saturating_sub(1)).clamp(log.start(), last);
    let end = last.min(Index(args.to.unwrap_or(u64::MAX)));
    let mut store = open_store(&mut log, previous, args)?;
    let start = store.as_ref().map_or(previous, Replay::index);
    drop(opening);

    let mut text = line::header(args.output, log.member().node.0, first, last, span_ms);
    let mut unflushed_bytes = 0;
    let mut has_lines = false;
    let mut calendar = Calendar::new(SystemTime::now());
    let mut authors = BTreeSet::new();
    let progress = Spinner::for_entries("replaying", end.0.saturating_sub(start.0));
    for entry in log.entries(start, end) {
        let entry = entry?;
        let index = entry.id.index;
        let summary = EntrySummary::of(&entry);
        let actions = apply(&mut store, &entry, &summary, &log, args)?;

        let age_ms = now_ms.saturating_sub(entry.time.0);
        let origin = summary.note.as_ref().map(|note| calendar.judge(note));
        for action in &actions {
            let origin = origin.map(|origin| origin.of_action(action));
            if index <= previous || !args.selects(action, origin.and_then(|it| it.author)) {
                continue;
            }

            let mut line = Line::new(index, age_ms, origin, &summary, action);
            line.set_value(action.value.as_deref().filter(|_| args.values));
            line.append_to(&mut text, args.output, last);
            has_lines = true;
        }

        if authors.len() < NAMED_AUTHORS_MAX {
            authors.extend(summary.note.and_then(|note| note.author));
        }

        unflushed_bytes += entry.weight();
        if unflushed_bytes >= FLUSH_BYTES {
            unflushed_bytes = 0;
            progress.set(index.0 - start.0);
            progress.suspend(|| print(std::mem::take(&mut text).as_bytes()))?;
            if !StdoutWriter::has_reader() {
                return Ok(());
            }
        }
    }

    drop(progress);
    print(text.as_bytes())?;
    if !has_lines {
        print_error(&explain_empty_listing(args, &authors, first));
    }
    Ok(())
}

/// Names some of the log's `authors` if the filter has another, which may be misspelt. `first` is
/// the oldest retained index.
fn explain_empty_listing(args: &LogArgs, authors: &BTreeSet<String>, first: Index) -> String {
    let mut problem = "no retained entry matches".to_owned();
    if first > Index(1) {
        problem += &format!("; before index {first}, only a backup can show what has changed");
    }
    if authors.is_empty() || args.author.as_ref().is_none_or(|name| authors.contains(name)) {
        return problem;
    }

    let names: Vec<_> = authors.iter().map(|name| line::quote(name)).collect();
    format!("{problem}; the authors include {}", names.join(", "))
}

/// Loads the store at or before the index `previous`. Returns `None` for another state machine.
fn open_store(
    log: &mut RetainedLog,
    previous: Index,
    args: &LogArgs,
) -> Result<Option<Replay<Store>>, Failure> {
    if log.is_store() != Some(false) {
        match Replay::start(log, Store::default(), previous) {
            Err(error) if is_other_program(&error, log) => {}
            result => return Ok(Some(result?)),
        }
    }

    check_unfiltered(args)?;
    Ok(None)
}

/// Whether `error` reveals another state machine, in a directory that does not name its own.
fn is_other_program(error: &ReplayError, log: &RetainedLog) -> bool {
    matches!(error, ReplayError::State(_)) && log.is_store().is_none()
}

fn check_unfiltered(args: &LogArgs) -> Result<(), Failure> {
    if args.filters_keys() {
        return Err(
            "the log belongs to an application's own state machine, whose commands have no \
                    keys; omit --key and --prefix"
                .into(),
        );
    }
    Ok(())
}

/// Applies an entry to the store, if there is one, and returns what the entry did.
fn apply(
    store: &mut Option<Replay<Store>>,
    entry: &Entry,
    summary: &EntrySummary,
    log: &RetainedLog,
    args: &LogArgs,
) -> Result<Vec<Action>, Failure> {
    let mut actions = match store.as_mut().map(|store| apply_to_store(store, entry, summary)) {
        Some(Err(error)) if is_other_program(&error, log) => {
            check_unfiltered(args)?;
            *store = None;
            Vec::new()
        }
        result => result.transpose()?.unwrap_or_default(),
    };

    if actions.is_empty() {
        actions.push(Action { kind: summary.kind, ..Action::default() });
    }
    Ok(actions)
}
