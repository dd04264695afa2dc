//! Throughput in frames per second, for messages of one size.

use crate::members::{self, Links};
use bytes::Bytes;
use holm_raft_core::NodeId;
use holm_transport::Relaying;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;

/// The maximum number of bytes per round.
const ROUND_BYTES: usize = 1 << 30;
/// The maximum number of frames per round.
const ROUND_FRAMES: usize = 400_000;
/// The warm-up is a round's length divided by this number. It is needed because a new connection is
/// slower at first.
const WARMUP_DIVISOR: usize = 4;
/// The maximum number of messages in flight, so that none is dropped.
const WINDOW_FRAMES: usize = 2_048;
/// The maximum number of bytes in flight.
const WINDOW_BYTES: usize = 8 << 20;

/// A way of sending messages that is benchmarked.
#[derive(Clone, Copy)]
pub(crate) enum Subject {
    Tokio,
    Members(Links),
}

/// Runs one round with messages of `bytes` bytes, and returns frames per second.
pub(crate) fn run_round(runtime: &Runtime, subject: Subject, bytes: usize) -> f64 {
    let frames = (ROUND_BYTES / bytes).min(ROUND_FRAMES);
    let warmup_frames = frames / WARMUP_DIVISOR;
    let work = async move {
        match subject {
            Subject::Tokio => send_over_tcp(warmup_frames, frames, bytes).await.expect("loopback"),
            Subject::Members(links) => {
                send_over_transport(links, warmup_frames, frames, bytes).await
            }
        }
    };

    // On a worker thread, where a node would run.
    let elapsed = runtime.block_on(async { tokio::task::spawn(work).await.expect("no panic") });
    f64::from(u32::try_from(frames).expect("few")) / elapsed.as_secs_f64()
}

/// Sends `warmup_frames` and then `frames` messages between two members, with a bounded window.
/// Returns the time taken after the warm-up.
async fn send_over_transport(
    links: Links,
    warmup_frames: usize,
    frames: usize,
    bytes: usize,
) -> Duration {
    let [one, mut two] = members::start_members(links, Relaying::On, members::full_mesh).await;

    let window = WINDOW_FRAMES.min(WINDOW_BYTES / bytes);
    // Permits are returned half a window at a time, which makes their cost per message negligible.
    let half = window / 2;
    let permits = Arc::new(Semaphore::new(window));
    let returned_permits = Arc::clone(&permits);

    let sender_task = tokio::task::spawn(async move {
        let message = Bytes::from(vec![7; bytes]);
        for number in 0..warmup_frames + frames {
            if number % half == 0 {
                let halves = u32::try_from(half).expect("a small window");
                permits.acquire_many(halves).await.expect("never closed").forget();
            }
            one.transport.send_control(NodeId(2), message.clone()).expect("the queue has capacity");
        }
        one
    });

    let mut start_time = Instant::now();
    for number in 1..=warmup_frames + frames {
        assert_eq!(two.next_message().await.len(), bytes, "whole");
        if number % half == 0 {
            returned_permits.add_permits(half);
        }
        if number == warmup_frames {
            start_time = Instant::now();
        }
    }
    let elapsed = start_time.elapsed();

    let one = sender_task.await.expect("no panic");
    one.transport.shutdown().await;
    two.transport.shutdown().await;
    elapsed
}

/// The size of one read, in bytes.
const READ_BYTES: usize = 64 << 10;

/// Returns both ends of a loopback connection.
async fn tcp_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let dialled = TcpStream::connect(listener.local_addr()?).await?;
    let (accepted, _) = listener.accept().await?;
    dialled.set_nodelay(true)?;
    Ok((dialled, accepted))
}

/// The baseline, a plain `tokio` connection.
///
/// Sends `warmup_frames` and then `frames` frames of `bytes` bytes over a loopback connection.
/// Returns the time taken after the warm-up.
async fn send_over_tcp(warmup_frames: usize, frames: usize, bytes: usize) -> io::Result<Duration> {
    let (mut from, mut to) = tcp_pair().await?;
    let writer_task = tokio::task::spawn(async move {
        let frame = vec![7; bytes];
        for _ in 0..warmup_frames + frames {
            from.write_all(&frame).await?;
        }
        io::Result::Ok(())
    });

    let mut buffer = vec![0; READ_BYTES];
    read_exactly(&mut to, &mut buffer, warmup_frames * bytes).await?;

    let start_time = Instant::now();
    read_exactly(&mut to, &mut buffer, frames * bytes).await?;
    let elapsed = start_time.elapsed();

    writer_task.await??;
    Ok(elapsed)
}

/// Reads and discards `remaining` bytes, with `buffer` as scratch space.
async fn read_exactly(
    from: &mut TcpStream,
    buffer: &mut [u8],
    mut remaining: usize,
) -> io::Result<()> {
    while remaining > 0 {
        let read_len = remaining.min(buffer.len());
        let read = from.read(&mut buffer[..read_len]).await?;
        assert_ne!(read, 0, "all is written");
        remaining -= read;
    }
    Ok(())
}
