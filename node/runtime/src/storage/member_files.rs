//! The small files of a data directory, beside the log and the snapshots. A start and a storage
//! check both read them as [`MemberFiles`], and a running member replaces them with an [`Update`].
//!
//! They stay separate files, because releases read them, and markers must work on a full disk.

use super::alarm::Alarm;
use super::endorsements::{self, EndorsementRecord};
use super::initial_state::{self, InitialState};
use super::promise::PromiseRecord;
use super::staged_files::{self, Progress};
use super::{
    capabilities, identity, initial_version, joined, known_cluster, mark, record_file, witness,
};
use crate::cluster::capabilities::AgedConfirmation;
use crate::config::mark::MARK;
use crate::messages::identity::{Identity, MachineName};
use crate::messages::origin::{Fingerprint, Origin};
use crate::state::system::IsolationRecord;
use bytes::Bytes;
use holm_raft_core::{MemberId, Metadata, NodeId, bug};
use holm_state::machine::STORE_NAME;
use holm_wal::{Disk, Error};
use std::io;

/// The start of the name of a backup that a member saves when it has lost a file.
pub(crate) const RESCUED_PREFIX: &str = "rescued-";
const HISTORY: &str = "history";
/// The body is an [`IsolationRecord`].
pub(crate) const ISOLATION: &str = "isolation";

/// The contents of all small files. A corrupt file counts as absent.
pub(crate) struct MemberFiles {
    /// The Raft core's record of past leaderships.
    pub(crate) history: Bytes,
    pub(crate) identity: Option<Identity>,
    pub(crate) capabilities: Vec<AgedConfirmation>,
    pub(crate) endorsements: EndorsementRecord,
    pub(crate) initial_state: Option<InitialState>,
    pub(crate) initial_version: Option<u32>,
    pub(crate) isolation: IsolationRecord,
    pub(crate) origin: Option<Origin>,
    pub(crate) staging: Progress,
    pub(crate) promise: PromiseRecord,
    pub(crate) alarm: Option<Alarm>,
    /// A member that has called from an existing cluster while this storage was empty.
    pub(crate) known_cluster: Option<NodeId>,
    /// Whether a cluster has admitted this storage with a ticket.
    pub(crate) has_joined: bool,
    /// Whether the storage has the mark of a new cluster.
    pub(crate) is_marked: bool,
    /// The name of a backup that the member saved when it lost its files.
    pub(crate) rescued: Option<String>,
    pub(crate) is_witness: bool,
    /// The names of the corrupt files.
    pub(crate) corrupt: Vec<&'static str>,
}

impl MemberFiles {
    /// Reads the files of the member `me`, and changes nothing. This function blocks.
    pub(crate) fn load(disk: &dyn Disk, me: MemberId) -> Result<Self, Error> {
        let failure =
            |name: &str, source| Error::Io { doing: "reading", name: name.into(), source };
        let names = disk.list().map_err(|source| failure("the storage", source))?;
        let exists = |name: &str| names.iter().any(|other| other == name);

        let mut corrupt = Vec::new();
        let mut read = |name| -> Result<Vec<u8>, Error> {
            let body = record_file::load(disk, name, me).map_err(|source| failure(name, source))?;
            if body.is_none() && exists(name) {
                corrupt.push(name);
            }
            Ok(body.unwrap_or_default())
        };

        let isolation = IsolationRecord::decode(&read(ISOLATION)?);
        let identity = identity::decode(&read(identity::FILE)?);
        let initial_state = InitialState::decode(&read(initial_state::FILE)?)
            .or_else(|| InitialState::implied_by(identity.as_ref()?));

        Ok(Self {
            history: read(HISTORY)?.into(),
            identity,
            capabilities: capabilities::decode(&read(capabilities::FILE)?),
            endorsements: EndorsementRecord::decode(&read(endorsements::FILE_NAME)?),
            initial_state,
            initial_version: initial_version::decode(&read(initial_version::FILE)?),
            isolation,
            origin: staged_files::decode_origin(&read(staged_files::ORIGIN)?),
            staging: Progress::find(&names),
            promise: PromiseRecord::new(&names),
            alarm: Alarm::find(&names),
            known_cluster: known_cluster::find(&names),
            has_joined: exists(joined::MARKER),
            is_marked: exists(MARK),
            rescued: names.iter().find(|name| name.starts_with(RESCUED_PREFIX)).cloned(),
            is_witness: exists(witness::MARKER),
            corrupt,
        })
    }

    /// Whether the data is the built-in store's. The first releases have not recorded that.
    pub(crate) fn is_store(&self) -> Option<bool> {
        let store = MachineName { name: STORE_NAME.into(), ..MachineName::default() };
        self.identity.as_ref().map(|identity| identity.machine == store)
    }

    /// Whether there is a copy or a hash of the initial state. Releases before 0.1.5 kept neither.
    pub(crate) fn has_initial_record(&self) -> bool {
        self.initial_state.is_some()
            || self.identity.as_ref().is_some_and(|it| it.initial.is_some())
    }

    /// Whether the member has recorded that the log may not apply to its stored initial state.
    pub(crate) fn has_other_initial_state(&self) -> bool {
        let files = self.identity.as_ref().zip(self.initial_state.as_ref());
        files.is_some_and(|(identity, stored)| !identity.accepts_initial(stored.contents.hash))
    }

    /// Returns the Raft core's metadata, of which each part has a file of its own.
    pub(crate) fn metadata(&self) -> Metadata {
        let mut metadata = Metadata::default();
        metadata.promise_millis = self.promise.longest_millis();
        metadata.has_diverged = self.alarm == Some(Alarm::Diverged);
        bug!(HistoryForgottenOnRestart => return metadata);
        metadata.history = self.history.clone();
        metadata
    }
}

/// The new content of a small file.
#[derive(Clone)]
pub(crate) enum Update {
    History(Bytes),
    Identity(Identity),
    Capabilities(Vec<AgedConfirmation>),
    Endorsements(EndorsementRecord),
    InitialVersion(u32),
    Isolation(Box<IsolationRecord>),
    Alarm(Alarm),
    KnownCluster(Option<NodeId>),
    /// The member knows a cluster, so it must lose the mark of a new one.
    RemoveMark,
    /// The staged backup with this fingerprint is no longer needed.
    Restored(Fingerprint),
}

impl Update {
    /// Returns the file's name, with a placeholder for any part that varies.
    pub(crate) const fn file(&self) -> &'static str {
        match self {
            Self::History(_) => HISTORY,
            Self::Identity(_) => identity::FILE,
            Self::Capabilities(_) => capabilities::FILE,
            Self::Endorsements(_) => endorsements::FILE_NAME,
            Self::InitialVersion(_) => initial_version::FILE,
            Self::Isolation(_) => ISOLATION,
            Self::Alarm(alarm) => alarm.file_name(),
            Self::KnownCluster(_) => known_cluster::FILE,
            Self::RemoveMark => MARK,
            Self::Restored(_) => "restored-FINGERPRINT",
        }
    }

    /// Makes the update durable. This function blocks, and must not run twice at once for a file.
    pub(crate) fn write(&self, disk: &dyn Disk, me: MemberId) -> io::Result<()> {
        match self {
            Self::History(history) => record_file::save(disk, HISTORY, me, history),
            Self::Identity(identity) => identity::save(disk, me, identity),
            Self::Capabilities(voters) => capabilities::save(disk, me, voters),
            Self::Endorsements(record) => record.save(disk, me),
            Self::InitialVersion(version) => initial_version::save(disk, me, *version),
            Self::Isolation(record) => record_file::save(disk, ISOLATION, me, &record.encode()),
            Self::Alarm(alarm) => alarm.save(disk),
            Self::KnownCluster(Some(caller)) => known_cluster::save(disk, *caller),
            Self::KnownCluster(None) => known_cluster::clear(disk),
            Self::RemoveMark => mark::remove(disk),
            Self::Restored(fingerprint) => staged_files::retire(disk, *fingerprint),
        }
    }
}
