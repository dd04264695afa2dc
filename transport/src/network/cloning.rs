//! Clones of bound listeners, which let a configuration that holds a listener be `Clone`.

use super::{Accept, BoxFuture, Listener, Stream};
use std::io;

/// Clones a listener. `Clone` can't fail, so a failure is kept for `Accept::clone_failure`.
#[must_use]
pub fn clone_listener(listener: &dyn Accept) -> Listener {
    match listener.try_clone_listener() {
        Ok(clone) => clone,
        Err(error) => Box::new(FailedClone(error)),
    }
}

#[derive(Debug)]
struct FailedClone(io::Error);

impl Accept for FailedClone {
    fn accept(&mut self) -> BoxFuture<'_, Stream> {
        Box::pin(std::future::ready(Err(io::Error::from(self.0.kind()))))
    }

    fn clone_failure(&self) -> Option<&io::Error> {
        Some(&self.0)
    }
}

/// A duplicate of a TCP listener's socket. It is registered with tokio only at its first use,
/// because a clone may be made outside a runtime.
#[cfg(not(madsim))]
#[derive(Debug)]
pub(super) struct SharedSocket {
    socket: std::net::TcpListener,
    registered: Option<tokio::net::TcpListener>,
}

#[cfg(not(madsim))]
impl SharedSocket {
    pub(super) const fn new(socket: std::net::TcpListener) -> Self {
        Self { socket, registered: None }
    }

    fn register(&self) -> io::Result<tokio::net::TcpListener> {
        let socket = self.socket.try_clone()?;
        socket.set_nonblocking(true)?;
        tokio::net::TcpListener::from_std(socket)
    }
}

#[cfg(not(madsim))]
impl Accept for SharedSocket {
    fn accept(&mut self) -> BoxFuture<'_, Stream> {
        Box::pin(async move {
            let listener = match self.registered.take() {
                Some(listener) => listener,
                None => self.register()?,
            };
            Accept::accept(self.registered.insert(listener)).await
        })
    }

    fn try_clone_listener(&self) -> io::Result<Listener> {
        Ok(Box::new(Self::new(self.socket.try_clone()?)))
    }
}
