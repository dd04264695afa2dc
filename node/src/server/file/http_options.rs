//! What the HTTP listener needs besides [`Serving`](super::Serving): [`HttpOptions`]. Programs
//! build `Serving` field by field, so it can't get new fields.

use super::ServeConfig;
use super::settings::Settings;
use crate::server::http::{Gate, KnownHosts};
use crate::server::member_thread::ThreadLayout;
use std::net::SocketAddr;
use std::time::Duration;

/// How long idle connections stay open, which hosts requests may name, and which threads serve.
#[derive(Debug)]
pub(in crate::server) struct HttpOptions {
    idle_timeout: Option<Duration>,
    /// `None` with `auth = "off"`: any host.
    names: Option<KnownHosts>,
    pub(in crate::server) thread_layout: ThreadLayout,
}

impl HttpOptions {
    pub(super) fn of(settings: &Settings, config: &ServeConfig) -> Self {
        let member = config.topology.member(config.node);
        let addresses = [Some(&config.http), member.and_then(|member| member.address.as_ref())];
        let host = |address: &String| {
            address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host).to_owned()
        };
        let names = KnownHosts {
            own: addresses.into_iter().flatten().map(host).collect(),
            hosts: config.serving.points.as_ref().and_then(|points| points.hosts.clone()),
        };
        Self {
            idle_timeout: settings.http_idle_timeout_ms.map(Duration::from_millis),
            names: settings.auth.is_none().then_some(names),
            thread_layout: settings.thread_layout.unwrap_or_default(),
        }
    }

    /// The gate with these options. Hosts are only checked on a loopback `address`.
    pub(in crate::server) fn apply(self, gate: Gate, address: Option<SocketAddr>) -> Gate {
        let gate = self.idle_timeout.into_iter().fold(gate, Gate::idling_for);
        match (address, self.names) {
            (Some(address), Some(names)) if address.ip().is_loopback() => gate.only_known_as(names),
            (_, Some(names)) => gate.known_as(names),
            _ => gate,
        }
    }
}
