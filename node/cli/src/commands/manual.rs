//! Tests that every `holm` command line in the manual parses.

use super::Cli;
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command, CommandFactory};
use std::fs;
use std::path::Path;

/// A command in a code block must be complete. Prose may name only a subcommand or a flag.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Block,
    Prose,
}

/// Returns the lines of shell blocks and the spans of code that may hold commands.
fn snippets(page: &str) -> Vec<(Place, String)> {
    let mut snippets = Vec::new();
    for (position, part) in page.replace("\\\n", " ").split("```").enumerate() {
        if position % 2 == 0 {
            let spans = part.split('`').skip(1).step_by(2);
            snippets.extend(spans.map(|span| (Place::Prose, span.replace("\\|", "|"))));
        } else if part.starts_with("sh") || part.starts_with("console") {
            snippets.extend(part.lines().map(|line| (Place::Block, line.to_owned())));
        }
    }
    snippets
}

/// Returns the words of each `holm` command in a line of shell, without redirections.
fn commands(line: &str) -> Vec<Vec<String>> {
    let line = line.replace("$(", " ; ").replace([')', ';'], " ; ");
    let words = shlex::split(&line).unwrap_or_default();

    let is_operator = |word: &String| ["|", "||", "&", "&&", ";", "$"].contains(&word.as_str());
    let command = |words: &[String]| {
        let words: Vec<_> = words
            .iter()
            .skip_while(|word| word.contains('=') || *word == "sudo")
            .take_while(|word| !word.trim_start_matches('2').starts_with(['<', '>']))
            .filter(|word| *word != "…")
            .map(|word| word.trim_matches(['[', ']']).to_owned())
            .collect();
        (words.len() > 1 && words[0] == "holm").then_some(words)
    };
    words.split(is_operator).filter_map(command).collect()
}

/// Makes all arguments accept any text, so that a placeholder does not end the parsing.
fn accept_any_value(command: Command) -> Command {
    let relax = |arg: Arg| {
        if arg.get_action().takes_values() {
            arg.value_parser(clap::value_parser!(String))
        } else {
            arg
        }
    };
    command.mut_args(relax).mut_subcommands(accept_any_value)
}

fn is_acceptable(error: &clap::Error, place: Place) -> bool {
    let value = error.get(ContextKind::InvalidValue).map(ToString::to_string).unwrap_or_default();
    let is_placeholder = value.contains(['$', '…'])
        || value.contains(char::is_uppercase) && !value.contains(char::is_lowercase);

    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::InvalidValue | ErrorKind::ValueValidation if !value.is_empty() => is_placeholder,
        ErrorKind::InvalidValue
        | ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => place == Place::Prose,
        _ => false,
    }
}

#[test]
fn command_lines_in_the_manual_parse() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let sections = ["docs/guide", "docs/reference"].map(|it| fs::read_dir(root.join(it)).unwrap());
    let pages = sections.into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut parsers = [accept_any_value(Cli::command()), Cli::command()];

    let mut count = 0;
    let mut errors = Vec::new();
    for page in pages.chain([root.join("src/readme.md")]) {
        for (place, line) in snippets(&fs::read_to_string(&page).unwrap()) {
            for words in commands(&line) {
                count += 1;
                let results = parsers.iter_mut().map(|it| it.try_get_matches_from_mut(&words));
                let error = results.filter_map(Result::err).find(|it| !is_acceptable(it, place));
                errors.extend(error.map(|it| format!("{}: {line}\n{it}", page.display())));
            }
        }
    }

    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(count > 200, "{count} commands were found");
}
