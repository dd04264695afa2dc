//! `holm kv watch`: follows the keys through any available member, until its output is closed.

use super::copied::{Changes, Copied, lines};
use crate::server::cli::client::{NOT_HOLM, checked};
use crate::server::cli::out::Out;
use crate::server::cli::{ClientArgs, Failure, Output};
use crate::server::client::{Answer, Ask, ClientError};
use std::io::Write;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The pause before the next member is asked after one has failed.
const PAUSE: Duration = Duration::from_millis(100);
/// How often to check whether the output is still open.
const READER_CHECKED: Duration = Duration::from_millis(500);

pub(super) async fn run(
    at: &ClientArgs,
    of: Option<&str>,
    prefix: &str,
    output: Output,
) -> Result<(), Failure> {
    tokio::select! {
        followed = follow(at, of, prefix, output) => followed,
        () = unread() => Ok(()),
    }
}

async fn unread() {
    while Out::has_reader() {
        sleep(READER_CHECKED).await;
    }
}

async fn follow(
    at: &ClientArgs,
    of: Option<&str>,
    prefix: &str,
    output: Output,
) -> Result<(), Failure> {
    let (client, mut copied) = (at.client()?, Copied::default());
    let mut failures: Option<(Instant, usize)> = None;
    for endpoint in at.endpoint.iter().cycle() {
        loop {
            let asked = Instant::now();
            let ask = super::of_courier(of, Ask::get(copied.next(prefix)));
            let answer = client.ask(endpoint, &ask, at.timeout).await;
            if answer.as_ref().is_ok_and(|answer| !answer.is_undecided()) {
                failures = None;
                let changes: Changes = checked(answer?)?.json().ok_or(NOT_HOLM)?;
                let changed = copied.take(changes);
                let mut out = Out::new();
                out.write_all(lines(changed.iter(), output)?.as_bytes())?;
                out.flush()?;
                continue;
            }
            let (first, count) = failures.unwrap_or((asked, 0));
            failures = Some((first, count + 1));
            if count + 1 >= at.endpoint.len() && first.elapsed() >= at.timeout {
                return Err(why(answer));
            }
            break;
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Why no member answers.
fn why(answer: Result<Answer, ClientError>) -> Failure {
    match answer.map(checked) {
        Ok(Err(problem)) => problem.into(),
        Ok(Ok(_)) => NOT_HOLM.into(),
        Err(error) => {
            format!("{error}; is a member running there? Name others with --endpoint").into()
        }
    }
}
