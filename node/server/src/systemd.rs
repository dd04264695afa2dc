//! Tells systemd that the member has started, for units with `Type=notify`. The protocol is one
//! datagram, described in sd_notify(3).

use std::ffi::OsStr;
use std::io;

/// Reports that the member listens. Does nothing unless a service manager waits for the report.
pub(crate) fn notify_ready() {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
        return;
    };
    if let Err(error) = send(&socket, b"READY=1") {
        tracing::warn!(
            "can't tell the service manager that the member has started: {error}; check \
             NOTIFY_SOCKET, which is {socket:?}"
        );
    }
}

#[cfg(target_os = "linux")]
fn send(socket: &OsStr, message: &[u8]) -> io::Result<()> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    use std::time::Duration;

    /// A service manager that has stopped reading must not block the member.
    const SEND_TIMEOUT: Duration = Duration::from_secs(5);

    // A leading `@` stands for the abstract namespace.
    let address = match socket.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };

    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.send_to_addr(message, &address)?;
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn send(_socket: &OsStr, _message: &[u8]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
