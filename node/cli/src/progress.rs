//! [`Spinner`]: a progress indicator on standard error, shown only on a terminal.

use indicatif::{ProgressBar, ProgressStyle};
use std::io::IsTerminal;
use std::time::Duration;

/// The redraw interval.
const REDRAW_INTERVAL: Duration = Duration::from_millis(120);

/// An animated progress line, which is cleared on drop.
pub(crate) struct Spinner(ProgressBar);

impl Spinner {
    /// Creates a spinner for a job of unknown duration.
    pub(crate) fn indefinite(message: impl Into<String>) -> Self {
        Self::with_style(ProgressBar::new_spinner(), "{spinner} {msg} {elapsed}", message)
    }

    /// Creates a progress bar for a job that takes `seconds`.
    pub(crate) fn timed(message: impl Into<String>, seconds: u64) -> Self {
        Self::with_style(ProgressBar::new(seconds), "{msg} {wide_bar} {pos}/{len} s", message)
    }

    /// Creates a byte counter for a transfer of unknown size.
    pub(crate) fn for_transfer(message: impl Into<String>) -> Self {
        let template = "{spinner} {msg}: {bytes} ({bytes_per_sec}) {elapsed}";
        Self::with_style(ProgressBar::new_spinner(), template, message)
    }

    /// Creates a progress bar for a job on `count` log entries.
    pub(crate) fn for_entries(message: impl Into<String>, count: u64) -> Self {
        let template = "{msg} {wide_bar} {pos}/{len} entries {elapsed}";
        Self::with_style(ProgressBar::new(count), template, message)
    }

    /// Hides the line while `print` writes to the terminal.
    pub(crate) fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.0.suspend(print)
    }

    pub(crate) fn set(&self, position: u64) {
        self.0.set_position(position);
    }

    fn with_style(bar: ProgressBar, style: &str, message: impl Into<String>) -> Self {
        let bar = if std::io::stderr().is_terminal() { bar } else { ProgressBar::hidden() };
        if let Ok(style) = ProgressStyle::with_template(style) {
            bar.set_style(style);
        }
        bar.set_message(message.into());
        bar.enable_steady_tick(REDRAW_INTERVAL);
        Self(bar)
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
