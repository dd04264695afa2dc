//! [`Styles`]: the colors and dashes by which a plot tells the varied settings apart.

use super::scenario::Choice;
use std::cmp::Reverse;

/// The palette of Okabe and Ito, which people with color blindness can tell apart.
const COLORS: [&str; 7] =
    ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000"];
/// The values of SVG's `stroke-dasharray`.
const DASHES: [&str; 4] = ["none", "7 4", "2 3", "10 3 2 3"];
/// The color of a dash in the legend, which stands for lines of any color.
const NEUTRAL_COLOR: &str = "#777";

/// The positions in [`Styles::settings`] of the setting with colors, and of that with dashes.
const COLORED: usize = 0;
const DASHED: usize = 1;

/// The styles of a plot's lines, each of which has one [`Choice`] for each setting. The setting
/// with the most values gets a color for each, and the next one a dash. Further settings and values
/// get further plots.
pub(super) struct Styles<'a> {
    /// The settings, those with more values first.
    settings: Vec<Setting<'a>>,
}

struct Setting<'a> {
    /// The index in each line's choices.
    index: usize,
    values: Vec<&'a Choice>,
}

pub(super) struct Style {
    pub(super) color: &'static str,
    pub(super) dash: &'static str,
}

impl<'a> Styles<'a> {
    pub(super) fn new(lines: impl Iterator<Item = &'a [Choice]>) -> Self {
        let mut settings = Vec::new();
        for (index, choice) in lines.flat_map(|choices| choices.iter().enumerate()) {
            if index == settings.len() {
                settings.push(Setting { index, values: Vec::new() });
            }
            if !settings[index].values.contains(&choice) {
                settings[index].values.push(choice);
            }
        }

        settings.sort_by_key(|setting| Reverse(setting.values.len()));
        Self { settings }
    }

    /// Returns the style of the line with these choices.
    pub(super) fn of(&self, choices: &[Choice]) -> Style {
        Style {
            color: COLORS[self.value_number(COLORED, choices) % COLORS.len()],
            dash: DASHES[self.value_number(DASHED, choices) % DASHES.len()],
        }
    }

    /// Returns a key that is equal for the lines of one plot.
    pub(super) fn plot_of(&self, choices: &[Choice]) -> Vec<usize> {
        let key = |position| match position {
            COLORED => self.value_number(position, choices) / COLORS.len(),
            DASHED => self.value_number(position, choices) / DASHES.len(),
            _ => self.value_number(position, choices),
        };
        (0..self.settings.len()).map(key).collect()
    }

    /// Returns each value that occurs in the `lines` of one plot, with its color or dash if any.
    pub(super) fn legend(&self, lines: &[&[Choice]]) -> Vec<(String, Option<Style>)> {
        let mut legend = Vec::new();
        for (position, setting) in self.settings.iter().enumerate() {
            for value in &setting.values {
                let line = lines.iter().find(|choices| choices[setting.index] == **value);
                let Some(choices) = line else { continue };

                let style = match position {
                    COLORED => Some(Style { dash: DASHES[0], ..self.of(choices) }),
                    DASHED => Some(Style { color: NEUTRAL_COLOR, ..self.of(choices) }),
                    _ => None,
                };
                legend.push((Choice::name(std::slice::from_ref(value)), style));
            }
        }
        legend
    }

    /// Returns which value a line has for the setting at `position`, or 0 without such a setting.
    fn value_number(&self, position: usize, choices: &[Choice]) -> usize {
        let Some(Setting { index, values }) = self.settings.get(position) else { return 0 };
        values.iter().position(|value| **value == choices[*index]).expect("the line is known")
    }
}
