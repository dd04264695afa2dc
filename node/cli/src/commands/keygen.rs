//! `holm keygen`: generates a key pair or a shared cluster secret.

use super::{Failure, print};
use clap::Args;
use holm_server::setup::{key_text, secret_text, write_new};
use holm_transport::{KeyPair, Secret};
use std::path::PathBuf;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm keygen --out member.key
  holm keygen --secret --out secrets";

#[derive(Args)]
pub(super) struct KeygenArgs {
    /// Generate a shared cluster secret instead of a key pair
    #[arg(long)]
    secret: bool,
    /// Write to this new file, and print only the public key or the secret's id
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Runs `holm keygen`: prints the new key or secret, or writes it to `--out` and prints only its
/// public part.
pub(super) fn run(args: &KeygenArgs) -> Result<(), Failure> {
    // The empty string is the comment at the top of the file: there is none.
    let (text, public) = if args.secret {
        let secret = Secret::random();
        (secret_text("", &secret), secret.id().to_string())
    } else {
        let pair = KeyPair::random();
        (key_text("", &pair), pair.public().to_string())
    };

    let Some(out) = &args.out else { return print(text.as_bytes()) };
    // An interruption must not leave a temporary file with secrets behind.
    crate::interrupt::defer();
    write_new(out, text.as_bytes())?;
    print(format!("{public}\n").as_bytes())
}
