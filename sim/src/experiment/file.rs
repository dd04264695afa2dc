//! Expands an experiment file into one scenario for each combination of `[[variants]]` and
//! `[vary]`. Both override the keys of the rest of the file.

use super::Experiment;
use super::scenario::{Choice, Scenario};
use crate::trace::provenance::Provenance;
use holm_runtime::topology::FileError;
use serde::Deserialize;
use toml::{Table, Value};

const SCENARIOS_MAX: usize = 256;

/// The keys that belong to the whole experiment. All others describe the base scenario.
#[derive(Deserialize)]
struct Head {
    title: Option<String>,
    #[serde(default)]
    description: String,
    #[serde(default)]
    variants: Vec<Table>,
    #[serde(default)]
    vary: Table,
    #[serde(flatten)]
    base: Table,
}

/// The choices that lead to a scenario, and its keys.
#[derive(Clone)]
struct Combination {
    choices: Vec<Choice>,
    keys: Table,
}

/// The path of a key, and its values.
type VariedKey = (Vec<String>, Vec<Value>);

/// Parses an experiment file into one scenario for each combination of a `[[variants]]` entry and
/// a value of each `[vary]` key. Both override the keys in the rest of the file.
pub(super) fn parse(text: &str) -> Result<Experiment, FileError> {
    let head: Head = toml::from_str(text).map_err(|error| FileError::toml(text, &error))?;

    let mut combinations = vec![Combination { choices: Vec::new(), keys: head.base }];
    if !head.variants.is_empty() {
        let variants = (1..).zip(head.variants).map(|(number, mut variant)| {
            let name = variant.remove("name").map(|name| describe(&name));
            let value = name.unwrap_or_else(|| format!("variant {number}"));
            (Choice { key: Choice::VARIANT.into(), value }, variant)
        });
        combinations = multiply(combinations, &variants.collect::<Vec<_>>(), "variants")?;
    }

    for (path, values) in varied_keys(head.vary, &[])? {
        let key = without_controls(&path.join("."));
        let choice = |value: Value| {
            let name = Choice { key: key.clone(), value: describe(&value) };
            // The path `a.b` gives the table `{ a = { b = value } }`.
            let nest = |value, key: &String| Value::Table(Table::from_iter([(key.clone(), value)]));
            (name, path.iter().rev().fold(value, nest).try_into().expect("the path is not empty"))
        };
        let choices: Vec<_> = values.into_iter().map(choice).collect();
        combinations = multiply(combinations, &choices, &format!("vary.{key}"))?;
    }

    Ok(Experiment {
        title: without_controls(head.title.as_deref().unwrap_or("Experiment")),
        description: head.description,
        provenance: Provenance::default(),
        #[cfg(feature = "mutations")]
        mutation: None,
        text: text.replace("\r\n", "\n"),
        scenarios: combinations.into_iter().map(build_scenario).collect::<Result<_, _>>()?,
    })
}

/// Validates the keys of one combination, and returns the scenario with its name.
fn build_scenario(combination: Combination) -> Result<(String, Scenario), FileError> {
    let name = Choice::name(&combination.choices);
    let mut scenario = Scenario::from_table(combination.keys).map_err(|mut error| {
        if !name.is_empty() {
            error.problem = format!("{} (in the scenario `{name}`)", error.problem);
        }
        error.key = without_controls(&error.key);
        error.problem = without_controls(&error.problem);
        error
    })?;

    scenario.choices = combination.choices;
    Ok((name, scenario))
}

/// Replaces control characters, which would act on a terminal.
pub(super) fn without_controls(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Flattens the `[vary]` table into the path of each key and its list of values. `prefix` is the
/// path of `table` below `[vary]`.
fn varied_keys(table: Table, prefix: &[String]) -> Result<Vec<VariedKey>, FileError> {
    let mut keys = Vec::new();
    for (key, value) in table {
        // A quoted key may contain the whole path.
        let path: Vec<_> = prefix.iter().cloned().chain(key.split('.').map(Into::into)).collect();
        match value {
            Value::Table(table) => keys.extend(varied_keys(table, &path)?),
            Value::Array(values) if !values.is_empty() => keys.push((path, values)),
            _ => {
                let key = without_controls(&format!("vary.{}", path.join(".")));
                return Err(FileError::new(key, "has no values", "write a list, such as [1, 2]"));
            }
        }
    }
    Ok(keys)
}

/// Returns the Cartesian product of the scenarios so far and `choices`, each of which is a name
/// and the TOML keys that it overrides. The error for too large a product names `key`.
fn multiply(
    combinations: Vec<Combination>,
    choices: &[(Choice, Table)],
    key: &str,
) -> Result<Vec<Combination>, FileError> {
    if combinations.len() * choices.len() > SCENARIOS_MAX {
        let problem = format!("gives more than {SCENARIOS_MAX} scenarios");
        return Err(FileError::new(key, problem, "split the experiment"));
    }

    let mut product = Vec::new();
    for base in &combinations {
        for (choice, overrides) in choices {
            let mut combination = base.clone();
            combination.choices.push(choice.clone());
            merge(&mut combination.keys, overrides);
            product.push(combination);
        }
    }
    Ok(product)
}

/// Overrides the keys of `table`. Tables are merged, and all other values are replaced.
fn merge(table: &mut Table, overrides: &Table) {
    for (key, value) in overrides {
        match (table.get_mut(key), value) {
            (Some(Value::Table(inner)), Value::Table(value)) => merge(inner, value),
            _ => {
                table.insert(key.clone(), value.clone());
            }
        }
    }
}

/// Formats a value for the name of a scenario.
fn describe(value: &Value) -> String {
    let list = |parts: Vec<String>| parts.join(" ");
    match value {
        Value::String(text) => without_controls(text),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Boolean(is_on) => is_on.to_string(),
        Value::Datetime(time) => time.to_string(),
        Value::Array(values) => list(values.iter().map(describe).collect()),
        Value::Table(table) => list(table.values().map(describe).collect()),
    }
}
