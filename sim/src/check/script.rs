//! A [`Script`] is a schedule together with the encoded commands of an application's clients. The
//! text form stores each command on its own line, so a saved failure still reproduces after the
//! clients' code has changed:
//!
//! ```text
//! at 1.2s ask client=1 via=2 command=05ee07  # Bid { bidder: 5, amount: 1006 }
//! ```

use crate::common::random::Random;
use crate::common::schedule::TextError;
use crate::common::schedule::text::Pairs;
use crate::common::schedule::value::Notation;
use bytes::Bytes;
use holm_sim_core::core_sim::schedule::text::FORMAT;
use holm_sim_core::core_sim::schedule::{Action, Plan, Step};
use holm_sim_core::core_sim::{Mode, Overrides};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Arc, Mutex};

/// The encoded commands, keyed by the client, key and value of the action that sends them. In a
/// schedule without recorded commands, equal actions send the same command.
pub(super) type Commands = Mutex<BTreeMap<[u64; 3], Bytes>>;

/// A schedule and the commands that its clients send.
#[derive(Clone)]
pub(crate) struct Script {
    pub(super) plan: Plan,
    /// The commands recorded so far. Clients generate the missing ones during a run.
    pub(super) commands: Arc<Commands>,
}

/// The `value` that identifies the first command of a parsed script. Later commands count up from
/// it.
const FIRST_COMMAND_ID: u64 = 1 << 40;
/// The random stream for the first command identifier of a generated script.
const COMMAND_ID_STREAM: u64 = 5;
/// The low bits of a generated identifier, which count the commands.
const COMMAND_COUNTER_BITS: u32 = 20;

impl Script {
    /// Generates the script of a seed. Each scheduled write becomes an `AddTo` action, which is
    /// only a placeholder for an application command: its unique `value` identifies the command.
    /// The commands themselves are generated and recorded when the script runs.
    pub(super) fn generate(seed: u64, overrides: &Overrides) -> Self {
        let mut plan = Plan::generate_with(seed, Mode::Within, overrides);

        // Identifiers count up from a base that depends on the seed.
        let mut value = Random::new(seed, COMMAND_ID_STREAM).next() << COMMAND_COUNTER_BITS;
        for (_, Step { action, .. }) in &mut plan.steps {
            if let Action::Put { client, at: member, .. }
            | Action::AddTo { client, at: member, .. } = *action
            {
                value += 1;
                *action = Action::AddTo { client, key: 0, value, at: member };
            }
        }

        Self { plan, commands: Arc::default() }
    }

    /// Returns a script with another plan that shares the recorded commands.
    pub(super) fn with_plan(&self, plan: Plan) -> Self {
        Self { plan, commands: Arc::clone(&self.commands) }
    }

    pub(super) const fn seed(&self) -> u64 {
        self.plan.settings.seed
    }

    /// Formats the script as the text of a schedule file. Each application command becomes a line
    /// with the keyword `ask`, the command's bytes in hexadecimal, and a readable description that
    /// `describe` produces from those bytes.
    pub(crate) fn text(&self, describe: impl Fn(&[u8]) -> String) -> String {
        let commands = self.commands.lock().expect("lock is not poisoned");
        self.plan.text_with(|step| {
            // A plan has no action for application commands. `AddTo` serves as a placeholder, and
            // its fields identify the recorded command.
            let Action::AddTo { client, key, value, .. } = step.action else {
                return step.text();
            };
            let Some(command) = commands.get(&[client, key, value]) else {
                return step.text();
            };

            let hex = base16ct::lower::encode_string(command);
            let via = step.pair_of("at");
            format!("ask client={client} {via} command={hex}  # {}", describe(command))
        })
    }

    /// Parses a schedule. A line `at TIME ask ...` holds an encoded application command. Each such
    /// line becomes a placeholder `AddTo` action, whose unique `value` identifies the command in
    /// `commands`. Other lines are parsed unchanged.
    pub(crate) fn parse(text: &str) -> Result<Self, TextError> {
        let is_old = FORMAT.read(text)?.version < FORMAT.worded_version;
        let member_key = if is_old { "at" } else { "via" };

        let mut plain_schedule = String::new();
        let mut commands = BTreeMap::new();

        for (line, text) in (1..).zip(text.lines()) {
            let (content, _) = text.split_once('#').unwrap_or((text, ""));
            let words: Vec<&str> = content.split_whitespace().collect();
            if let ["at", time, "ask", ref rest @ ..] = words[..] {
                let request = parse_ask(rest, member_key)
                    .map_err(|problem| TextError { line, what: problem })?;
                let (client, member, command) = request;
                let value = FIRST_COMMAND_ID + commands.len() as u64;
                commands.insert([client, 0, value], command);

                let keys = format!("client={client} key=0 value={value} {member_key}={member}");
                write!(plain_schedule, "at {time} add-to {keys}")
                    .expect("writing to a String cannot fail");
            } else {
                plain_schedule.push_str(text);
            }
            plain_schedule.push('\n');
        }

        Ok(Self { plan: Plan::parse(&plain_schedule)?, commands: Arc::new(Mutex::new(commands)) })
    }
}

/// Parses the `KEY=VALUE` words of an `ask` line, the schedule line that sends an application
/// command. Returns the client, the receiving member as text, and the encoded command.
fn parse_ask<'a>(
    words: &[&'a str],
    member_key: &'static str,
) -> Result<(u64, &'a str, Bytes), String> {
    let pairs = Pairs::parse("ask", words, &["client", member_key, "command"])?;
    let client = pairs.get(&Notation::of::<u64>("client"))?;
    let member = pairs.required(&Notation::of::<u64>(member_key))?;

    let command = pairs.text("command").and_then(|hex| base16ct::mixed::decode_vec(hex).ok());
    let command = command.ok_or("`command` must be hexadecimal, with two digits per byte")?;
    Ok((client, member, command.into()))
}
