//! [`ScheduleHelp`] lists a simulator's settings and actions. The lists come from the declarations
//! that the parser uses, so they can't go stale.

use crate::common::schedule::actions::{AnyAction, Field, Kind};
use crate::common::schedule::settings::AnySettings;
use crate::common::schedule::value::{FieldType, Notation, Unit};
use crate::node_sim::{self, courier_schedule};
use holm_sim_core::core_sim;
use holm_sim_core::trace::keywords::reported_keyword;

/// The help for the schedules of one simulator. This type is not part of the stable API.
#[non_exhaustive]
pub struct ScheduleHelp {
    /// Each setting with its default, its values and its meaning.
    pub settings: String,
    /// Each action with its keys and its meaning.
    pub actions: String,
}

impl ScheduleHelp {
    /// Returns the help for the core simulator.
    pub fn core() -> Self {
        Self::of::<core_sim::schedule::Settings, core_sim::schedule::Action>()
    }

    /// Returns the help for the node simulator.
    pub fn node() -> Self {
        Self::of::<node_sim::schedule::Settings, node_sim::schedule::Action>()
    }

    /// Returns the help for the courier simulation.
    pub fn couriers() -> Self {
        Self::of::<courier_schedule::Settings, courier_schedule::Action>()
    }

    fn of<S: AnySettings, A: AnyAction>() -> Self {
        // Unlike a generated plan, a file is exact by default.
        let mut defaults = S::default();
        defaults.set("exact", true.value());

        let mut settings = String::new();
        for (notation, description) in S::NOTATIONS.iter().zip(S::DESCRIPTIONS) {
            let default = notation.format(defaults.get(notation.key));
            settings += &format!("set {} {default}  # {}\n", notation.key, values(notation));
            settings += &indent(description);
        }

        let kinds = A::KINDS.iter().zip(A::DESCRIPTIONS);
        let actions = kinds.map(|(kind, description)| describe_action(kind, description));
        Self { settings, actions: actions.collect() }
    }
}

/// Lists the values that a setting accepts.
fn values(notation: &Notation) -> String {
    let mut values: Vec<_> = notation.words.iter().map(|word| (*word).to_owned()).collect();
    if notation.has_numbers {
        let min = notation.unit.format(*notation.bounds().start());
        let max = notation.unit.format(*notation.bounds().end());
        values.push(format!("{min} to {max}"));
    }
    values.join(", ")
}

fn describe_action(kind: &Kind, description: &str) -> String {
    let pairs: String = kind.fields.iter().map(placeholder_pair).collect();
    let mut text = format!("{}{pairs}\n{}", kind.keyword, indent(description));

    let older_name = reported_keyword(kind.keyword);
    if older_name != kind.keyword {
        text += &indent(&format!("Coverage counts and JSON traces call it `{older_name}`."));
    }
    text
}

/// Formats ` KEY=VALUE`, with the field's words and the kind of its numbers as the value.
fn placeholder_pair(field: &Field) -> String {
    let notation = field.notation();
    let placeholder = match notation.unit {
        Unit::Plain if field.is_member() => "MEMBER",
        Unit::Plain => "N",
        Unit::Micros | Unit::Millis => "DURATION",
        Unit::Millionths | Unit::Permille => "RATE",
        Unit::Bytes => "SIZE",
        Unit::BytesPerSecond | Unit::BytesPerMilli => "BANDWIDTH",
    };

    let mut choices = notation.words.to_vec();
    if notation.has_numbers {
        choices.insert(0, placeholder);
    }
    format!(" {}={}", notation.key, choices.join("|"))
}

fn indent(description: &str) -> String {
    let mut text = String::new();
    for line in description.lines() {
        text += &format!("    {}\n", line.trim());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::ScheduleHelp;

    #[test]
    fn help_shows_defaults_keys_and_older_names() {
        let ScheduleHelp { settings, actions } = ScheduleHelp::core();
        assert!(settings.contains("set exact on  # off, on\n"), "{settings}");
        assert!(settings.contains("set tick 10ms  # 1ms to 1s\n    The length of a tick"));
        assert!(actions.contains("partition a=MEMBER b=MEMBER for=DURATION\n    Cuts the"));
        assert!(actions.contains("JSON traces call it `part`."), "{actions}");

        assert!(ScheduleHelp::node().settings.contains("set voters all  # all, 1 to 64\n"));
        assert!(ScheduleHelp::couriers().actions.contains("back-up cluster=harbour|plant\n"));
    }
}
