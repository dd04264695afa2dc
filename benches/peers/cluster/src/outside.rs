//! Clients that run outside the members' processes, each with its own connection: HTTP for Holm,
//! frames for openraft, gRPC for etcd, and RESP for Redis. All clients share one thread.

mod etcd;
mod http;
mod redis;

use crate::load::{Client, Load, LoadResult, Workload, drive, key};
use crate::openraft::{ClientReply, ClientRequest, Framed, Request};
use std::io;
use tokio::net::TcpStream;

pub(crate) use etcd::{Connection as EtcdConnection, leads as etcd_leads};
pub(crate) use http::{Connection as HttpConnection, encode as encode_http, status as http_status};

/// The protocol with which external clients connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    Frames,
    Grpc,
    Resp,
}

/// Runs a load with external clients against the member at this port.
pub(crate) fn load(protocol: Protocol, port: u16, load: Load) -> Result<LoadResult, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;

    let result = runtime.block_on(async {
        let connect = || TcpStream::connect(("127.0.0.1", port));
        match protocol {
            Protocol::Http => {
                let mut clients = Vec::new();
                for client in 0..load.clients {
                    clients.push(http::Connection::new(connect().await?, load.work, client)?);
                }
                Ok(drive(clients, load).await)
            }
            Protocol::Frames => {
                let mut clients = Vec::new();
                for client in 0..load.clients {
                    let framed = Framed::new(connect().await?)?;
                    clients.push(Frames { framed, work: load.work, client });
                }
                Ok(drive(clients, load).await)
            }
            Protocol::Grpc => {
                let mut clients = Vec::new();
                for client in 0..load.clients {
                    clients.push(etcd::Connection::new(connect().await?, load.work, client).await?);
                }
                Ok(drive(clients, load).await)
            }
            Protocol::Resp => {
                let mut clients = Vec::new();
                for client in 0..load.clients {
                    clients.push(redis::Connection::new(connect().await?, load.work, client)?);
                }
                Ok(drive(clients, load).await)
            }
        }
    });
    result.map_err(|error: io::Error| format!("clients cannot connect: {error}"))
}

/// An external client of the openraft member.
struct Frames {
    framed: Framed,
    work: Workload,
    client: usize,
}

impl Client for Frames {
    /// Sends one request of the workload to the openraft member, and returns whether it succeeded.
    /// `number` selects the key.
    async fn send_request(&mut self, number: u64) -> bool {
        let key = key(self.client, number);
        let request = match self.work {
            Workload::Add => ClientRequest::Write(Request::Add { name: "bench".into(), by: 1 }),
            Workload::Put => {
                ClientRequest::Write(Request::Put { key, value: self.work.value().into() })
            }
            Workload::Read => ClientRequest::Read { key },
            _ => return false,
        };

        if self.framed.write(&request).await.is_err() {
            return false;
        }
        matches!(self.framed.read().await, Ok(ClientReply::Written(_) | ClientReply::Value(_)))
    }
}
