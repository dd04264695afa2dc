//! Name lookups, of which at most one per name is in flight.
//!
//! Nothing can cancel `getaddrinfo`, which blocks for a long time if the name servers are silent.
//! A lookup for each attempt would pile up threads, so later attempts wait for the running one. It
//! has its own thread, because tokio's blocking pool also runs the state machine.

use crate::peer::lock;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::thread;
use tokio::sync::oneshot;

type Addresses = io::Result<Vec<SocketAddr>>;

/// The callers that wait for each lookup in flight.
static WAITERS: Mutex<BTreeMap<String, Vec<oneshot::Sender<Addresses>>>> =
    Mutex::new(BTreeMap::new());

/// Resolves `address` (`host:port`). Dropping the future leaves the lookup to later callers.
///
/// # Errors
/// If the name does not resolve, or no thread can be started.
pub async fn lookup(address: &str) -> Addresses {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }

    let result = join_or_start(address, |address| Ok(address.to_socket_addrs()?.collect()))?;
    result.await.map_err(io::Error::other)?
}

/// Returns the receiver for the lookup of `address`, and starts `resolve` unless one is in flight.
fn join_or_start(
    address: &str,
    resolve: impl FnOnce(&str) -> Addresses + Send + 'static,
) -> io::Result<oneshot::Receiver<Addresses>> {
    let mut lookups = lock(&WAITERS);
    if !lookups.contains_key(address) {
        let address = address.to_owned();
        let run = move || finish(&address, &resolve(&address));
        thread::Builder::new().name("holm-lookup".into()).spawn(run)?;
    }

    let (sender, receiver) = oneshot::channel();
    let waiters = lookups.entry(address.to_owned()).or_default();
    waiters.retain(|waiter| !waiter.is_closed());
    waiters.push(sender);
    Ok(receiver)
}

/// Passes the result of a lookup to all its callers.
fn finish(address: &str, result: &Addresses) {
    let waiters = lock(&WAITERS).remove(address).unwrap_or_default();
    for waiter in waiters {
        let copy = result.as_ref().map_err(|error| io::Error::new(error.kind(), error.to_string()));
        // The send fails if the caller has stopped waiting.
        let _ = waiter.send(copy.cloned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_share_lookup_in_flight_but_not_its_result() {
        let found = |port| vec![SocketAddr::from(([127, 0, 0, 1], port))];
        let (unblock, blocked) = std::sync::mpsc::channel();
        let slow = move |_: &str| Ok(found(blocked.recv().unwrap()));
        let fast = move |_: &str| Ok(found(2));

        drop(join_or_start("shared:1", slow).unwrap());
        let second = join_or_start("shared:1", fast).unwrap();
        unblock.send(1).unwrap();
        assert_eq!(second.blocking_recv().unwrap().unwrap(), found(1));

        let third = join_or_start("shared:1", fast).unwrap();
        assert_eq!(third.blocking_recv().unwrap().unwrap(), found(2));
    }
}
