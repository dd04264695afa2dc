//! Single-core encryption and decryption throughput of each candidate cipher that needs no entropy
//! source, compared with copying. Frames have 128 B, 1 KiB or 64 KiB, and 36 bytes of associated
//! data.
//!
//! Fails if the transport's cipher (AES-256-GCM) is below 700 MB/s at 64 KiB.
#![forbid(unsafe_code)]

use aes_gcm::Aes256Gcm;
use aes_gcm::aead::{AeadInOut, KeyInit};
use chacha20poly1305::ChaCha20Poly1305;
use holm_benches::harness::{Harness, Subject};
use holm_benches::{Result, to_f64};
use orion::hazardous::aead::chacha20poly1305 as by_orion;
use std::cell::RefCell;
use std::hint::black_box;
use std::time::Instant;

const LARGEST_BYTES: usize = 64 * 1024;
const SIZES: [usize; 3] = [128, 1024, LARGEST_BYTES];
/// The number of bytes that each subject encrypts per round.
const ROUND_BYTES: usize = 32 * 1024 * 1024;
const KEY: [u8; 32] = [3; 32];
/// Associated data of the same length as a frame header.
const ASSOCIATED_DATA: [u8; 36] = [1; 36];
/// The minimum throughput of the chosen cipher at the largest size, in MB/s.
const MB_PER_SECOND_MIN: f64 = 700.0;
const BYTES_PER_MB: f64 = 1e6;

/// Processes a buffer, given a message number for the nonce.
type Work = Box<dyn FnMut(&mut [u8], u64)>;

fn main() -> Result<()> {
    let ciphers = ciphers().map(|(name, work)| (name, RefCell::new(work)));
    let mut harness = Harness::new("transport_seal");

    for size in SIZES {
        let runs = ciphers.each_ref().map(|(name, work)| {
            (*name, move || Ok(bytes_per_second(size, &mut work.borrow_mut())))
        });
        let subjects = runs.each_ref().map(|(name, run)| -> Subject<'_> { (name, run) });
        let rates = harness.compare(&size.to_string(), "bytes per second", subjects)?;

        if size == LARGEST_BYTES
            && let Some([aes_rate, ..]) = rates
            && aes_rate < MB_PER_SECOND_MIN * BYTES_PER_MB
        {
            return Err(format!("AES-256-GCM is below {MB_PER_SECOND_MIN} MB/s").into());
        }
    }
    Ok(())
}

fn bytes_per_second(size: usize, work: &mut Work) -> f64 {
    let mut text = vec![7; size];

    let start_time = Instant::now();
    for number in (0..).take(ROUND_BYTES / size) {
        work(black_box(&mut text), number);
    }
    to_f64(ROUND_BYTES as u64) / start_time.elapsed().as_secs_f64()
}

/// Returns the nonce for a message number: four zero bytes, then the number in big-endian order.
fn nonce(number: u64) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_be_bytes());
    nonce
}

/// Returns the ciphers to measure, AES-256-GCM first, and a plain copy as the baseline.
fn ciphers() -> [(&'static str, Work); 6] {
    let aes = Aes256Gcm::new(&KEY.into());
    let chacha = ChaCha20Poly1305::new(&KEY.into());
    let orion = by_orion::SecretKey::from(KEY);
    let mut copied = vec![0; LARGEST_BYTES];

    [
        ("aes-gcm", encrypt(aes.clone())),
        ("aes-gcm, both ways", encrypt_and_decrypt(aes)),
        ("chacha20poly1305", encrypt(chacha.clone())),
        ("chacha20poly1305, both ways", encrypt_and_decrypt(chacha)),
        (
            "chacha20poly1305 orion",
            Box::new(move |text, number| {
                let nonce = by_orion::Nonce::from(nonce(number));
                let tag = by_orion::ChaCha20Poly1305::seal_inplace(
                    &orion,
                    &nonce,
                    Some(&ASSOCIATED_DATA),
                    text,
                );
                black_box(tag.expect("it is short"));
            }),
        ),
        (
            "copying",
            Box::new(move |text, _| {
                copied[..text.len()].copy_from_slice(text);
                black_box(&mut copied);
            }),
        ),
    ]
}

fn encrypt<C: AeadInOut<NonceSize = aes_gcm::aead::consts::U12> + 'static>(cipher: C) -> Work {
    Box::new(move |text, number| {
        let nonce = nonce(number).into();
        let tag = cipher.encrypt_inout_detached(&nonce, &ASSOCIATED_DATA, text.into());
        black_box(tag.expect("it is short"));
    })
}

fn encrypt_and_decrypt<C: AeadInOut<NonceSize = aes_gcm::aead::consts::U12> + 'static>(
    cipher: C,
) -> Work {
    Box::new(move |text, number| {
        let nonce = nonce(number).into();
        let tag = cipher.encrypt_inout_detached(&nonce, &ASSOCIATED_DATA, text.into());
        let tag = tag.expect("it is short");

        let decrypted = cipher.decrypt_inout_detached(&nonce, &ASSOCIATED_DATA, text.into(), &tag);
        decrypted.expect("the tag is valid");
    })
}
