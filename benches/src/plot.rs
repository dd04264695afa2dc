//! Line charts as SVG. A linear axis starts at zero, so that slopes are not exaggerated.

use std::fmt::Write;

const LEFT: f64 = 70.0;
const WIDTH: f64 = 500.0;
const TOP: f64 = 40.0;
const HEIGHT: f64 = 320.0;
/// Colours that readers with a colour vision deficiency can tell apart. Later lines are dashed.
const COLOURS: [&str; 7] =
    ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#555"];

/// An axis with its title.
#[derive(Clone, Copy, Debug)]
pub enum Axis<'a> {
    /// An axis from zero.
    Linear(&'a str),
    /// An axis of powers of ten, for positive values.
    Logarithmic(&'a str),
}

/// The name and the points of one line.
pub type Line<'a> = (&'a str, Vec<(f64, f64)>);

/// An axis that is fitted to its values.
struct Scale<'a> {
    axis: Axis<'a>,
    ticks: Vec<f64>,
}

impl<'a> Scale<'a> {
    fn new(axis: Axis<'a>, values: impl Iterator<Item = f64> + Clone) -> Self {
        let max = values.clone().fold(f64::MIN_POSITIVE, f64::max);
        let decade = |value: f64| 10_f64.powf(value.log10().floor());
        let (first, step) = match axis {
            Axis::Linear(_) => {
                (0.0, decade(max / 2.0) * if max > 8.0 * decade(max / 2.0) { 2.0 } else { 1.0 })
            }
            Axis::Logarithmic(_) => (decade(values.fold(max, f64::min).max(max / 1e9)), 0.0),
        };
        let next = |tick: f64| if step > 0.0 { tick + step } else { tick * 10.0 };
        let ticks = std::iter::successors(Some(first), |tick| {
            (*tick < max || *tick == first).then(|| next(*tick))
        });
        Self { axis, ticks: ticks.collect() }
    }

    /// Returns the position of a value, from 0 to 1.
    fn fraction(&self, value: f64) -> f64 {
        let (first, last) = (self.ticks[0], self.ticks[self.ticks.len() - 1]);
        match self.axis {
            Axis::Linear(_) => value / last,
            Axis::Logarithmic(_) => (value / first).max(1.0).log(last / first),
        }
    }

    const fn title(&self) -> &'a str {
        let (Axis::Linear(title) | Axis::Logarithmic(title)) = self.axis;
        title
    }
}

/// Formats a tick, such as `0.2`, `10 k` or `1 M`.
fn label(value: f64) -> String {
    let (divisor, suffix) = match value {
        1e6.. => (1e6, " M"),
        1e3.. => (1e3, " k"),
        _ => (1.0, ""),
    };
    format!("{}{suffix}", (value / divisor * 1e3).round() / 1e3)
}

/// Renders a chart with a legend as an SVG document. Names and titles must not contain markup.
#[must_use]
pub fn chart(x_axis: Axis<'_>, y_axis: Axis<'_>, lines: &[Line<'_>]) -> String {
    let points = lines.iter().flat_map(|(_, points)| points);
    let x_scale = Scale::new(x_axis, points.clone().map(|point| point.0));
    let y_scale = Scale::new(y_axis, points.map(|point| point.1));
    let (bottom, right) = (TOP + HEIGHT, LEFT + WIDTH);
    let x_of = |value| LEFT + WIDTH * x_scale.fraction(value);
    let y_of = |value| bottom - HEIGHT * y_scale.fraction(value);
    let mut svg = "<svg xmlns='http://www.w3.org/2000/svg' width='860' height='410' \
        font-family='sans-serif' font-size='12'>\n<rect width='100%' height='100%' fill='white'/>\n"
        .to_owned();
    let mut texts = vec![
        (LEFT, 24.0, "start", y_scale.title().to_owned()),
        (right, bottom + 38.0, "end", x_scale.title().to_owned()),
    ];
    let mut grid = String::new();
    // Writing to a string can't fail.
    for tick in x_scale.ticks.iter().copied() {
        let _ = write!(grid, "M{:.1} {TOP}V{bottom}", x_of(tick));
        texts.push((x_of(tick), bottom + 18.0, "middle", label(tick)));
    }
    for tick in y_scale.ticks.iter().copied() {
        let _ = write!(grid, "M{LEFT} {:.1}H{right}", y_of(tick));
        texts.push((LEFT - 6.0, y_of(tick) + 4.0, "end", label(tick)));
    }
    let _ = writeln!(svg, "<path d='{grid}' stroke='#ddd'/>");
    let mut legend_y = TOP;
    for (position, (name, points)) in lines.iter().enumerate() {
        let colour = COLOURS[position % COLOURS.len()];
        let dashes = if position < COLOURS.len() { "none" } else { "5 3" };
        let pixels: Vec<_> = points.iter().map(|(x, y)| (x_of(*x), y_of(*y))).collect();
        let path: Vec<_> = pixels.iter().map(|(x, y)| format!("{x:.1} {y:.1}")).collect();
        let _ = writeln!(
            svg,
            "<path d='M{} {legend_y}h24M{}' fill='none' stroke='{colour}' stroke-width='2' \
             stroke-dasharray='{dashes}'/>",
            right + 20.0,
            path.join("L")
        );
        for (x, y) in pixels {
            let _ = write!(svg, "<circle cx='{x:.1}' cy='{y:.1}' r='3' fill='{colour}'/>");
        }
        texts.push((right + 50.0, legend_y + 4.0, "start", (*name).to_owned()));
        legend_y += 22.0;
    }
    for (x, y, anchor, text) in texts {
        let _ = writeln!(svg, "<text x='{x:.0}' y='{y:.0}' text-anchor='{anchor}'>{text}</text>");
    }
    svg + "</svg>\n"
}

/// Writes a [`chart`] to `target/bench/NAME.svg`, and prints its path.
///
/// # Errors
/// If the file can't be written.
pub fn write(name: &str, axes: [Axis<'_>; 2], lines: &[Line<'_>]) -> crate::Result<()> {
    let path = crate::output_directory()?.join(format!("{name}.svg"));
    std::fs::write(&path, chart(axes[0], axes[1], lines))?;
    eprintln!("wrote the chart {}", path.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_enclose_the_values() {
        let labels = |axis, values: &[f64]| {
            let ticks = Scale::new(axis, values.iter().copied()).ticks;
            ticks.into_iter().map(label).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(labels(Axis::Linear(""), &[0.7, 1.05]), "0, 0.2, 0.4, 0.6, 0.8, 1, 1.2");
        assert_eq!(labels(Axis::Logarithmic(""), &[650.0, 1.2e5]), "100, 1 k, 10 k, 100 k, 1 M");
        assert_eq!(labels(Axis::Logarithmic(""), &[10.0]), "10, 100");
    }
}
