//! Performance of the transport over loopback: messages per second and MB/s for 128 B, 1 KiB and 64
//! KiB, on insecure and encrypted links, compared with plain `tokio` writes of the same size; and
//! the round-trip time of a message, direct and relayed. Everything runs in one process with two
//! worker threads.
//!
//! Fails if insecure links reach less than 70% of `tokio`'s throughput at 64 KiB.
#![forbid(unsafe_code)]

mod latency;
mod members;
mod speed;

use holm_benches::Result;
use holm_benches::harness::Harness;
use members::Links;
use speed::Subject;

const LARGEST_BYTES: usize = 64 * 1024;
const SIZES: [usize; 3] = [128, 1024, LARGEST_BYTES];
/// The fraction of `tokio`'s throughput that insecure links must reach at the largest size.
const RATIO_MIN: f64 = 0.7;

fn main() -> Result<()> {
    let mut harness = Harness::new("transport");
    let runtime =
        &tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;

    for links in [Links::Insecure, Links::Sealed] {
        latency::measure(&mut harness, runtime, links)?;
    }

    for bytes in SIZES {
        let run = |subject| move || Ok(speed::run_round(runtime, subject, bytes));
        let sealed = run(Subject::Members(Links::Sealed));
        let insecure = run(Subject::Members(Links::Insecure));
        let tokio = run(Subject::Tokio);
        let rates = harness.compare(
            &format!("throughput/{bytes}"),
            "frames per second",
            [("sealed", &sealed), ("insecure", &insecure), ("tokio", &tokio)],
        )?;

        if bytes == LARGEST_BYTES
            && let Some([_, insecure_rate, tokio_rate]) = rates
            && insecure_rate < RATIO_MIN * tokio_rate
        {
            return Err(format!("insecure links are below {RATIO_MIN} of the baseline").into());
        }
    }
    Ok(())
}
