//! Misbehaving relays: `Relays` drops, repeats, delays and alters relayed frames at random. This
//! can't be simulated on a connection, where frames are encrypted in sequence. It also checks the
//! paths that frames take.

use crate::core_world::random::Random;
use crate::node_world::findings::{broken, happened};
use holm::Transit;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

/// The most frames held back at one member.
const HELD_MAX: usize = 16;

/// How many frames relays drop, repeat, delay and alter, in millionths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in super::super) struct RelayFaults {
    pub(in super::super) lose: u64,
    pub(in super::super) repeat: u64,
    pub(in super::super) hold: u64,
    /// Only with sealed links: otherwise an altered frame can't be detected.
    pub(in super::super) alter: u64,
}

/// All members in their role as relays.
pub(in super::super) struct Relays(Mutex<RelayState>);

struct RelayState {
    links: Links,
    faults: RelayFaults,
    random: Random,
    held: BTreeMap<u64, Vec<Transit>>,
    paths: BTreeMap<FrameId, Steps>,
}

/// Whether links are sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Links {
    Sealed,
    Insecure,
}

/// Identifies a sealed frame: source, destination, exchange and number.
type FrameId = (u64, u64, [u8; FRAME_ID_BYTES]);

/// The length of exchange and number at the start of a sealed frame.
const FRAME_ID_BYTES: usize = 16;

/// The path of a frame so far.
enum Steps {
    Known(Vec<Step>),
    /// The frame was duplicated, so its path is not checked.
    Any,
}

/// A hop of a frame: the relay, and the neighbour that sent it there.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Step {
    from: u64,
    at: u64,
}

/// What a relay does with a frame.
enum Fate {
    Forwarded,
    Lost,
    Repeated,
    Held,
    Altered,
}

const NAME: &str = "the ways of frames";

impl Relays {
    pub(super) fn new(links: Links, faults: RelayFaults, random: Random) -> Self {
        let (held, paths) = (BTreeMap::new(), BTreeMap::new());
        Self(Mutex::new(RelayState { links, faults, random, held, paths }))
    }

    /// Ends the faults. Frames that were held back stay lost.
    pub(in super::super) fn heal(&self) {
        self.state().faults = RelayFaults::default();
    }

    /// A member has restarted and lost the frames it held back.
    pub(super) fn forget(&self, host: u64) {
        self.state().held.remove(&host);
    }

    fn state(&self) -> MutexGuard<'_, RelayState> {
        self.0.lock().expect("nobody panicked")
    }

    pub(super) fn pass_on(&self, host: u64, frame: Transit, on: &mut dyn FnMut(Transit)) {
        happened("frames passed on for others");
        // Release the lock first: the receiver of a frame may call this again.
        let (fate, released) = {
            let mut state = self.state();
            state.check_path(host, &frame);
            (state.fate(host, &frame), state.release(host))
        };
        match fate {
            Fate::Forwarded => on(frame),
            Fate::Lost => happened("frames that a relay lost"),
            Fate::Held => {
                happened("frames that a relay held back");
                self.state().held.entry(host).or_default().push(frame);
            }
            Fate::Repeated => {
                happened("frames that a relay repeated");
                on(frame.clone());
                on(frame);
            }
            Fate::Altered => {
                happened("frames that a relay altered");
                on(self.state().alter(frame));
            }
        }
        released.into_iter().for_each(on);
    }
}

impl RelayState {
    fn fate(&mut self, host: u64, frame: &Transit) -> Fate {
        let RelayFaults { lose, repeat, hold, alter } = self.faults;
        let Self { links, random, held, paths, .. } = self;
        let room = held.get(&host).is_none_or(|held| held.len() < HELD_MAX);
        if random.happens(lose) {
            return Fate::Lost;
        }
        if random.happens(repeat) {
            // Copies may take different paths, which are not checked.
            paths.insert(frame_id(frame), Steps::Any);
            return Fate::Repeated;
        }
        if room && random.happens(hold) {
            return Fate::Held;
        }
        let alters = *links == Links::Sealed && frame.body.len() > FRAME_ID_BYTES;
        if alters && random.happens(alter) { Fate::Altered } else { Fate::Forwarded }
    }

    /// Releases the frames that were held back, in random order.
    fn release(&mut self, host: u64) -> Vec<Transit> {
        let mut released = Vec::new();
        let Some(held) = self.held.get_mut(&host) else { return released };
        let mut at = 0;
        while at < held.len() {
            if self.random.one_in(8) {
                released.push(held.swap_remove(at));
            } else {
                at += 1;
            }
        }
        released
    }

    /// Alters a frame, but not its id, which might belong to another frame.
    fn alter(&mut self, mut frame: Transit) -> Transit {
        let mut body = frame.body.to_vec();
        let sealed = u64::try_from(body.len() - FRAME_ID_BYTES).expect("64 bits or fewer");
        let at = usize::try_from(self.random.below(sealed)).expect("below a length");
        body[FRAME_ID_BYTES + at] ^= 1 << self.random.below(8);
        frame.body = body.into();
        frame
    }

    /// Checks that a frame is relayed once each time it arrives, and never back to its sender.
    fn check_path(&mut self, at: u64, frame: &Transit) {
        if self.links == Links::Insecure || frame.is_greeting() {
            return;
        }
        let (from, source, to) = (frame.from().0, frame.source().0, frame.destination().0);
        let which = format!("a frame from {source} to {to}");
        if source == at {
            broken(NAME, format!("{which} came back to {at} from {from}"));
        }
        let steps = self.paths.entry(frame_id(frame)).or_insert_with(|| Steps::Known(Vec::new()));
        let Steps::Known(steps) = steps else { return };
        // There is one copy, and this is where it was last.
        if steps.last() == Some(&Step { from: at, at: from }) {
            broken(NAME, format!("{which} went from {at} to {from} and back"));
        }
        // A frame may circle while links change, but no member may send it more often than it
        // received it.
        let got = steps.iter().filter(|step| step.at == from).count().max(1);
        let given = steps.iter().filter(|step| step.from == from).count();
        if given >= got {
            broken(NAME, format!("{which} was forwarded {} times by {from}", given + 1));
        }
        steps.push(Step { from, at });
    }
}

fn frame_id(frame: &Transit) -> FrameId {
    let mut head = [0; FRAME_ID_BYTES];
    let length = frame.body.len().min(head.len());
    head[..length].copy_from_slice(&frame.body[..length]);
    (frame.source().0, frame.destination().0, head)
}
