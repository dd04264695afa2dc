//! The connections of a client. A name may have the addresses of several members, and a pool would
//! keep using one that has failed. So each position in the list of addresses has its own pool.

use bytes::Bytes;
use holm_runtime::handle::remote::preference::Preference;
use http_body_util::Full;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{HttpConnector, dns};
use hyper_util::rt::TokioExecutor;
use rustls::ClientConfig;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

type Pool = legacy::Client<HttpsConnector<HttpConnector<Resolver>>, Full<Bytes>>;

#[derive(Debug)]
pub(super) struct Pools {
    tls: ClientConfig,
    pub(super) names: Names,
    by_position: Mutex<BTreeMap<usize, Pool>>,
}

impl Pools {
    pub(super) fn new(tls: ClientConfig) -> Self {
        Self { tls, names: Names::default(), by_position: Mutex::default() }
    }

    /// Returns the pool that connects to the address at `position`, or else to the following ones.
    pub(super) fn get(&self, position: usize) -> Pool {
        let mut pools = self.by_position.lock().unwrap_or_else(PoisonError::into_inner);
        pools.entry(position).or_insert_with(|| self.create(position)).clone()
    }

    fn create(&self, position: usize) -> Pool {
        let resolver = Resolver { names: self.names.clone(), position };
        let mut connector = HttpConnector::new_with_resolver(resolver);
        connector.set_nodelay(true);

        // Let the TCP connector accept `https://` URLs too, for the TLS layer that wraps it.
        connector.enforce_http(false);
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(self.tls.clone())
            .https_or_http()
            .enable_http1()
            .wrap_connector(connector);
        legacy::Client::builder(TokioExecutor::new()).build(connector)
    }
}

/// The names that a client has resolved.
#[derive(Clone, Debug, Default)]
pub(super) struct Names(Arc<Mutex<BTreeMap<String, Addresses>>>);

#[derive(Debug, Default)]
struct Addresses {
    list: Vec<SocketAddr>,
    preferred: Arc<Preference>,
}

impl Names {
    fn with<T>(&self, host: &str, action: impl FnOnce(&mut Addresses) -> T) -> Option<T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get_mut(host).map(action)
    }

    /// Returns the preference among the addresses of `host`, and their number.
    pub(super) fn preference(&self, host: &str) -> (Arc<Preference>, usize) {
        self.with(host, |known| (Arc::clone(&known.preferred), known.list.len()))
            .unwrap_or_default()
    }

    /// Returns the position of the address for a request that has had `repetition` attempts.
    pub(super) fn choose(&self, host: &str, repetition: usize) -> usize {
        let (preference, count) = self.preference(host);
        (preference.get() + repetition) % count.max(1)
    }

    pub(super) fn prefer(&self, host: &str, position: usize) {
        self.with(host, |known| known.preferred.set(position));
    }

    pub(super) fn has_several_addresses(&self, host: &str) -> bool {
        self.with(host, |known| known.list.len() > 1).unwrap_or(false)
    }

    /// Records the result of a lookup, and returns the addresses from `position` on.
    fn update(&self, host: &str, mut list: Vec<SocketAddr>, position: usize) -> Vec<SocketAddr> {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = names.entry(host.to_owned()).or_default();

        // Name servers shuffle their records, but a position must keep its meaning.
        list.sort_by_key(|new| known.list.iter().position(|old| old == new).unwrap_or(usize::MAX));
        known.list.clone_from(&list);

        list.rotate_left(position % known.list.len().max(1));
        list
    }
}

/// Resolves a name again for each new connection of one pool.
#[derive(Clone)]
pub(super) struct Resolver {
    names: Names,
    position: usize,
}

impl tower::Service<dns::Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = holm_transport::BoxFuture<'static, Self::Response>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: dns::Name) -> Self::Future {
        let Self { names, position } = self.clone();
        Box::pin(async move {
            // The connector replaces the port.
            let list = holm_transport::lookup(&format!("{name}:0")).await?;
            Ok(names.update(name.as_str(), list, position).into_iter())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_visit_each_address_of_a_shuffled_name() {
        let names = Names::default();
        let dial = |repetition, ports: [u16; 3]| {
            let list = ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port))).to_vec();
            names.update("holm", list, names.choose("holm", repetition))[0].port()
        };
        assert_eq!([dial(0, [1, 2, 3]), dial(1, [3, 1, 2]), dial(2, [2, 3, 1])], [1, 2, 3]);

        names.prefer("holm", 2);
        assert_eq!([dial(0, [2, 1, 3]), dial(1, [2, 1, 3])], [3, 1]);
    }
}
