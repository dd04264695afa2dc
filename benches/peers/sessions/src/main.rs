//! Benchmarks the time to seal (encrypt) and open (decrypt) a session token on one CPU core, and
//! the token length, compared with `pasetors` v4.local, `cookie`'s `PrivateJar` and `fernet`. Also
//! measures how many tickets (single-use tokens) three members issue and consume per second.
//!
//! `cargo xtask session-peers` prints the medians of nine interleaved rounds. It fails if Holm
//! takes more than 5 µs for either operation at 512 B, or if its token exceeds 770 characters.
#![forbid(unsafe_code)]

mod tickets;

use clap::Parser;
use cookie::{Cookie, CookieJar, Key};
use holm::Node;
use holm::session::SessionOptions;
use holm::store::Store;
use holm_benches::{csv, percentile, to_f64};
use pasetors::Local;
use pasetors::keys::{Generate, SymmetricKey};
use pasetors::token::UntrustedToken;
use pasetors::version4::{LocalToken, V4};
use std::process::ExitCode;
use std::time::Instant;

const SIZES: [usize; 3] = [64, 512, 2048];
const ROUNDS: usize = 9;
/// The number of operations in a round.
const OPERATIONS_PER_ROUND: u32 = 2_000;
const MEDIAN_PERMILLE: usize = 500;
/// The size of the session state to which the limits below apply.
const LIMITED_STATE_BYTES: usize = 512;
/// The maximum time to seal or open 512 B, in nanoseconds.
const NANOS_MAX: u64 = 5_000;
/// The maximum length of a token for 512 B, in characters.
const LENGTH_MAX: usize = 770;

/// The median nanoseconds to seal and to open a token, and the token's length in characters.
#[derive(Clone, Copy, Default)]
struct Measurement {
    seal: u64,
    open: u64,
    length: usize,
}

/// The mean nanoseconds to seal and to open a token, in each round.
#[derive(Clone, Default)]
struct Timings {
    seals: Vec<u64>,
    opens: Vec<u64>,
}

/// Compares Holm's sealed sessions with other encrypted tokens, and measures tickets.
#[derive(Parser)]
struct Arguments {}

/// Prints the cost of sealing (encrypting) and opening a session token with each library, and
/// Holm's throughput of single-use tickets. Fails if Holm exceeds its limits for a 512-byte state.
#[tokio::main]
async fn main() -> ExitCode {
    Arguments::parse();
    csv::create("session-peers").expect("the results can be written");
    let nodes = tickets::open().await;
    let subjects = subjects(&nodes[0]).await;

    let mut holm_result = Measurement::default();
    println!(
        "                     {:>6} {:>9} {:>9} {:>11}",
        "bytes", "seal ns", "open ns", "characters"
    );
    for size in SIZES {
        for (position, measured) in measure(&subjects, size).into_iter().enumerate() {
            let Measurement { seal, open, length } = measured;
            println!("{:20} {size:6} {seal:9} {open:9} {length:11}", subjects[position].name);
            for (unit, value) in
                [("ns to seal", seal), ("ns to open", open), ("characters", length as u64)]
            {
                csv::record(&format!("{size} B"), subjects[position].name, unit, &[to_f64(value)]);
            }

            // Holm is the first library in `subjects`.
            if position == 0 && size == LIMITED_STATE_BYTES {
                holm_result = measured;
            }
        }
    }

    let (issued, consumed) = tickets::measure(&nodes).await;
    println!("tickets per second on three members: {issued:.0} issued, {consumed:.0} consumed");
    for (case, rate) in [("tickets issued", issued), ("tickets consumed", consumed)] {
        csv::record(case, "holm", "per second", &[rate]);
    }

    if holm_result.seal > NANOS_MAX
        || holm_result.open > NANOS_MAX
        || holm_result.length > LENGTH_MAX
    {
        eprintln!("expected at most {NANOS_MAX} ns and {LENGTH_MAX} characters at 512 B");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Measures how long each subject (token library) takes to encrypt a session state of `size` bytes
/// into a token, and to decrypt the token, in interleaved rounds.
fn measure(subjects: &[Subject], size: usize) -> Vec<Measurement> {
    // The state is ASCII text, because some subjects accept only text.
    const LETTER_STRIDE: usize = 7;
    let state: String = ('a'..='z').cycle().step_by(LETTER_STRIDE).take(size).collect();
    let tokens: Vec<String> = subjects.iter().map(|subject| (subject.seal)(&state)).collect();

    let mut timings = vec![Timings::default(); subjects.len()];
    for _ in 0..ROUNDS {
        for ((subject, token), timings) in subjects.iter().zip(&tokens).zip(&mut timings) {
            timings.seals.push(nanos(|| {
                std::hint::black_box((subject.seal)(&state));
            }));
            timings.opens.push(nanos(|| {
                let opened = std::hint::black_box((subject.open)(token));
                assert_eq!(opened, size);
            }));
        }
    }

    let median = |mut all: Vec<u64>| {
        all.sort_unstable();
        percentile(&all, MEDIAN_PERMILLE)
    };
    let measurements = timings.into_iter().zip(&tokens).map(|(timings, token)| Measurement {
        seal: median(timings.seals),
        open: median(timings.opens),
        length: token.len(),
    });
    measurements.collect()
}

/// Runs `operation` repeatedly, and returns its mean duration in nanoseconds.
fn nanos(mut operation: impl FnMut()) -> u64 {
    let started_at = Instant::now();
    for _ in 0..OPERATIONS_PER_ROUND {
        operation();
    }
    u64::try_from(started_at.elapsed().as_nanos() / u128::from(OPERATIONS_PER_ROUND))
        .unwrap_or(u64::MAX)
}

/// A token library. `seal` encrypts a text into a token, and `open` decrypts a token and returns
/// the length of its text.
struct Subject {
    name: &'static str,
    seal: Box<dyn Fn(&str) -> String>,
    open: Box<dyn Fn(&str) -> usize>,
}

/// Returns the token libraries to compare, with Holm's session tokens first.
async fn subjects(node: &Node<Store>) -> Vec<Subject> {
    let sessions = node.sessions(SessionOptions::new("bench")).await.expect("a key");
    let sealer = sessions.sealer();
    let opener = sessions.opener();

    let holm = Subject {
        name: "holm",
        seal: Box::new(move |text| sealer.seal(&text).expect("the state fits in a token")),
        open: Box::new(move |token| {
            opener.open_local::<String>(token).expect("a valid token").state.len()
        }),
    };
    vec![holm, paseto(), private_jar(), fernet()]
}

/// Returns the functions that encrypt and decrypt PASETO v4.local tokens with a random key.
fn paseto() -> Subject {
    let key = SymmetricKey::<V4>::generate().expect("entropy");
    let decryption_key = key.clone();
    Subject {
        name: "pasetors v4.local",
        seal: Box::new(move |text| {
            // The two `None`s omit the footer and the implicit assertion.
            LocalToken::encrypt(&key, text.as_bytes(), None, None).expect("encryption succeeds")
        }),
        open: Box::new(move |token| {
            let token = UntrustedToken::<Local, V4>::try_from(token).expect("a well-formed token");
            let token =
                LocalToken::decrypt(&decryption_key, &token, None, None).expect("a valid token");
            token.payload().len()
        }),
    }
}

/// Returns the functions that encrypt and decrypt a cookie value with the `cookie` crate's
/// `PrivateJar` and a random key.
fn private_jar() -> Subject {
    let key = Key::generate();
    let decryption_key = key.clone();
    Subject {
        name: "cookie PrivateJar",
        seal: Box::new(move |text| {
            let mut jar = CookieJar::new();
            jar.private_mut(&key).add(Cookie::new("bench", text.to_owned()));
            jar.get("bench").expect("the cookie was added").value().to_owned()
        }),
        open: Box::new(move |token| {
            let jar = CookieJar::new();
            let cookie = Cookie::new("bench", token.to_owned());
            jar.private(&decryption_key).decrypt(cookie).expect("a valid token").value().len()
        }),
    }
}

/// Returns the functions that encrypt and decrypt Fernet tokens with a random key.
fn fernet() -> Subject {
    let key = fernet::Fernet::new(&fernet::Fernet::generate_key()).expect("a key");
    let decryption_key = key.clone();
    Subject {
        name: "fernet",
        seal: Box::new(move |text| key.encrypt(text.as_bytes())),
        open: Box::new(move |token| decryption_key.decrypt(token).expect("a valid token").len()),
    }
}
