//! The former paths and names of released items, as hidden aliases, so that programs written for an
//! earlier release still compile. Holm's own code uses only the current paths.
//!
//! Each submodule holds the aliases for the public module of the same name, which re-exports them.

#[cfg(feature = "server")]
pub(crate) mod server;

pub(crate) mod root {
    #[doc(hidden)]
    pub use crate::backup::{
        Backup, BackupError as NoBackup, NodeIds as Ids, RecoverError, Recovery, RestoreError,
        Restored, restore,
    };
    #[doc(hidden)]
    #[allow(deprecated, reason = "a second alias would be ambiguous in glob imports")]
    pub use holm_transport::{Answer, Transit};

    #[doc(hidden)]
    #[deprecated = "use `backup::BackupHeader`"]
    pub type BackupHead = crate::backup::BackupHeader;

    #[doc(hidden)]
    #[deprecated = "use `backup::BackupVerifier`"]
    pub type BackupCheck = crate::backup::BackupVerifier;

    #[doc(hidden)]
    #[deprecated = "use `backup::RecoverySummary`"]
    pub type Prospect = crate::backup::RecoverySummary;

    #[doc(hidden)]
    pub use crate::config::{
        KeyPair, KeyRing, Listen, PrivateKey, PublicKey, Secret, Security, Start, Storage,
        VerifyLog, WrongKey,
    };
    #[doc(hidden)]
    pub use crate::env::{Accept, Clock, Entropy, Listener, Network, Stream, Tcp};

    #[doc(hidden)]
    #[deprecated = "use `env::Environment`"]
    pub type Edges = crate::env::Environment;

    #[doc(hidden)]
    pub use crate::status::{
        DiskState, DiskStatus, Distribution, FaultTolerance, LinksStatus, Loss, MemberStatus,
        PeerTimeouts, Role, SnapshotReport, Status, Timeouts, WitnessState, WitnessStatus,
    };

    #[doc(hidden)]
    #[deprecated = "use `status::Metrics`"]
    pub type Measured = crate::status::Metrics;

    #[doc(hidden)]
    #[deprecated = "use `ReadResult`"]
    pub type Seen<R> = crate::ReadResult<R>;

    #[doc(hidden)]
    #[deprecated = "use `TableEntry`"]
    pub type Latest<'a, K, V> = crate::TableEntry<'a, K, V>;
}

pub(crate) mod status {
    #[doc(hidden)]
    pub use crate::status::StateComparison as Verdict;
}

pub(crate) mod rendezvous {

    #[doc(hidden)]
    #[deprecated = "use `rendezvous::WeightedMember`"]
    pub type Place = crate::rendezvous::WeightedMember;
}

#[cfg(feature = "axum")]
pub(crate) mod session {
    #[doc(hidden)]
    pub use crate::session::SessionData as Kept;
}
