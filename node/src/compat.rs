//! The former paths and names of released items, as hidden aliases, so that programs written for an
//! earlier release still compile. Holm's own code uses only the current paths.
//!
//! Each submodule holds the aliases for the public module of the same name, which re-exports them.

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
