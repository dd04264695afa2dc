//! Listening addresses, for peers and for HTTP.
//!
//! A listener binds the address that its name resolves to, so that members with different names can
//! share a machine and a port. The one exception is a member's own name on Debian and Ubuntu, which
//! resolve it to 127.0.1.1. A name that fails to resolve never widens a listener.

#[cfg(not(madsim))]
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use tokio::net::TcpListener;

/// The host that stands for all IPv4 and IPv6 interfaces.
const ALL_INTERFACES: &str = "*";
/// The address that Debian and Ubuntu give to a machine's own name.
const DEBIAN_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// Returns `address`, or its port on all interfaces if Debian has mapped its name to loopback. The
/// listener must therefore authenticate its connections.
///
/// # Errors
/// A name that does not resolve is reported as `NotFound`.
pub async fn widen_debian_name(address: &str) -> io::Result<String> {
    let is_debian = resolve(address).await?.iter().any(is_debian_loopback);
    Ok(if is_debian { address_for(address) } else { address.to_owned() })
}

fn is_debian_loopback(address: &SocketAddr) -> bool {
    address.ip() == DEBIAN_LOOPBACK
}

/// Returns whether `address` has a name that Debian has mapped to loopback. Blocks while it
/// resolves the name.
#[must_use]
pub fn is_debian_name(address: &str) -> bool {
    has_host_name(address)
        && address.to_socket_addrs().is_ok_and(|mut all| all.any(|one| is_debian_loopback(&one)))
}

/// Returns whether `address` has the host name under which the member is `advertised`.
#[must_use]
pub fn is_own_name(address: &str, advertised: Option<&str>) -> bool {
    let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_lowercase());
    has_host_name(address) && advertised.and_then(host) == host(address)
}

/// Replaces a host name in `address` with all interfaces.
#[must_use]
pub fn address_for(address: &str) -> String {
    match address.rsplit_once(':') {
        Some((_, port)) if has_host_name(address) => format!("{ALL_INTERFACES}:{port}"),
        _ => address.to_owned(),
    }
}

/// Returns whether the host in `HOST:PORT` is a name, other than a usual name of loopback.
#[must_use]
pub fn has_host_name(address: &str) -> bool {
    let Some((host, _)) = address.rsplit_once(':') else { return false };
    let host = host.to_ascii_lowercase();
    let is_loopback_label = |label: &str| {
        ["localhost", "localhost4", "localhost6", "ip6-localhost", "ip6-loopback"].contains(&label)
    };

    // Resolvers also accept short forms of IPv4 addresses, such as `127.1`.
    let is_name = host.contains(char::is_alphabetic) && !host.starts_with('[');
    is_name && !host.split('.').any(is_loopback_label)
}

/// Returns a warning if a listener on the host name in `address` would fail, or end up on loopback.
/// Blocks while it resolves the name.
#[must_use]
pub fn check_name(address: &str) -> Option<String> {
    if !has_host_name(address) {
        return None;
    }

    let is_local = |resolved: &SocketAddr| UdpSocket::bind((resolved.ip(), 0)).is_ok();
    let Some(bound) = address.to_socket_addrs().ok()?.find(is_local) else {
        return Some(format!(
            "{address} is no address of this machine, so a start would fail; behind NAT, listen \
             on \"{}\" instead",
            address_for(address)
        ));
    };
    loopback_warning(address, bound)
}

fn loopback_warning(address: &str, bound: SocketAddr) -> Option<String> {
    (has_host_name(address) && bound.ip().is_loopback()).then(|| {
        format!(
            "{address} resolves to the loopback address {} here, so other machines can't connect; \
             unless all members run on this machine, listen on \"{}\" instead",
            bound.ip(),
            address_for(address)
        )
    })
}

/// Resolves `address` and listens on it.
///
/// # Errors
/// A name that does not resolve is reported as `NotFound`.
pub async fn bind(address: &str) -> io::Result<TcpListener> {
    if let Some((ALL_INTERFACES, port)) = address.rsplit_once(':')
        && let Ok(port) = port.parse()
    {
        return bind_all_interfaces(port).await;
    }

    let addresses = resolve(address).await?;
    let listener = TcpListener::bind(&addresses[..]).await?;

    if let Some(warning) = loopback_warning(address, listener.local_addr()?) {
        tracing::warn!("{warning}");
    }
    Ok(listener)
}

async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(not(madsim))]
    let addresses = crate::network::lookup::lookup(address).await;
    #[cfg(madsim)]
    let addresses = tokio::net::lookup_host(address).await.map(Iterator::collect);

    addresses.map_err(|error| match error.kind() {
        // The address is malformed, so retrying would not help.
        io::ErrorKind::InvalidInput => error,
        _ => io::Error::new(io::ErrorKind::NotFound, error),
    })
}

async fn bind_all_interfaces(port: u16) -> io::Result<TcpListener> {
    // Some kernels lack IPv6, and the simulator does too.
    #[cfg(not(madsim))]
    if let Ok(socket) = Socket::new(Domain::IPV6, Type::STREAM, None)
        && socket.set_only_v6(false).is_ok()
    {
        const BACKLOG: i32 = 1024;

        // On Windows, this option would let a second process take the port.
        socket.set_reuse_address(cfg!(unix))?;
        socket.set_nonblocking(true)?;
        socket.bind(&SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, port)).into())?;
        socket.listen(BACKLOG)?;
        return TcpListener::from_std(socket.into());
    }

    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_machines_are_widened() {
        let loopback = SocketAddr::from(([127, 0, 1, 1], 1));
        for name in ["north:1", "North.example.:1", "localhost-2:1"] {
            assert_eq!(address_for(name), "*:1");
            assert!(loopback_warning(name, loopback).unwrap().contains("127.0.1.1"));
            assert_eq!(loopback_warning(name, ([10, 0, 0, 1], 1).into()), None);
        }

        for kept in ["LocalHost.:1", "a.localhost:1", "10.0.0.1:1", "127.1:1", "[fd00::a]:1"] {
            assert_eq!(address_for(kept), kept);
            assert_eq!(loopback_warning(kept, loopback), None);
        }
    }

    /// The host counts as a name, and stands for an address that is reserved for documentation.
    #[test]
    #[cfg(unix)]
    fn check_warns_of_name_of_another_machine() {
        assert!(check_name("0xcb.0.113.213:1").unwrap().contains("no address of this machine"));
    }

    /// These spellings of IPv4 addresses count as names, and resolve without a name server.
    #[tokio::test]
    #[cfg(unix)]
    async fn only_the_debian_address_stands_for_all_interfaces() {
        assert_eq!(widen_debian_name("0x7f.0.1.1:1").await.unwrap(), "*:1");
        for kept in ["0x7f.0.0.2:1", "0xcb.0.113.213:1", "127.0.1.1:1"] {
            assert_eq!(widen_debian_name(kept).await.unwrap(), kept);
        }
    }

    #[test]
    fn own_name_is_the_advertised_host_name() {
        assert!(is_own_name("North:7680", Some("north:7600")));
        assert!(!is_own_name("north-vpn:7600", Some("north:7600")));
        assert!(!is_own_name("north:7600", None));
        assert!(!is_own_name("127.0.1.1:7600", Some("127.0.1.1:7600")));
    }

    #[tokio::test]
    async fn wildcard_accepts_each_family_that_the_machine_has() {
        let listener = bind("*:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        for host in ["127.0.0.1", "::1"] {
            let has_family = std::net::TcpListener::bind((host, 0)).is_ok();
            assert_eq!(std::net::TcpStream::connect((host, port)).is_ok(), has_family, "{host}");
        }
    }
}
