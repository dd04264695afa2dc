//! Performance of the node simulator: simulated seconds per CPU second by cluster size, under load
//! and with faults; seeds per CPU second in a sweep; and memory per member. Also plots the speed.
//!
//! Run with `cargo sim-bench`, which sets the required `--cfg madsim`.
#![forbid(unsafe_code)]

#[cfg(madsim)]
mod measured;

#[cfg(madsim)]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    measured::main()
}

#[cfg(not(madsim))]
fn main() {
    println!("NOT RUN: the node simulator needs --cfg madsim; run it with `cargo sim-bench`");
}
