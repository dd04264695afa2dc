//! The former paths and names of released items, as hidden aliases, so that programs written for an
//! earlier release still compile. Holm's own code uses only the current paths.
//!
//! Each submodule holds the aliases for the public module of the same name, which re-exports them.

// ---- The library ----

pub(crate) mod root {
    #[doc(hidden)]
    pub use crate::backup::{
        Backup, BackupError as NoBackup, BackupHeader as BackupHead, BackupVerifier as BackupCheck,
        NodeIds as Ids, RecoverError, Recovery, RecoverySummary as Prospect, RestoreError,
        Restored, restore,
    };
    #[doc(hidden)]
    pub use crate::config::{
        KeyPair, KeyRing, Listen, PrivateKey, PublicKey, Secret, Security, Start, Storage,
        VerifyLog, WrongKey,
    };
    #[doc(hidden)]
    pub use crate::env::{
        Accept, BoxFuture as Answer, Clock, Entropy, Environment as Edges, Listener, Network,
        RelayedFrame as Transit, Stream, Tcp,
    };
    #[doc(hidden)]
    pub use crate::status::{
        DiskState, DiskStatus, Distribution, LinksStatus, MemberStatus, Metrics as Measured, Role,
        Status,
    };
    #[doc(hidden)]
    pub use crate::{ReadResult as Seen, TableEntry as Latest};
}

pub(crate) mod rendezvous {
    #[doc(hidden)]
    pub use crate::rendezvous::WeightedMember as Place;
}

#[cfg(feature = "axum")]
pub(crate) mod session {
    #[doc(hidden)]
    pub use crate::session::SessionData as Kept;
}

#[cfg(feature = "server")]
impl crate::web::access::Token {
    #[doc(hidden)]
    pub fn draw() -> std::io::Result<Self> {
        Self::generate()
    }
}

// ---- The server ----

#[cfg(feature = "server")]
pub(crate) mod client {
    use crate::server::client::{Client, ClientError, ClientRequest, ClientResponse, Endpoint};
    use std::time::Duration;

    #[doc(hidden)]
    pub use crate::server::client::{
        ClientRequest as Ask, ClientResponse as Answer, percent_encode as encoded,
    };

    impl Client {
        #[doc(hidden)]
        pub async fn ask(
            &self,
            endpoint: &Endpoint,
            request: &ClientRequest,
            timeout: Duration,
        ) -> Result<ClientResponse, ClientError> {
            self.send(endpoint, request, timeout).await
        }

        #[doc(hidden)]
        pub async fn ask_until_answered(
            &self,
            endpoints: &[Endpoint],
            request: &ClientRequest,
            timeout: Duration,
        ) -> Result<ClientResponse, ClientError> {
            self.send_with_retries(endpoints, request, timeout).await
        }
    }

    impl ClientResponse {
        #[doc(hidden)]
        #[must_use]
        pub fn is_undecided(&self) -> bool {
            self.is_retryable()
        }
    }
}

#[cfg(feature = "server")]
pub(crate) mod cluster {
    use crate::server::client::{ClientError, ClientRequest, ClientResponse};
    use crate::server::cluster::{Cluster, ClusterError, Plan, Proxy, ProxyMode};
    use std::path::Path;
    use std::time::Duration;

    #[doc(hidden)]
    pub use crate::server::cluster::{Proxy as Gate, ProxyMode as Way};

    impl Cluster {
        #[doc(hidden)]
        pub async fn start_as(
            program: &Path,
            plan: Plan,
            timeout: Duration,
        ) -> Result<Self, ClusterError> {
            Self::start_with_plan(program, plan, timeout).await
        }

        #[doc(hidden)]
        #[must_use]
        pub fn folder(&self) -> &Path {
            self.directory()
        }

        #[doc(hidden)]
        pub async fn ask(
            &self,
            id: u64,
            request: &ClientRequest,
            timeout: Duration,
        ) -> Result<ClientResponse, ClientError> {
            self.send(id, request, timeout).await
        }

        #[cfg(unix)]
        #[doc(hidden)]
        pub fn go_on(&self, id: u64) -> Result<(), ClusterError> {
            self.resume(id)
        }
    }

    impl Proxy {
        #[doc(hidden)]
        pub async fn to(target: String, mode: ProxyMode) -> std::io::Result<Self> {
            Self::start(target, mode).await
        }

        #[doc(hidden)]
        pub fn turn(&self, mode: ProxyMode) {
            self.set_mode(mode);
        }
    }
}
