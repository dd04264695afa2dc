//! `cargo xtask lessons`: runs each lesson with and without its rule, and draws its frames.

mod frame;
mod moment;
mod wrap;

use crate::{cargo, output, root, run, target};
use moment::Moment;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;

/// The time before the first frame whose ballots it shows. Earlier ones only set the scene.
const FIRST_FRAME_MILLIS: u64 = 100;

/// The file `sim/lessons/NAME.toml`, which says what to show of `NAME.schedule`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Lesson {
    mutation: String,
    /// The members from top to bottom; by default in the order of their ids.
    order: Option<Vec<u64>>,
    #[serde(default)]
    shows_voters: bool,
    /// The contents of entries, by `INDEX@TERM`.
    #[serde(default)]
    labels: BTreeMap<String, String>,
    /// The moments that lead to the harm, in the run without the rule.
    frames: Vec<Frame>,
    without_rule: Frame,
    with_rule: Frame,
    variant: Option<Variant>,
}

/// A further run with the rule. Where the rule makes a leader wait, it shows what that achieves.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Variant {
    /// A text of the schedule, and its replacement.
    edit: [String; 2],
    frame: Frame,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Frame {
    /// By default, the end of the run.
    at_ms: Option<u64>,
    /// What to highlight: `client`, or a member followed by `role`, `vote` or `entry INDEX`.
    marks: Vec<String>,
    /// The member whose latest heartbeats to draw.
    heartbeats_of: Option<u64>,
    caption: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Scenario,
    WithoutRule,
    WithRule,
    Variant,
}

/// Draws all lessons into `docs/lessons`, with the given `simulator` or else a new build.
pub(super) fn draw(simulator: Option<String>) -> Result<(), String> {
    if simulator.is_none() {
        run(cargo(&["build", "--locked", "-p", "holm-sim-core", "--features", "mutations"]))?;
    }
    let simulator =
        simulator.unwrap_or_else(|| target().join("debug/holm-sim-core").display().to_string());

    let files = std::fs::read_dir(root().join("sim/lessons")).map_err(|error| error.to_string())?;
    for path in files.flatten().map(|file| file.path()) {
        if path.extension().is_some_and(|extension| extension == "toml") {
            draw_lesson(&path, &simulator)
                .map_err(|error| format!("{}: {error}", path.display()))?;
        }
    }
    Ok(())
}

fn draw_lesson(path: &Path, simulator: &str) -> Result<(), Box<dyn std::error::Error>> {
    let lesson: Lesson = toml::from_str(&std::fs::read_to_string(path)?)?;
    let name = path.file_stem().unwrap_or_default().display();
    let schedule = path.with_extension("schedule").display().to_string();

    let trace = ["trace", "--json", &schedule];
    let mutation = ["--mutation", &lesson.mutation, "--guarantees-only"];
    let broken = output(simulator, &[trace, mutation].concat())?;
    let restored = output(simulator, &trace)?;

    let scenario = lesson.frames.iter().map(|frame| (Stage::Scenario, frame, &broken));
    let mut endings = vec![
        (Stage::WithoutRule, &lesson.without_rule, &broken),
        (Stage::WithRule, &lesson.with_rule, &restored),
    ];

    let varied;
    if let Some(Variant { edit: [old, new], frame }) = &lesson.variant {
        let edited = target().join("lesson.schedule").display().to_string();
        std::fs::write(&edited, std::fs::read_to_string(&schedule)?.replace(old, new))?;
        varied = output(simulator, &["trace", "--json", &edited])?;
        endings.push((Stage::Variant, frame, &varied));
    }

    // All endings continue from the last frame of the scenario.
    let mut number = 1;
    let first_ms = lesson.frames.first().and_then(|frame| frame.at_ms).unwrap_or(0);
    let mut previous_ms = first_ms.saturating_sub(FIRST_FRAME_MILLIS);
    for (file, (stage, frame, trace)) in (1..).zip(scenario.chain(endings)) {
        let at_ms = frame.at_ms.unwrap_or(u64::MAX);
        let moment = Moment::read(trace, previous_ms, at_ms)?;
        let picture = frame::draw(&lesson, frame, number, stage, &moment);
        std::fs::write(root().join(format!("docs/lessons/{name}-{file}.svg")), picture)?;

        if stage == Stage::Scenario {
            number += 1;
            previous_ms = at_ms;
        }
    }
    Ok(())
}
