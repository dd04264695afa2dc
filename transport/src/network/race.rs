//! Races connection attempts to several addresses. [`first_success`] starts the next attempt while
//! earlier ones are still pending, as in RFC 8305 ("Happy Eyeballs").

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::sleep;

/// The delay after which the next attempt starts while earlier ones are still pending. RFC 8305,
/// section 5, allows 100 ms to 2 s.
const HEAD_START: Duration = Duration::from_millis(100);

/// Runs `attempts` concurrently, starting each one after `HEAD_START` or as soon as an earlier one
/// fails. Returns the result of the first attempt that succeeds, and cancels the others.
///
/// # Errors
/// If all attempts fail, returns the error of the last one to fail.
pub(crate) async fn first_success<T, F>(attempts: impl Iterator<Item = F>) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let mut attempts = attempts.fuse();
    let mut in_flight: Vec<Pin<Box<F>>> = Vec::new();
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");

    loop {
        let next = attempts.next().map(Box::pin);
        let started_attempt = next.is_some();
        if let Some(attempt) = next {
            in_flight.push(attempt);
        }
        if in_flight.is_empty() {
            return Err(last_error);
        }

        tokio::select! { biased;
            result = next_completed(&mut in_flight) => match result {
                Ok(value) => return Ok(value),
                Err(error) => last_error = error,
            },
            () = sleep(HEAD_START), if started_attempt => {}
        }
    }
}

/// Waits for any future in `in_flight` to complete, removes that future, and returns its output.
async fn next_completed<F: Future>(in_flight: &mut Vec<Pin<Box<F>>>) -> F::Output {
    poll_fn(|context| {
        for index in 0..in_flight.len() {
            if let Poll::Ready(result) = in_flight[index].as_mut().poll(context) {
                in_flight.remove(index);
                return Poll::Ready(result);
            }
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    /// Races attempts, each given as its duration in milliseconds and whether it succeeds. Returns
    /// the winner's index and the elapsed milliseconds.
    async fn race(attempts: &[(u64, bool)]) -> (Result<usize, String>, u128) {
        let started_at = Instant::now();
        let attempts = attempts.iter().enumerate().map(|(number, (millis, succeeds))| async move {
            sleep(Duration::from_millis(*millis)).await;
            if *succeeds { Ok(number) } else { Err(io::Error::other(format!("{number} failed"))) }
        });
        let first = first_success(attempts).await.map_err(|error| error.to_string());
        (first, started_at.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn next_attempt_starts_on_delay_or_failure() {
        let never = 60_000;
        assert_eq!(race(&[(30, true), (0, true)]).await, (Ok(0), 30));
        assert_eq!(race(&[(never, true), (30, true)]).await, (Ok(1), 130));
        assert_eq!(race(&[(never, true), (never, true), (1, true)]).await, (Ok(2), 201));
        assert_eq!(race(&[(5, false), (never, true), (1, true)]).await, (Ok(2), 106));
        assert_eq!(
            race(&[(150, true), (never, true)]).await,
            (Ok(0), 150),
            "a slow attempt can still win"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn all_failed_returns_last_error() {
        assert_eq!(race(&[(500, false), (1, false)]).await, (Err("0 failed".into()), 500));
        assert_eq!(race(&[]).await, (Err("the name has no address".into()), 0));
    }
}
