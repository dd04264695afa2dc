//! Faulty relays. A relay is a member that forwards frames between members without a direct link.
//! [`Relays`] randomly drops, duplicates, delays and alters such frames, and checks their paths.
//! These faults cannot be injected on a connection, because a connection encrypts its frames in
//! sequence.

use crate::common::random::Random;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{count_event, report};
use holm_runtime::RelayedFrame;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Mutex, MutexGuard};

/// The maximum number of frames that one relay holds back.
const HELD_MAX: usize = 16;

/// The fractions of frames that relays drop, duplicate, delay and alter, in millionths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RelayFaults {
    pub(crate) lose: u64,
    pub(crate) repeat: u64,
    pub(crate) hold: u64,
    /// Applies only to encrypted links, because otherwise an altered frame cannot be detected.
    pub(crate) alter: u64,
}

/// The fault injector and path checker for all relayed frames.
pub(crate) struct Relays(Mutex<RelayState>);

struct RelayState {
    security: LinkSecurity,
    faults: RelayFaults,
    /// The number of overlapping faults that make the relays drop every frame.
    dropping_faults: u32,
    random: Random,
    held: BTreeMap<u64, Vec<RelayedFrame>>,
    /// For each relay, source and destination, a frame that waits for their next handshake.
    stale: BTreeMap<(u64, u64, u64), RelayedFrame>,
    paths: BTreeMap<FrameId, FramePath>,
    disturbances: Disturbances,
}

/// Whether links are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkSecurity {
    Encrypted,
    Insecure,
}

/// Identifies an encrypted frame by its source, its destination, and its key exchange and frame
/// number.
type FrameId = (u64, u64, [u8; FRAME_ID_BYTES]);

/// The length of the key exchange id and frame number at the start of an encrypted frame.
const FRAME_ID_BYTES: usize = 16;

/// The path that a frame has taken so far.
enum FramePath {
    Known(Vec<Hop>),
    /// The frame was duplicated, so its path is not checked.
    Unchecked,
}

/// One hop of a frame: the relay, and the neighbour that sent the frame to it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Hop {
    from: u64,
    relay: u64,
}

/// The fault, if any, that a relay applies to a frame.
enum RelayOutcome {
    Forwarded,
    Lost,
    Repeated,
    Held,
    Altered,
}

const NAME: &str = "relay paths";

impl Relays {
    pub(super) fn new(
        security: LinkSecurity,
        faults: RelayFaults,
        random: Random,
        disturbances: Disturbances,
    ) -> Self {
        Self(Mutex::new(RelayState {
            security,
            faults,
            dropping_faults: 0,
            random,
            held: BTreeMap::new(),
            stale: BTreeMap::new(),
            paths: BTreeMap::new(),
            disturbances,
        }))
    }

    /// Stops injecting relay faults. Frames that are still held back may be released later.
    pub(crate) fn heal(&self) {
        self.state().faults = RelayFaults::default();
    }

    /// Drops every frame until the matching call of `end_dropping`.
    pub(crate) fn begin_dropping(&self) {
        self.state().dropping_faults += 1;
    }

    pub(crate) fn end_dropping(&self) {
        self.state().dropping_faults -= 1;
    }

    /// Drops the frames that a member held back, because its process has ended.
    pub(super) fn forget(&self, host: u64) {
        self.state().held.remove(&host);
        self.state().stale.retain(|(relay, ..), _| *relay != host);
    }

    fn state(&self) -> MutexGuard<'_, RelayState> {
        self.0.lock().expect("lock is not poisoned")
    }

    /// Relays a frame through `forward` with a randomly chosen fault, then releases some of the
    /// frames that this relay held back earlier.
    pub(super) fn pass_on(
        &self,
        host: u64,
        frame: RelayedFrame,
        forward: &mut dyn FnMut(RelayedFrame),
    ) {
        count_event("frames passed on for others");
        let route = (host, frame.source().0, frame.destination().0);

        // Release the lock before forwarding, because the receiver of a frame may call this method
        // again.
        let (outcome, released) = {
            let mut state = self.state();
            state.check_path(host, &frame);
            if frame.is_handshake()
                && let Some(stale) = state.stale.remove(&route)
            {
                state.held.entry(host).or_default().push(stale);
            }
            (state.choose_outcome(host, &frame), state.release(host))
        };

        if !matches!(outcome, RelayOutcome::Forwarded) || !released.is_empty() {
            self.state().disturbances.record_fault();
        }

        match outcome {
            RelayOutcome::Forwarded => forward(frame),
            RelayOutcome::Lost => count_event("frames that a relay lost"),
            RelayOutcome::Held => {
                count_event("frames that a relay held back");

                // One frame per route waits for the next handshake, and so outlives its session.
                let state = &mut *self.state();
                match state.stale.entry(route) {
                    Entry::Vacant(entry) => {
                        entry.insert(frame);
                    }
                    Entry::Occupied(_) => state.held.entry(host).or_default().push(frame),
                }
            }
            RelayOutcome::Repeated => {
                count_event("frames that a relay repeated");
                forward(frame.clone());
                forward(frame);
            }
            RelayOutcome::Altered => {
                count_event("frames that a relay altered");
                forward(self.state().alter(frame));
            }
        }

        for frame in released {
            forward(frame);
        }
    }
}

impl RelayState {
    /// Randomly chooses whether to drop, duplicate, hold back, alter or simply forward a frame.
    fn choose_outcome(&mut self, host: u64, frame: &RelayedFrame) -> RelayOutcome {
        let RelayFaults { lose, repeat, hold, alter } = self.faults;
        let Self { security, random, held, paths, .. } = self;
        let can_hold = held.get(&host).is_none_or(|held| held.len() < HELD_MAX);

        if self.dropping_faults > 0 || random.happens(lose) {
            return RelayOutcome::Lost;
        }
        if random.happens(repeat) {
            // Copies may take different paths, which are not checked.
            paths.insert(frame_id(frame), FramePath::Unchecked);
            return RelayOutcome::Repeated;
        }
        if can_hold && random.happens(hold) {
            return RelayOutcome::Held;
        }

        // Only encryption detects an altered frame, and only the bytes after the frame's id are
        // altered.
        let can_alter = *security == LinkSecurity::Encrypted && frame.body.len() > FRAME_ID_BYTES;
        if can_alter && random.happens(alter) {
            RelayOutcome::Altered
        } else {
            RelayOutcome::Forwarded
        }
    }

    /// Removes and returns a random subset of the frames that a relay has held back.
    fn release(&mut self, host: u64) -> Vec<RelayedFrame> {
        let mut released = Vec::new();
        let Some(held) = self.held.get_mut(&host) else { return released };

        let mut index = 0;
        while index < held.len() {
            if self.random.one_in(8) {
                released.push(held.swap_remove(index));
            } else {
                index += 1;
            }
        }
        released
    }

    /// Flips a bit in a frame's ciphertext. The frame's id stays intact, because an altered id
    /// might collide with another frame's.
    fn alter(&mut self, mut frame: RelayedFrame) -> RelayedFrame {
        let mut body = frame.body.to_vec();
        let ciphertext_len = u64::try_from(body.len() - FRAME_ID_BYTES).expect("usize fits in u64");
        let offset = usize::try_from(self.random.below(ciphertext_len))
            .expect("the index is below a length");

        body[FRAME_ID_BYTES + offset] ^= 1 << self.random.below(8);
        frame.body = body.into();
        frame
    }

    /// Records a frame's arrival at a relay. Checks that the frame never returns to its source or
    /// to its previous hop, and that no member forwards it more often than it received it.
    fn check_path(&mut self, relay: u64, frame: &RelayedFrame) {
        // Frames are tracked by the id at the start of their encrypted body, so other frames are
        // skipped.
        if self.security == LinkSecurity::Insecure || frame.is_handshake() {
            return;
        }

        // `from` is the previous hop, and `source` is the member that created the frame.
        let from = frame.from().0;
        let source = frame.source().0;
        let to = frame.destination().0;
        let description = format!("a frame from member {source} to member {to}");
        if source == relay {
            report!(NAME, "{description} came back to {relay} from {from}");
        }

        let hops =
            self.paths.entry(frame_id(frame)).or_insert_with(|| FramePath::Known(Vec::new()));
        let FramePath::Known(hops) = hops else { return };
        // Only one copy of the frame exists, so its last hop shows where it came from.
        if hops.last() == Some(&Hop { from: relay, relay: from }) {
            report!(NAME, "{description} went from {relay} to {from} and back");
        }

        // A frame may travel in a loop while links change, but no member may send it more often
        // than it received it.
        // `max(1)` allows the source, which never received the frame, to send it once.
        let received = hops.iter().filter(|hop| hop.relay == from).count().max(1);
        let sent = hops.iter().filter(|hop| hop.from == from).count();
        if sent >= received {
            report!(NAME, "{description} was forwarded {} times by {from}", sent + 1);
        }

        hops.push(Hop { from, relay });
    }
}

/// Extracts the id of an encrypted frame from its addresses and the start of its body.
fn frame_id(frame: &RelayedFrame) -> FrameId {
    let mut head = [0; FRAME_ID_BYTES];
    let length = frame.body.len().min(head.len());
    head[..length].copy_from_slice(&frame.body[..length]);
    (frame.source().0, frame.destination().0, head)
}
