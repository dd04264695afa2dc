//! Reports an invalid command line. clap repeats the offending argument, which may be a secret or
//! contain control characters.

use super::EXIT_USAGE;
use crate::server::terminal::{escape, escape_lines, hide_secrets};
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

/// The commands whose arguments may be secrets of any form: a value and a ticket.
const COMMANDS_WITH_SECRETS: [&str; 2] = ["put", "join"];

/// Prints a usage error, or the help or version that clap returns as an error.
pub(super) fn report(error: Error, arguments: &[OsString]) -> ExitCode {
    if !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        error.exit();
    }
    // A failure to write to standard error can't be reported anywhere.
    let _ = std::io::stderr().write_all(render(error, arguments).as_bytes());
    ExitCode::from(EXIT_USAGE)
}

fn render(mut error: Error, arguments: &[OsString]) -> String {
    let text_of = |error: &Error, kind| error.get(kind).map(ToString::to_string);
    let argument = text_of(&error, ContextKind::InvalidArg).unwrap_or_default();
    let hidden = || ContextValue::String("…".to_owned());
    let may_be_secret = !is_flag(&argument)
        && arguments.iter().any(|word| COMMANDS_WITH_SECRETS.iter().any(|name| word == name));
    if error.kind() == ErrorKind::UnknownArgument && may_be_secret {
        error.insert(ContextKind::InvalidArg, hidden());
        // The suggestions repeat the argument.
        error.remove(ContextKind::Suggested);
    } else if argument.starts_with("--ticket ") && error.kind() == ErrorKind::ValueValidation {
        error.insert(ContextKind::InvalidValue, hidden());
    }
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue] {
        if let Some(ContextValue::String(text)) = error.get(kind) {
            error.insert(kind, ContextValue::String(escape(text).into_owned()));
        }
    }
    escape_lines(&hide_secrets(&error.render().to_string())).into_owned()
}

/// Returns whether `argument` looks like a misspelt flag.
fn is_flag(argument: &str) -> bool {
    let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
    argument.strip_prefix('-').is_some_and(is_name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::cli::Cli;
    use clap::Parser;

    fn message(line: &str) -> String {
        let arguments: Vec<OsString> = line.split(' ').map(Into::into).collect();
        render(Cli::try_parse_from(&arguments).err().expect(line), &arguments)
    }

    #[test]
    fn usage_errors_hide_secrets() {
        for line in [
            "holm kv put password correct 0123abcd",
            "holm kv put password correct --0123abcd",
            "holm join --ticket harbour/4/0123abcd --member a --insecure --dir d",
            "holm members update 1 --key holm-private-0123abcd",
            "holm status --endpoint http://user:0123abcd@host",
            "holm status holm-token-0123abcd",
        ] {
            let message = message(line);
            assert!(message.contains('…') && !message.contains("0123abcd"), "{message}");
        }
        assert!(message("holm kv put k v --tll 5s").contains("'--tll'"));
    }

    #[test]
    fn usage_errors_escape_arguments() {
        let message = message("holm status --timeout \x1b[2J\u{9b}\n");
        assert!(message.contains(r"'\u001b[2J\u009b\n'"), "{message}");
    }
}
