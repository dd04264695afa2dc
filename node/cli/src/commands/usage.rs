//! Reports an invalid command line. clap repeats the offending argument, which may be a secret or
//! contain control characters.

use super::EXIT_USAGE;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use holm_server::terminal::{escape, escape_lines, hide_secrets};
use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::process::ExitCode;

/// The commands whose arguments may be secrets of any form: a value and a ticket.
const COMMANDS_WITH_SECRETS: [&str; 2] = ["put", "join"];

const NO_SNAPSHOT_COMMAND: &str = "\
error: there is no command 'snapshot'

  tip: to save the data to a file, run `holm backup FILE`; `holm restore` reads that file
  tip: to free disk space by discarding the log and its undo history, run `holm compact`
";

/// Prints a usage error, or the help or version that clap returns as an error.
pub(super) fn report(error: Error, arguments: &[OsString]) -> ExitCode {
    if !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        error.exit();
    }

    // A failure to write to standard error can't be reported anywhere.
    let _ = std::io::stderr().write_all(render(error, arguments).as_bytes());
    ExitCode::from(EXIT_USAGE)
}

/// Formats a usage error without possible secrets and without control characters.
pub(super) fn render(mut error: Error, arguments: &[OsString]) -> String {
    // In etcd and Consul, `snapshot` saves the data. Holm's snapshots discard the undo history.
    if arguments.get(1).is_some_and(|command| command == "snapshot") {
        return NO_SNAPSHOT_COMMAND.to_owned();
    }

    let text_of = |error: &Error, kind| error.get(kind).map(ToString::to_string);
    let argument = text_of(&error, ContextKind::InvalidArg).unwrap_or_default();
    let hidden = || ContextValue::String("…".to_owned());

    let may_be_secret = !is_flag(&argument)
        && arguments.iter().any(|word| COMMANDS_WITH_SECRETS.iter().any(|name| word == name));
    if error.kind() == ErrorKind::UnknownArgument && may_be_secret {
        error.insert(ContextKind::InvalidArg, hidden());
        // clap's own suggestions repeat the argument.
        let tip = "the argument may be a secret, so it is not shown; quote a value with spaces";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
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

/// Refuses a value of `holm kv put` that looks like a long flag, unless `--` ends the flags. The
/// command accepts other values that begin with a dash, such as PEM text.
pub(super) fn check_put_value(value: &OsStr, arguments: &[OsString]) -> Result<(), Error> {
    let name = value.to_str().and_then(|value| value.split('=').next()?.strip_prefix("--"));
    let is_long_flag =
        name.is_some_and(|name| name.starts_with(char::is_alphabetic) && is_name(name));
    if !is_long_flag || arguments.iter().any(|word| word == "--") {
        return Ok(());
    }

    let message = "the value looks like a misspelt flag; to store it, write -- before the key\n";
    Err(Error::raw(ErrorKind::UnknownArgument, message))
}

/// Returns whether `argument` looks like a misspelt flag.
fn is_flag(argument: &str) -> bool {
    argument.strip_prefix('-').is_some_and(is_name)
}

fn is_name(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Cli;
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
    fn put_value_is_not_a_misspelt_flag() {
        let is_accepted =
            |value: &str, word: &str| check_put_value(value.as_ref(), &[word.into()]).is_ok();
        for value in ["--keep-tll", "--tll=5s"] {
            assert!(!is_accepted(value, "k") && is_accepted(value, "--"), "{value}");
        }
        for value in ["-----BEGIN KEY-----", "-5", "-abc", "---", "--Xy7"] {
            assert!(is_accepted(value, "k"), "{value}");
        }
    }

    #[test]
    fn snapshot_points_to_backup_and_compact() {
        for arguments in ["", " save file", " --node 2", " --help"] {
            let message = message(&format!("holm snapshot{arguments}"));
            assert!(
                message.contains("holm backup") && message.contains("holm compact"),
                "{message}"
            );
        }
    }

    #[test]
    fn usage_errors_escape_arguments() {
        let message = message("holm status --timeout \x1b[2J\u{9b}\n");
        assert!(message.contains(r"'\u001b[2J\u009b\n'"), "{message}");
    }
}
