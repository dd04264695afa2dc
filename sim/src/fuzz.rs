//! The body of the fuzz target `sim_files`: the files and responses that the simulator reads.

use crate::check::script::Script;
use crate::common::schedule::file::ScheduleFile;
use crate::experiment::Experiment;
use crate::protocol::program::fuzz::fuzz_output;
use crate::{AnySchedule, view};

/// Parses `data` as a schedule of each simulator, a schedule with an application's commands, an
/// experiment, a trace and a program's output. Checks that a schedule is written as a text that
/// parses to the same schedule, and that a trace can't end the script element of its page. Returns
/// whether any parser accepted the input.
///
/// # Panics
/// If a check fails.
#[must_use]
pub fn fuzz_files(data: &[u8]) -> bool {
    let is_response = fuzz_output(data);
    let Ok(text) = str::from_utf8(data) else { return false };

    let schedule = AnySchedule::parse(text).inspect(|plan| {
        assert_eq!(AnySchedule::parse(&plan.text()).as_ref(), Ok(plan));
    });
    let script = Script::parse(text).inspect(|script| {
        let written = script.text(|_| String::new());
        assert_eq!(Script::parse(&written).map(|copy| copy.text(|_| String::new())), Ok(written));
    });

    let page = view::page(text).inspect(|page| {
        let starts = page.matches("<script").count();
        assert_eq!(page.matches("</script").count(), starts, "the trace stays text");
    });

    is_response
        || schedule.is_ok()
        || script.is_ok()
        || page.is_ok()
        || Experiment::parse(text).is_ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn seeds_pass_checks() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/sim_files");
        let mut accepted = 0;
        for file in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let is_valid = !file.file_name().to_string_lossy().starts_with("bad-");
            assert_eq!(
                super::fuzz_files(&std::fs::read(file.path()).unwrap()),
                is_valid,
                "{file:?}"
            );
            accepted += u32::from(is_valid);
        }
        assert!(accepted >= 5);
    }
}
