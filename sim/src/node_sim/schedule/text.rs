//! The schedule file of the node simulator: a plan as text, to be stored, edited and replayed.
//!
//! ```text
//! holm-node-schedule 3
//! set encrypted off
//! member id=1 island=1 listens=off clock_rate=101%
//! closed from=2 to=1
//! link from=1 to=2 latency=3ms loss=2% bandwidth=1MB/s window=128KiB
//! at 1.2s power-cut member=leader until=progress
//! ```

use super::{Directed, Place, Plan, Quality, Settings};
use crate::common::schedule::cluster::{self, FROM, ID, ISLAND, JITTER, LATENCY, MemberLines, TO};
use crate::common::schedule::settings::AnySettings;
use crate::common::schedule::text::{File, Format, Pairs, step_line};
use crate::common::schedule::value::{FieldType, Notation, Unit};
use crate::common::schedule::{Site, TextError};

pub(crate) const FORMAT: Format =
    Format { name: "holm-node-schedule", oldest_version: 1, worded_version: 2, version: 3 };

// The optional keys of a member.
const LISTENS: Notation = Notation::of::<bool>("listens");
const RELAYS: Notation = Notation::of::<bool>("relays");
const CLOCK_RATE: Notation =
    Notation::number("clock_rate", Unit::Millionths).within(1_000..=1_000_000_000);
const CLOCK_OFFSET: Notation =
    Notation::number("clock_offset", Unit::Millis).within(0..=1_000_000_000_000);

// The keys of a closed pair of islands.
const FROM_ISLAND: Notation = Notation::of::<Site>("from");
const TO_ISLAND: Notation = Notation::of::<Site>("to");

// The optional keys of a link, besides its latency and jitter.
const SPIKES: Notation = Notation::number("spikes", Unit::Millionths).within(0..=1_000_000);
const LOSS: Notation = Notation::number("loss", Unit::Millionths).within(0..=1_000_000);
const BANDWIDTH: Notation =
    Notation::number("bandwidth", Unit::BytesPerSecond).within(1..=u64::MAX);
const WINDOW: Notation = Notation::number("window", Unit::Bytes).within(1..=1 << 30);

impl Plan {
    /// Returns the plan as the text of a schedule file.
    pub(crate) fn text(&self) -> String {
        let mut text = FORMAT.header() + &self.settings.text(&self.default_settings());

        for (id, place) in (1..).zip(&self.places) {
            text += &member_line(id, place);
        }
        for (from, to) in &self.closed {
            text += &format!("closed{}{}\n", FROM_ISLAND.pair(*from), TO_ISLAND.pair(*to));
        }
        text.extend(self.qualities.iter().map(link_line));

        for (time, step) in &self.steps {
            text += &step_line(*time, &step.text());
        }
        text
    }

    /// Returns the settings that this plan's file need not state.
    fn default_settings(&self) -> Settings {
        let usual = Settings::default();
        let faults_end = cluster::end_of_steps(&self.steps).unwrap_or(usual.faults_end);
        Settings { exact: true, faults_end, ..usual }
    }

    /// Parses and validates a schedule file of any version.
    pub(crate) fn parse(text: &str) -> Result<Self, TextError> {
        let file = FORMAT.read(text)?;
        if file.version < FORMAT.version {
            return Self::parse_older(file);
        }
        Self::parse_worded(&file)
    }

    /// Parses and validates a file with words and units.
    pub(crate) fn parse_worded(file: &File<'_>) -> Result<Self, TextError> {
        let is_latest = file.version == FORMAT.version;

        let mut plan = Self::default();
        file.parse_settings(&mut plan.settings)?;
        let mut places = MemberLines::new(plan.settings.members);
        file.parse_lines(|words| plan.parse_line(words, &mut places))?;
        plan.places = places.complete(is_latest.then_some(Place::PLAIN));
        plan.steps = file.parse_steps()?;

        if is_latest {
            let defaults = plan.default_settings();
            file.apply_defaults(&mut plan.settings, &defaults, &["exact", "faults_end"]);
        }
        plan.validate().map_err(|problem| file.locate(problem))?;
        Ok(plan)
    }

    fn parse_line(
        &mut self,
        words: &[&str],
        places: &mut MemberLines<Place>,
    ) -> Result<(), String> {
        match words {
            ["set" | "at", ..] => Ok(()),
            ["member", rest @ ..] => Self::parse_member(rest, places),
            ["closed", rest @ ..] => {
                let pairs = Pairs::parse("closed", rest, &[FROM_ISLAND.key, TO_ISLAND.key])?;
                self.closed.push((pairs.get(&FROM_ISLAND)?, pairs.get(&TO_ISLAND)?));
                Ok(())
            }
            ["link", rest @ ..] => self.parse_link(rest),

            _ => Err(format!(
                "`{}` can't begin a line; write `set`, `member`, `closed`, `link` or `at`",
                words[0]
            )),
        }
    }

    fn parse_member(words: &[&str], places: &mut MemberLines<Place>) -> Result<(), String> {
        let notations = [ID, ISLAND, LISTENS, RELAYS, CLOCK_RATE, CLOCK_OFFSET];
        let pairs = Pairs::parse("member", words, &notations.map(|notation| notation.key))?;

        let place = Place {
            island: cluster::parse_island(&pairs)?,
            listens: get_or(&pairs, &LISTENS, Place::PLAIN.listens)?,
            relays: get_or(&pairs, &RELAYS, Place::PLAIN.relays)?,
            rate: get_or(&pairs, &CLOCK_RATE, Place::PLAIN.rate)?,
            ahead: get_or(&pairs, &CLOCK_OFFSET, Place::PLAIN.ahead)?,
        };
        places.insert(&pairs, place)
    }

    fn parse_link(&mut self, words: &[&str]) -> Result<(), String> {
        let notations = [FROM, TO, LATENCY, JITTER, SPIKES, LOSS, BANDWIDTH, WINDOW];
        let pairs = Pairs::parse("link", words, &notations.map(|notation| notation.key))?;

        let quality = Quality {
            latency: get_or(&pairs, &LATENCY, Quality::PLAIN.latency)?,
            jitter: get_or(&pairs, &JITTER, Quality::PLAIN.jitter)?,
            slow: get_or(&pairs, &SPIKES, Quality::PLAIN.slow)?,
            lost: get_or(&pairs, &LOSS, Quality::PLAIN.lost)?,
            bandwidth: get_or(&pairs, &BANDWIDTH, Quality::PLAIN.bandwidth)?,
            window: get_or(&pairs, &WINDOW, Quality::PLAIN.window)?,
            ..Quality::PLAIN
        };
        self.qualities.push(Directed { from: pairs.get(&FROM)?, to: pairs.get(&TO)?, quality });
        Ok(())
    }
}

fn member_line(id: u64, place: &Place) -> String {
    let pairs = [
        ID.pair(id),
        ISLAND.pair(place.island),
        pair_unless_default(&LISTENS, place.listens, Place::PLAIN.listens),
        pair_unless_default(&RELAYS, place.relays, Place::PLAIN.relays),
        pair_unless_default(&CLOCK_RATE, place.rate, Place::PLAIN.rate),
        pair_unless_default(&CLOCK_OFFSET, place.ahead, Place::PLAIN.ahead),
    ];
    format!("member{}\n", pairs.concat())
}

fn link_line(link: &Directed) -> String {
    let pairs = [
        FROM.pair(link.from),
        TO.pair(link.to),
        pair_unless_default(&LATENCY, link.quality.latency, Quality::PLAIN.latency),
        pair_unless_default(&JITTER, link.quality.jitter, Quality::PLAIN.jitter),
        pair_unless_default(&SPIKES, link.quality.slow, Quality::PLAIN.slow),
        pair_unless_default(&LOSS, link.quality.lost, Quality::PLAIN.lost),
        pair_unless_default(&BANDWIDTH, link.quality.bandwidth, Quality::PLAIN.bandwidth),
        pair_unless_default(&WINDOW, link.quality.window, Quality::PLAIN.window),
    ];
    format!("link{}\n", pairs.concat())
}

fn pair_unless_default<T: FieldType + Eq>(notation: &Notation, value: T, default: T) -> String {
    if value == default { String::new() } else { notation.pair(value) }
}

fn get_or<T: FieldType>(pairs: &Pairs<'_>, notation: &Notation, default: T) -> Result<T, String> {
    if pairs.text(notation.key).is_some() { pairs.get(notation) } else { Ok(default) }
}
