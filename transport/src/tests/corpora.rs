//! Runs the fuzz targets on their stored corpora. Also checks that enough inputs get past the first
//! validation steps, because the other inputs would test little.

use crate::fuzz::session::{SessionCoverage as Session, run_session};
use crate::fuzz::{
    FrameCoverage, HandshakeOutcome as Handshake, Stage, check_frames, check_records, run_handshake,
};
use crate::proxy::fuzz::check_response;
use holm_raft_core::split_mix;
use std::path::Path;

/// Reads all inputs in the corpus of the fuzz target `target`.
fn corpus(target: &str) -> Vec<Vec<u8>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
    let files = directory.read_dir().expect("the kept corpus");
    files.map(|file| std::fs::read(file.expect("an entry").path()).expect("readable")).collect()
}

#[test]
fn frame_corpus_passes_checksum() {
    let inputs = corpus("transport_frames");
    let mut deep = 0;
    let mut total = FrameCoverage::default();
    for data in &inputs {
        let coverage = check_frames(data);
        deep += usize::from(coverage.bodies > 0);
        total.frames += coverage.frames;
        total.bodies += coverage.bodies;
    }
    // One input for each kind of message, the hello, and frames that fail later checks.
    assert!(inputs.len() >= 17, "{} inputs", inputs.len());
    assert!(deep >= 15, "{deep} inputs with a body that was decoded");
    assert!(total.frames > total.bodies, "{total:?}: none is refused past the checksum");
}

#[test]
fn handshake_corpus_covers_each_message() {
    let inputs = corpus("transport_handshake");
    let outcomes: Vec<_> = inputs.iter().map(|data| run_handshake(data)).collect();
    let count = |expected| outcomes.iter().filter(|coverage| **coverage == expected).count();
    // Each message, in a direct and in a relayed handshake.
    assert!(count(Handshake::Established) >= 6, "{outcomes:?}");
    for stage in Stage::ALL {
        assert!(count(Handshake::Refused(stage)) >= 8, "{stage:?} of {outcomes:?}");
    }
}

#[test]
fn record_corpus_mostly_decodes() {
    let inputs = corpus("transport_records");
    let decoded: Vec<_> = inputs.iter().map(|data| check_records(data)).collect();
    let deep = decoded.iter().filter(|decoded| **decoded > 0).count();
    assert!(inputs.len() >= 15 && deep >= 12, "{deep} inputs: {decoded:?}");
    assert!(decoded.iter().sum::<usize>() >= 100, "records were decoded: {decoded:?}");
}

#[test]
fn session_corpus_delivers_both_ways() {
    let inputs = corpus("transport_session");
    let mut total = Session::default();
    let mut deep = 0;
    for data in &inputs {
        let Session {
            direct,
            from_remote: beyond,
            to_remote: to_far,
            up_events: ups,
            renewed,
            closed: ended,
            lost,
        } = run_session(data);
        assert_eq!(run_session(data).lost, lost, "runs are deterministic");
        deep += usize::from(beyond + to_far > 0);
        total.direct += direct;
        total.from_remote += beyond;
        total.to_remote += to_far;
        total.up_events += ups;
        total.renewed += renewed;
        total.closed += ended;
        total.lost += lost;
    }
    println!("{} inputs, {deep} of them deep: {total:?}", inputs.len());
    assert!(inputs.len() >= 25 && deep >= 10, "{deep} of {} inputs: {total:?}", inputs.len());
    let Session {
        direct,
        from_remote: beyond,
        to_remote: to_far,
        up_events: ups,
        renewed,
        closed: ended,
        lost,
    } = total;
    assert!(direct >= 10 && beyond >= 10 && to_far >= 10, "{total:?}");
    assert!(ups >= 10 && renewed >= 2 && ended >= 10 && lost >= 100, "{total:?}");
}

#[test]
fn proxy_corpora_survive_mutations() {
    for (scheme, target) in [("http", "transport_proxy_http"), ("socks5", "transport_proxy_socks")]
    {
        let mut inputs = corpus(target);
        inputs.sort();
        let tunnels = inputs.iter().filter(|data| check_response(scheme, data)).count();
        assert!(tunnels >= 5 && inputs.len() >= tunnels + 4, "{target}: {tunnels} tunnels");
        let mut seed = 1;
        let mut below = |end: usize| usize::try_from(split_mix(&mut seed) % end as u64).unwrap();
        let mut tunnels = 0;
        for _ in 0..5_000 {
            let mut data = inputs[below(inputs.len())].clone();
            for _ in 0..=below(3) {
                // Replace up to two bytes with a part of another input, or with a random byte.
                let (other, start) = (&inputs[below(inputs.len())], below(data.len() + 1));
                let part = other.iter().copied().skip(below(other.len() + 1)).take(below(8));
                let random = [u8::try_from(below(256)).unwrap()];
                let bytes = if below(2) == 0 { part.collect() } else { random.to_vec() };
                data.splice(start..data.len().min(start + below(3)), bytes);
            }
            tunnels += usize::from(check_response(scheme, &data));
        }
        assert!((250..4_750).contains(&tunnels), "{target}: {tunnels} tunnels after mutations");
    }
}
