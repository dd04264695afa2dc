//! Checks the end-to-end encrypted sessions of relayed frames by reading the members' log lines. No
//! frame may be accepted twice in a session. Once a member knows that a peer has restarted, the
//! member must not accept a frame from, or encrypt a frame for, the peer's earlier process (an
//! earlier *boot*).

use crate::node_sim::context::findings::{count_event, report_violation};
use crate::node_sim::runner::log_line::LogLine;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

const NO_REPLAY: &str = "frames are accepted once";
const CURRENT_BOOT: &str = "frames belong to the current boot";

#[derive(Default)]
struct SessionLog {
    /// The accepted frames, each as receiver, source, key exchange and frame number.
    accepted: BTreeSet<(u64, u64, u64, u64)>,
    /// For each member and peer, the peer's boot id that the member last logged as reachable.
    current_boots: BTreeMap<(u64, u64), u64>,
    /// For each member and peer, the peer's boot ids that have been superseded.
    superseded: BTreeSet<(u64, u64, u64)>,
}

std::thread_local! {
    static SESSIONS: RefCell<SessionLog> = RefCell::default();
}

/// Checks one log line of a member, and counts the coverage event that the line reports, if any.
pub(crate) fn check_line(member: u64, line: &LogLine) {
    match &*line.message {
        "decrypted a relayed frame" => check_decrypted(member, line),
        "encrypted a frame for relaying" => check_encrypted(member, line),
        "reached" => record_reachable(member, line),
        "route to peer changed" => count_event("ways changed"),
        "relay session established" => {
            count_event("sessions through others");
            if line.field("renewed") == "true" {
                count_event("sessions renewed");
            }
        }
        "installing the leader's snapshot" => count_event("snapshots installed"),
        "took a snapshot" => count_event("snapshots taken"),
        "readmitting a member that restarted without its log" => {
            count_event("members in memory let in again")
        }
        _ => {}
    }
}

/// Checks that a relayed frame that `member` decrypted is not a duplicate, and does not come from a
/// superseded boot (an earlier process) of its source. The log field `start` is the boot id.
fn check_decrypted(member: u64, line: &LogLine) {
    let [source, boot_id, exchange, number] =
        ["source", "start", "exchange", "number"].map(|name| line.number(name).unwrap_or(0));
    let (is_duplicate, superseded) = SESSIONS.with_borrow_mut(|sessions| {
        let is_duplicate = !sessions.accepted.insert((member, source, exchange, number));
        (is_duplicate, sessions.superseded.contains(&(member, source, boot_id)))
    });
    count_event("relayed frames taken");
    if is_duplicate {
        report_violation(
            NO_REPLAY,
            format!("member {member} accepts frame {number} of member {source} again"),
        );
    }
    if superseded {
        let message =
            format!("member {member} accepts a frame of an earlier boot of member {source}");
        report_violation(CURRENT_BOOT, message);
    }
}

/// Checks that a member encrypts no payload for a superseded boot (an earlier process) of its peer.
/// The log field `start` is the boot id.
fn check_encrypted(member: u64, line: &LogLine) {
    let [peer, boot_id] = ["peer", "start"].map(|name| line.number(name).unwrap_or(0));
    // Handshake frames are exempt: the last one may be so late that it addresses an earlier boot.
    let has_payload = matches!(line.field("kind"), "Message" | "Control");
    if has_payload
        && SESSIONS.with_borrow(|sessions| sessions.superseded.contains(&(member, peer, boot_id)))
    {
        let message =
            format!("member {member} encrypts a frame for an earlier boot of member {peer}");
        report_violation(CURRENT_BOOT, message);
    }
}

/// Records the boot id (which identifies one process) under which a member now reaches a peer, and
/// marks the peer's previous boot id as superseded.
fn record_reachable(member: u64, line: &LogLine) {
    let digits = |text: &str| text.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok();
    let peer = digits(line.field("peer"));
    let (Some(peer), Some(boot_id)) = (peer, line.number("start")) else { return };
    SESSIONS.with_borrow_mut(|sessions| {
        let previous = sessions.current_boots.insert((member, peer), boot_id);
        if let Some(previous) = previous.filter(|previous| *previous != boot_id) {
            // A connection from an earlier boot may arrive late and be taken for the newest. That
            // boot id becomes current again, but does not supersede the boot that is running.
            if !sessions.superseded.remove(&(member, peer, boot_id)) {
                sessions.superseded.insert((member, peer, previous));
            }
        }
    });
}
