//! The record file with the voters' last known capabilities: `VERSION`, and the list in postcard.

use super::record_file;
use crate::cluster::capabilities::AgedConfirmation;
use holm_raft_core::MemberId;
use holm_wal::Disk;
use std::io;

pub(crate) const FILE: &str = "capabilities";
const VERSION: u8 = 1;

/// Decodes the file's body. One of an unknown version counts as empty.
pub(super) fn decode(body: &[u8]) -> Vec<AgedConfirmation> {
    match postcard::from_bytes(body) {
        Ok((VERSION, voters)) => voters,
        _ => Vec::new(),
    }
}

pub(super) fn save(disk: &dyn Disk, me: MemberId, voters: &[AgedConfirmation]) -> io::Result<()> {
    let body = postcard::to_stdvec(&(VERSION, voters)).map_err(io::Error::other)?;
    record_file::save(disk, FILE, me, &body)
}
