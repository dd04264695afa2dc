//! Measures how soon `protocol::check` finds each classic mistake in a textbook Raft.
//!
//! ```sh
//! cargo run --release -p holm-sim --example textbook                 # a row for each mistake
//! cargo run --release -p holm-sim --example textbook VoteNotSaved    # its schedule and picture
//! ```

mod log;
mod mistake;
mod raft;
#[cfg(test)]
mod tests;

use holm_sim::{Tracing, protocol};
use mistake::{MISTAKE, Mistake};
use raft::Textbook;
use std::error::Error;

/// The seeds within which a mistake must be found, and that the correct protocol must pass.
const SEEDS: u64 = 10_000;

fn main() -> Result<(), Box<dyn Error>> {
    let Some(name) = std::env::args().nth(1) else { return print_table() };
    let is_named = |mistake: &&Mistake| format!("{mistake:?}").eq_ignore_ascii_case(&name);
    let mistake = Mistake::ALL.iter().find(is_named);
    show(*mistake.ok_or_else(|| format!("`{name}` is none of {:?}", Mistake::ALL))?)
}

/// Prints the seeds that each mistake needs, and checks that the correct protocol passes.
fn print_table() -> Result<(), Box<dyn Error>> {
    println!("| mistake | seeds | actions after shrinking | checker |\n|---|---:|---:|---|");
    for mistake in Mistake::ALL {
        MISTAKE.set(Some(*mistake));
        match protocol::check::<Textbook>(0..SEEDS) {
            Ok(_) => println!("| {mistake:?} | over {SEEDS} | | |"),
            Err(failure) => {
                let seeds = failure.seed + 1;
                let actions = failure.plan.steps.len();
                println!("| {mistake:?} | {seeds} | {actions} | {} |", failure.violation.checker);
            }
        }
    }

    MISTAKE.set(None);
    println!("\nwithout a mistake: {}", protocol::sweep::<Textbook>(0..SEEDS)?);
    Ok(())
}

/// Prints the shrunk schedule of a mistake, and writes its run as a page for the viewer.
fn show(mistake: Mistake) -> Result<(), Box<dyn Error>> {
    MISTAKE.set(Some(mistake));
    let failure = protocol::check::<Textbook>(0..SEEDS).err().ok_or("no seed fails")?;
    println!("{failure}");

    let outcome = protocol::run::<Textbook>(&failure.schedule(), Tracing::Kept)?;
    let path = format!("{mistake:?}.html");
    std::fs::write(&path, holm_sim::view::page(&outcome.trace.json())?)?;
    println!("{path}: open it in a browser");
    Ok(())
}
