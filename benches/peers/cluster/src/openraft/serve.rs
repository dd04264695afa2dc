//! The TCP servers of an openraft member: one for peers, and one for clients. Each connection has
//! one request in flight.

use super::Machine;
use super::network::{Framed, PeerRequest, Rejection};
use super::{Raft, Request, confirm};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::io;
use tokio::net::TcpListener;

/// A client's request.
#[derive(Serialize, Deserialize)]
pub(crate) enum ClientRequest {
    Write(Request),
    Read { key: String },
}

/// The response to a client's request.
#[derive(Serialize, Deserialize)]
pub(crate) enum ClientReply {
    Written(u64),
    Value(Option<Bytes>),
    Failed,
}

/// Listens on `address`, and serves each peer's connection in its own task.
pub(crate) async fn members(raft: Raft, address: &str) -> io::Result<()> {
    let listener = TcpListener::bind(address).await?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let raft = raft.clone();
            tokio::spawn(async move { serve_member(&raft, &mut Framed::new(stream)?).await });
        }
    });
    Ok(())
}

/// Serves a peer's append and vote requests. Returns an error when the connection closes.
async fn serve_member(raft: &Raft, framed: &mut Framed) -> io::Result<()> {
    loop {
        match framed.read().await? {
            PeerRequest::Append(rpc) => {
                let response = raft.append_entries(rpc).await.map_err(io::Error::other)?;
                framed.write(&response.map_err(Rejection)).await?;
            }
            PeerRequest::Vote(rpc) => {
                let response = raft.vote(rpc).await.map_err(io::Error::other)?;
                framed.write(&response).await?;
            }
        }
    }
}

/// Listens on `address`, and serves each client's connection in its own task.
pub(crate) async fn clients(raft: Raft, machine: Machine, address: &str) -> io::Result<()> {
    let listener = TcpListener::bind(address).await?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let raft = raft.clone();
            let machine = machine.clone();
            tokio::spawn(
                async move { serve_client(&raft, &machine, &mut Framed::new(stream)?).await },
            );
        }
    });
    Ok(())
}

/// Serves a client's writes and linearizable reads. Returns an error when the connection closes.
async fn serve_client(raft: &Raft, machine: &Machine, framed: &mut Framed) -> io::Result<()> {
    loop {
        let reply = match framed.read().await? {
            ClientRequest::Write(request) => match raft.client_write(request).await {
                Ok(written) => ClientReply::Written(*written.response()),
                Err(_) => ClientReply::Failed,
            },
            ClientRequest::Read { key } => {
                if confirm(raft).await {
                    ClientReply::Value(machine.value(&key))
                } else {
                    ClientReply::Failed
                }
            }
        };
        framed.write(&reply).await?;
    }
}
