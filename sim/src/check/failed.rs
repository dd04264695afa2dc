//! `Failed`: a seed that failed, with a reduced schedule; and its run as a page, if asked for.

use super::embedded::Embedded;
use super::script::Script;
use crate::checkers::Violation;
use crate::core_world::text::TextError;
use crate::outcome::Tracing;
use crate::schedule::shrink::shrink;
use crate::trace::Trace;
use holm::StateMachine;
use std::fmt;
use std::path::{Path, PathBuf};

/// How many smaller schedules are tried before a failure is reported.
const TRIES_MAX: u64 = 400;
/// The environment variable with the file for the page.
const VIEW: &str = "HOLM_VIEW";

/// A seed that failed.
#[derive(Clone)]
pub struct Failed {
    /// The seed.
    pub seed: u64,
    /// What went wrong.
    pub violation: Violation,
    /// Its schedule, reduced to what the failure needs; [`replay`](crate::replay) runs it.
    pub schedule: String,
    /// The schedule's summary.
    words: String,
    /// How to see the run, or where it was written.
    view: String,
}

impl Failed {
    pub(super) fn shrunk<M: StateMachine>(
        script: Script,
        first: Violation,
        embedded: &Embedded<M>,
    ) -> Self {
        let run = |plan| embedded.run(&script.with(plan), Tracing::Off);
        match shrink(&run, &script.plan, TRIES_MAX) {
            Some(shrunk) => {
                let violation = Violation { checker: shrunk.checker, says: shrunk.says };
                // The schedule may have another seed.
                let failed = Self::by(&script.with(shrunk.plan), violation, embedded);
                Self { seed: script.seed(), ..failed }
            }
            None => {
                let says = format!(
                    "{}; when it was run again it did not fail, so it depends on something besides \
                     the state and the command",
                    first.says
                );
                Self::by(&script, Violation { says, ..first }, embedded)
            }
        }
    }

    pub(super) fn by<M: StateMachine>(
        script: &Script,
        violation: Violation,
        embedded: &Embedded<M>,
    ) -> Self {
        let view = match std::env::var_os(VIEW).filter(|file| !file.is_empty()) {
            Some(file) => {
                let trace = embedded.run(script, Tracing::Kept).trace;
                write(&trace, &PathBuf::from(file))
            }
            None => {
                let thread = std::thread::current();
                let test = thread.name().filter(|name| *name != "main").unwrap_or("NAME");
                format!("To see it in a browser: `{VIEW}=run.html cargo test {test}`")
            }
        };
        Self {
            seed: script.seed(),
            violation,
            schedule: script.text(Embedded::<M>::command_in_words),
            words: script.plan.words(),
            view,
        }
    }

    pub(super) fn unreadable(schedule: &str, error: &TextError) -> Self {
        Self {
            seed: 0,
            violation: Violation { checker: "schedule", says: error.to_string() },
            schedule: schedule.to_owned(),
            words: "a schedule that can't be read".to_owned(),
            view: String::new(),
        }
    }
}

/// Writes a run as a page, and next to it as text; says where.
fn write(trace: &Trace, page: &Path) -> String {
    let text = page.with_extension("txt");
    let shown = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into());
    let written = std::fs::write(&text, format!("{}\n\n{}", Trace::COLUMNS, trace.text()));
    let (text, page_written) = (shown(&text), write_page(trace, page));
    match (written, page_written) {
        (Err(error), _) => {
            format!("{VIEW}: writing {} failed: {error}; name another file", text.display())
        }
        (_, Err(error)) => format!("The run is in {}. There is no page: {error}", text.display()),
        _ => format!("The run is in {} and {}", shown(page).display(), text.display()),
    }
}

#[cfg(feature = "cli")]
fn write_page(trace: &Trace, page: &Path) -> std::io::Result<()> {
    std::fs::write(page, crate::view::page(&trace.json()).map_err(std::io::Error::other)?)
}

#[cfg(not(feature = "cli"))]
fn write_page(_: &Trace, _: &Path) -> std::io::Result<()> {
    Err(std::io::Error::other("that needs the feature `cli` of `holm-sim`"))
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, violation, schedule, words, view } = self;
        write!(
            f,
            "seed {seed} fails: {violation}\nIt needs {words}. {view}\nTo keep it, give this to \
             `holm_sim::replay`:\n{schedule}"
        )
    }
}

/// The same as `Display`, because `unwrap` prints this.
impl fmt::Debug for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Failed {}
