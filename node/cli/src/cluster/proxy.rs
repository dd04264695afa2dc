//! A TCP proxy for injecting network faults between members: [`Proxy`].

use std::io;
use std::pin::pin;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// A TCP proxy that forwards all connections to one member, and can simulate a network partition.
#[derive(Debug)]
pub struct Proxy {
    address: String,
    mode: watch::Sender<ProxyMode>,
}

/// The treatment of connections by a [`Proxy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMode {
    /// Connections are forwarded.
    Open,
    /// Connections are closed immediately.
    Shut,
    /// Connections stay open, but no data is forwarded until the mode is `Open` again, as with an
    /// unplugged cable.
    Silent,
}

impl Proxy {
    /// Starts a proxy to `target` on a free loopback port.
    ///
    /// # Errors
    /// If there is no free port.
    pub async fn start(target: String, mode: ProxyMode) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let mode = watch::Sender::new(mode);
        let modes = mode.subscribe();

        tokio::spawn(async move {
            let mut dropped = modes.clone();
            let accept = async {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(forward(client, target.clone(), modes.clone()));
                }
            };
            tokio::select! {
                () = accept => (),
                // The condition never holds, so this completes only when the proxy is dropped.
                _ = dropped.wait_for(|_| false) => (),
            }
        });

        Ok(Self { address, mode })
    }

    /// Returns the address on which the proxy listens.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Changes the mode, for both new and established connections.
    pub fn set_mode(&self, mode: ProxyMode) {
        self.mode.send_replace(mode);
    }
}

/// Forwards one connection to `target` according to the current mode, until the connection ends,
/// the mode is `Shut`, or the proxy is dropped.
async fn forward(mut client: TcpStream, target: String, mut modes: watch::Receiver<ProxyMode>) {
    let mut copy = pin!(async move {
        let mut member = TcpStream::connect(target).await?;
        client.set_nodelay(true)?;
        member.set_nodelay(true)?;
        copy_bidirectional(&mut client, &mut member).await
    });

    loop {
        let mode = *modes.borrow_and_update();
        let mode_change = match mode {
            ProxyMode::Open => tokio::select! {
                _ = &mut copy => return,
                mode_change = modes.changed() => mode_change,
            },
            ProxyMode::Silent => modes.changed().await,
            ProxyMode::Shut => return,
        };
        if mode_change.is_err() {
            return;
        }
    }
}
