//! The commands that read keys and counters with `--backup`, and so need no cluster.

use super::export_file::{header_line, to_lines, trailer_line};
use super::listing::{Change, print_remaining_ttl};
use crate::commands::client::{Counter, print_counters};
use crate::commands::input::Input;
use crate::commands::{Failure, Output, StdoutWriter, print, print_error, print_raw, print_text};
use crate::progress::Spinner;
use holm_runtime::store::Store;
use holm_runtime::store::page::KeyFilter;
use holm_runtime::{Backup, BackupVerifier, Replay};
use std::io::{IsTerminal, Read};
use std::path::Path;
use std::time::Duration;

/// The amount of a file that shows whether it is a backup at all.
const HEAD_BYTES: u64 = 16;

/// What `holm kv get` prints.
#[derive(Clone, Copy)]
pub(super) enum Field {
    Value,
    Revision,
    Ttl,
}

pub(super) fn get(file: &Path, key: &str, field: Field) -> Result<(), Failure> {
    let backup = load(file)?;
    let row = backup.state().get(key);
    let missing = || Failure::no(format!("no such key: the backup has no key `{key}`"));
    let row = row.ok_or_else(missing)?;

    match field {
        Field::Value => print_raw(&row.value),
        Field::Revision => print(format!("{}\n", row.revision).as_bytes()),
        Field::Ttl => print_remaining_ttl(remaining_ttl_ms(&backup, key)),
    }
}

pub(in crate::commands) fn get_counter(file: &Path, name: &str) -> Result<(), Failure> {
    print(format!("{}\n", load(file)?.state().counter(name)).as_bytes())
}

pub(in crate::commands) fn list_counters(
    file: &Path,
    prefix: &str,
    output: Output,
) -> Result<(), Failure> {
    let backup = load(file)?;
    let mut after = None;
    loop {
        let (page, has_more) = backup.state().counters(prefix, after.as_deref());
        after = page.last().map(|(name, _)| name.clone());

        let page: Vec<_> = page.into_iter().map(|(name, value)| Counter { name, value }).collect();
        print_counters(&page, output)?;
        if !has_more {
            return Ok(());
        }
    }
}

/// Prints the keys that start with `prefix`, in the format of an export.
pub(super) fn export(file: &Path, prefix: &str) -> Result<(), Failure> {
    let backup = load(file)?;
    let store = backup.state();
    print(header_line().as_bytes())?;

    let filter = KeyFilter::Prefix(prefix.to_owned());
    let mut cursor = None;
    let mut records = 0;
    while StdoutWriter::has_reader() {
        let page = store.page(&filter, cursor.as_ref()).expect("the cursor is of this store");
        records += page.keys.len();

        let changes = page.keys.into_iter().map(|entry| {
            let ttl_ms = remaining_ttl_ms(&backup, &entry.key);
            Change::of_entry(entry, ttl_ms)
        });
        print_text(&to_lines(changes))?;

        if !page.more {
            break;
        }
        cursor = Some(page.next);
    }

    if records == 0 && !prefix.is_empty() {
        let index = backup.index();
        print_error(&format!(
            "the backup of index {index} has no key that starts with `{prefix}`; after a deletion, \
             rewind to an earlier index"
        ));
    }
    print(trailer_line(records, store.revision()).as_bytes())
}

/// Returns the TTL that a key had left at the backup's index. An import refuses a TTL of 0.
fn remaining_ttl_ms(backup: &Replay<Store>, key: &str) -> Option<u64> {
    let now = Duration::from_millis(backup.time().0);
    let remaining = backup.state().expires_at(key)?.saturating_sub(now);
    Some(u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX).max(1))
}

/// Reads and verifies a backup of the store, from standard input if `path` is `-`.
fn load(path: &Path) -> Result<Replay<Store>, String> {
    let hint = "specify a file that `holm backup` has created, as a user who can read it";
    let Input { name, mut file } =
        Input::open(path).map_err(|problem| format!("{problem}; {hint}"))?;
    if file.is_terminal() {
        return Err("a backup is binary; redirect standard input, or name a file".into());
    }

    let _progress = Spinner::indefinite(format!("reading {name}"));
    let unreadable = |error| format!("{name} cannot be read: {error}; {hint}");
    let invalid = |error: &dyn std::fmt::Display| format!("{name}: {error}");

    // Any other file is refused before it fills the memory.
    let mut bytes = Vec::new();
    Read::take(&mut file, HEAD_BYTES).read_to_end(&mut bytes).map_err(unreadable)?;
    BackupVerifier::new().update(&bytes).map_err(|error| invalid(&error))?;
    file.read_to_end(&mut bytes).map_err(unreadable)?;

    let backup = Backup::read(bytes.into()).map_err(|error| invalid(&error))?;
    Replay::of_backup(&backup, Store::default()).map_err(|error| invalid(&error))
}
