//! Shows the progress of shrinking on standard error.

use crate::ShrinkProgress;
use indicatif::{ProgressBar, ProgressStyle};
use std::time::{Duration, Instant};

/// The time between two lines if standard error is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// One updating line on a terminal, and otherwise occasional lines.
pub struct ShrinkDisplay {
    bar: ProgressBar,
    tries_max: u64,
    last_line: Option<Instant>,
}

impl ShrinkDisplay {
    pub fn new(tries_max: u64) -> Self {
        let style = ProgressStyle::with_template("{wide_msg}").expect("the template is valid");
        Self { bar: ProgressBar::no_length().with_style(style), tries_max, last_line: None }
    }

    /// Updates the line on a terminal. Elsewhere the bar is hidden, so prints occasional lines.
    pub fn update(&mut self, progress: ShrinkProgress) {
        let ShrinkProgress { tried, actions, .. } = progress;
        let tries_max = self.tries_max;
        let line = format!(
            "shrinking: {tried} of at most {tries_max} runs tried, actions left: {actions}"
        );

        if !self.bar.is_hidden() {
            self.bar.set_message(line);
        } else if self.last_line.is_none_or(|time| time.elapsed() >= LINE_INTERVAL) {
            self.last_line = Some(Instant::now());
            eprintln!("{line}");
        }
    }
}

impl Drop for ShrinkDisplay {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
