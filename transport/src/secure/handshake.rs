//! The authenticated key exchange: Noise XXpsk0, without I/O. An [`Initiator`] and a [`Responder`]
//! exchange three messages, which the caller sends and receives. Each side ends with
//! [`Established`] or a `HandshakeError`. `docs/internals/wire-format.md` specifies the bytes.
//!
//! ```text
//! initiator                                responder
//! begin  ── first: plaintext header, psk, e ──→ accept   no key exchange until the psk is proved
//! finish ←─ second: e, ee, s, es ────────────── accept
//! finish ── third: s, se ─────────────────────→ finish
//! ```
//!
//! On a direct connection, the responder first sends a [`Challenge`], so that the initiator's first
//! message is valid on that connection only. Handshakes through relays omit the challenge, which
//! would cost a round trip. A first message that is replayed through relays therefore costs the
//! responder a key exchange, but establishes no session.
//!
//! The initiator finishes first. The first frame that the initiator decrypts proves that the
//! responder has finished too. Before trusting anything else, the caller must check that
//! [`Established::key`] belongs to the member that the peer claims to be.

mod wire;

pub(crate) use wire::{Challenge, Channel, Introduction};

use crate::keys::{KeyPair, KeyRing, PublicKey, Secret};
use crate::non_member::ANY_MEMBER;
use crate::secure::cipher::{Decryptor, Encryptor};
use crate::secure::noise::{Noise, NoiseError};
use crate::secure::primitives::SecureRng;
use crate::status::{HandshakeError, RefusalReason};
use bytes::Bytes;
use holm_raft_core::NodeId;
use std::fmt;
use wire::HandshakeHeader;

/// The maximum size of a handshake message, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 256;

/// This member's handshake credentials.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    /// The cluster's name.
    pub(crate) cluster: String,
    /// The supported protocol features, one bit each. A session uses the features that both sides
    /// support.
    pub(crate) features: u64,
    /// The valid cluster secrets.
    pub(crate) ring: KeyRing,
    /// This member's key pair.
    pub(crate) pair: KeyPair,
}

/// The result of a successful handshake: the peer's identity and the session keys.
pub(crate) struct Established {
    /// The identity that the peer claims.
    pub(crate) introduction: Introduction,
    /// The public key for which the peer has proved to hold the private key.
    pub(crate) key: PublicKey,
    /// The features that both sides support.
    pub(crate) features: u64,
    /// Encrypts frames to the peer.
    pub(crate) encryptor: Encryptor,
    /// Decrypts frames from the peer.
    pub(crate) decryptor: Decryptor,
}

/// Omits the session keys.
impl fmt::Debug for Established {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { introduction, key, features, .. } = self;
        write!(f, "Established({introduction:?}, {key}, {features:#x}, ..)")
    }
}

/// The side that starts a handshake, while it waits for the second message.
pub(crate) struct Initiator {
    noise: Noise,
    local: Introduction,
    features: u64,
    to: NodeId,
}

impl Initiator {
    /// Starts a Noise handshake with member `to`. `local` is this member's identity. Returns the
    /// initiator and the first message: a plaintext header, followed by the first Noise message.
    pub(crate) fn begin(
        credentials: &Credentials,
        channel: Channel,
        local: Introduction,
        to: NodeId,
        random: &mut SecureRng,
    ) -> (Self, Bytes) {
        // The first cluster secret in the ring is the active one. The header carries only its
        // public id.
        let secret = credentials.ring.first();
        let header = HandshakeHeader {
            channel: channel.into(),
            features: credentials.features,
            cluster: wire::cluster_tag(&credentials.cluster),
            secret: secret.id(),
            from: local.node,
            to,
        };
        let header_bytes = header.encode();

        // The Noise prologue authenticates the plaintext header and binds the handshake to
        // `channel`.
        let prologue = wire::prologue(&header_bytes, channel, &credentials.cluster);
        let mut noise = new_noise(credentials, secret, &prologue, random);
        let first = [&header_bytes[..], &noise.write_first()].concat();

        (Self { noise, local, features: credentials.features, to }, first.into())
    }

    /// Processes the second of the three Noise handshake messages. Returns the third message and
    /// the established session. Fails if the responder is not the member that was addressed. A
    /// non-member may address `ANY_MEMBER`, which matches every responder.
    pub(crate) fn finish(mut self, second: &[u8]) -> Result<(Bytes, Established), HandshakeError> {
        let payload = read_message(&mut self.noise, Noise::read_second, second, "second")?;
        let (introduction, features) = Introduction::decode(&payload)?;
        if introduction.node != self.to && self.to != ANY_MEMBER {
            let detail = format!(
                "member {} responded instead of member {}; check the addresses",
                introduction.node, self.to
            );
            return Err(HandshakeError::new(RefusalReason::Destination, detail));
        }

        let third = self.noise.write_third(&self.local.encode(self.features));
        let third = third.expect("the second message proved that the peer's key is valid");

        let features = self.features & features;
        let (key, [initiator_key, responder_key]) = self.noise.finish();
        let encryptor = Encryptor::new(&initiator_key);
        let decryptor = Decryptor::new(&responder_key);
        Ok((third.into(), Established { introduction, key, features, encryptor, decryptor }))
    }
}

/// The side that responds to a handshake, while it waits for the third message.
pub(crate) struct Responder {
    noise: Noise,
    features: u64,
    from: NodeId,
    to: NodeId,
}

impl Responder {
    /// Processes the first message. Returns the responder and the second message. The expensive key
    /// exchange runs only after the first message has proved that its sender knows a valid secret.
    pub(crate) fn accept(
        credentials: &Credentials,
        channel: Channel,
        local: Introduction,
        first: &[u8],
        random: &mut SecureRng,
    ) -> Result<(Self, Bytes), HandshakeError> {
        let (header, header_bytes, noise_message) = HandshakeHeader::decode(first)?;
        let secret = header.validate(credentials, channel, local.node)?;

        let prologue = wire::prologue(header_bytes, channel, &credentials.cluster);
        let mut noise = new_noise(credentials, secret, &prologue, random);
        noise.read_first(noise_message).map_err(|_| {
            let detail = format!(
                "the peer did not prove that it knows secret {} on this connection: its \
                 first message is forged, altered or replayed; configure the same secret on \
                 both members",
                header.secret
            );
            HandshakeError::new(RefusalReason::Secret, detail)
        })?;

        // The second message carries this member's identity, `local`, in encrypted form.
        let second = noise.write_second(&local.encode(credentials.features));
        let second = second.map_err(|_| invalid_key("first"))?;

        let responder =
            Self { noise, features: credentials.features, from: header.from, to: header.to };
        Ok((responder, second.into()))
    }

    /// Returns the member that the initiator addressed, which is `ANY_MEMBER` for a non-member
    /// request.
    pub(crate) const fn destination(&self) -> NodeId {
        self.to
    }

    /// Processes the third message, and returns the established session.
    pub(crate) fn finish(mut self, third: &[u8]) -> Result<Established, HandshakeError> {
        let payload = read_message(&mut self.noise, Noise::read_third, third, "third")?;

        // The introduction is the peer's encrypted identity. `self.from` is the id that the
        // peer claimed in the plaintext header of the first message.
        let (introduction, features) = Introduction::decode(&payload)?;
        if introduction.node != self.from {
            let detail = format!(
                "the peer connected as member {} but identifies itself as member {}; this \
                 violates the protocol",
                self.from, introduction.node
            );
            return Err(HandshakeError::new(RefusalReason::Destination, detail));
        }

        let features = self.features & features;
        let (key, [initiator_key, responder_key]) = self.noise.finish();
        let encryptor = Encryptor::new(&responder_key);
        let decryptor = Decryptor::new(&initiator_key);
        Ok(Established { introduction, key, features, encryptor, decryptor })
    }
}

/// Creates the Noise state for either side, with the pre-shared key derived from `secret`.
fn new_noise(
    credentials: &Credentials,
    secret: &Secret,
    prologue: &[u8],
    random: &mut SecureRng,
) -> Noise {
    Noise::new(&credentials.pair, &secret.derive(wire::PSK_PURPOSE), prologue, random)
}

/// Decrypts a handshake message with `read`, and returns its payload. `ordinal` ("second" or
/// "third") names the message in errors.
fn read_message(
    noise: &mut Noise,
    read: fn(&mut Noise, &[u8]) -> Result<Vec<u8>, NoiseError>,
    message: &[u8],
    ordinal: &str,
) -> Result<Vec<u8>, HandshakeError> {
    let malformed = |detail: String| HandshakeError::new(RefusalReason::Garbage, detail);
    if message.len() > MESSAGE_BYTES_MAX {
        let length = message.len();
        return Err(malformed(format!(
            "the peer's {ordinal} message has {length} bytes, above the limit of \
             {MESSAGE_BYTES_MAX}"
        )));
    }

    read(noise, message).map_err(|invalid| match invalid {
        NoiseError::Key => invalid_key(ordinal),
        NoiseError::Altered => malformed(format!(
            "the peer's {ordinal} message belongs to another handshake or was altered"
        )),
    })
}

fn invalid_key(ordinal: &str) -> HandshakeError {
    let detail = format!(
        "a key in the peer's {ordinal} message is invalid; this violates the Noise protocol"
    );
    HandshakeError::new(RefusalReason::Garbage, detail)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::epoch::Epoch;
    use crate::fuzz::{Stage, fuzz_handshake, handshake_succeeds};
    use crate::keys::PrivateKey;
    use crate::secure::cipher::Tampered;
    use crate::secure::handshake::wire::{
        ChannelKind, HEADER_BYTES, INTRODUCTION_BYTES, PSK_PURPOSE, prologue,
    };
    use crate::secure::noise;
    use crate::secure::primitives::tests::count_operations;
    use holm_raft_core::Incarnation;
    use proptest::prelude::*;
    use zeroize::Zeroizing;

    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);
    const DIRECT: Channel = Channel::Direct(Challenge([7; Challenge::BYTES]));

    fn secret(number: u8) -> Secret {
        Secret::generate(&mut |out| out.fill(number))
    }

    fn ring(numbers: &[u8]) -> KeyRing {
        let lines: Vec<String> = numbers.iter().map(|n| secret(*n).reveal().to_string()).collect();
        lines.join("\n").parse().unwrap()
    }

    fn credentials(key: u8, secrets: &[u8]) -> Credentials {
        Credentials {
            cluster: "islands".to_owned(),
            features: 0b0110,
            ring: ring(secrets),
            pair: KeyPair::generate(&mut |out| out.fill(key)),
        }
    }

    fn introduction(node: NodeId) -> Introduction {
        Introduction {
            node,
            incarnation: Incarnation(node.0 + 10),
            start_id: node.0 + 20,
            epoch: Epoch(node.0 + 30),
        }
    }

    fn random(seed: u8) -> SecureRng {
        SecureRng::new(Zeroizing::new([seed; 32]))
    }

    fn first_message(credentials: &Credentials, channel: Channel) -> (Initiator, Bytes) {
        Initiator::begin(credentials, channel, introduction(ONE), TWO, &mut random(1))
    }

    fn accept(
        credentials: &Credentials,
        channel: Channel,
        first: &[u8],
    ) -> Result<(Responder, Bytes), HandshakeError> {
        Responder::accept(credentials, channel, introduction(TWO), first, &mut random(2))
    }

    /// Runs a complete handshake from `a` to `b`, and returns the results of both sides.
    fn run_handshake(
        a: &Credentials,
        b: &Credentials,
        channel: Channel,
    ) -> Result<(Established, Established), HandshakeError> {
        let (initiator, first) = first_message(a, channel);
        let (responder, second) = accept(b, channel, &first)?;
        let (third, at_a) = initiator.finish(&second)?;
        Ok((at_a, responder.finish(&third)?))
    }

    fn refusal_of<T>(result: Result<T, HandshakeError>) -> RefusalReason {
        result.map(drop).expect_err("it is to be refused").reason
    }

    #[test]
    fn handshake_authenticates_and_derives_keys() {
        let mut b = credentials(4, &[1]);
        b.features = 0b1100;
        for channel in [DIRECT, Channel::Relayed] {
            let a = credentials(3, &[1]);
            let (mut at_a, mut at_b) = run_handshake(&a, &b, channel).unwrap();
            assert_eq!((at_a.introduction, at_a.key), (introduction(TWO), b.pair.public()));
            assert_eq!((at_b.introduction, at_b.key), (introduction(ONE), a.pair.public()));
            assert_eq!((at_a.features, at_b.features), (0b0100, 0b0100));
            let mut text = *b"text";
            let tag = at_a.encryptor.encrypt_in_place(7, b"clear", &mut text);
            assert_ne!(&text, b"text");
            let mut back = text;
            let reflected = at_a.decryptor.decrypt_in_place(7, b"clear", &mut back, &tag);
            assert_eq!(reflected, Err(Tampered), "each direction has a key of its own");
            at_b.decryptor.decrypt_in_place(7, b"clear", &mut text, &tag).unwrap();
            assert_eq!(&text, b"text");
            let mut text = *b"back";
            let tag = at_b.encryptor.encrypt_in_place(7, b"", &mut text);
            at_a.decryptor.decrypt_in_place(7, b"", &mut text, &tag).unwrap();
            assert_eq!(&text, b"back");
        }
    }

    #[test]
    fn messages_fit_256_bytes() {
        let longest = Introduction {
            node: NodeId(u64::MAX),
            incarnation: Incarnation(u64::MAX),
            start_id: u64::MAX,
            epoch: Epoch::UNASSIGNED,
        };
        let all = ring(&[1, 2, 3, 4, 5, 6, 7, 8]);
        let cluster = "n".repeat(Config::CLUSTER_BYTES_MAX);
        let a = Credentials { cluster, features: u64::MAX, ring: all, ..credentials(3, &[1]) };
        let to = NodeId(u64::MAX - 1);
        let (initiator, first) = Initiator::begin(&a, DIRECT, longest, to, &mut random(1));
        let responder_identity = Introduction { node: to, ..longest };
        let accepted = Responder::accept(&a, DIRECT, responder_identity, &first, &mut random(2));
        let (responder, second) = accepted.unwrap();
        let (third, _) = initiator.finish(&second).unwrap();
        responder.finish(&third).unwrap();
        let lengths = [first.len(), second.len(), third.len()];
        assert_eq!(lengths, [100, 144, 112]);
        assert!(lengths.into_iter().all(|length| length <= MESSAGE_BYTES_MAX));
    }

    #[test]
    fn messages_are_deterministic_per_seed() {
        let messages = |seed: u8| {
            let (a, b) = (credentials(3, &[1]), credentials(4, &[1]));
            let mut random = random(seed);
            let (initiator, first) =
                Initiator::begin(&a, DIRECT, introduction(ONE), TWO, &mut random);
            let (_, second) =
                Responder::accept(&b, DIRECT, introduction(TWO), &first, &mut random).unwrap();
            let (third, _) = initiator.finish(&second).unwrap();
            [first, second, third]
        };
        assert_eq!(messages(1), messages(1));
        for (one, other) in messages(1).iter().zip(messages(2)) {
            assert_ne!(*one, other);
        }
    }

    /// Returns first messages that a member with secret 1 must refuse, each with a name and the
    /// expected reason.
    fn invalid_first_messages() -> Vec<(&'static str, Vec<u8>, RefusalReason)> {
        let genuine = first_message(&credentials(3, &[1]), DIRECT).1.to_vec();
        let changed = |index: usize, to: u8| {
            let mut bytes = genuine.clone();
            assert_ne!(bytes[index], to);
            bytes[index] = to;
            bytes
        };
        let mut cluster = credentials(3, &[1]);
        cluster.cluster = "another".to_owned();
        let mut named = first_message(&credentials(3, &[9]), DIRECT).1.to_vec();
        named[28..36].copy_from_slice(&secret(1).id().0);
        let other = Channel::Direct(Challenge([8; Challenge::BYTES]));
        let to = |node| {
            Initiator::begin(&credentials(3, &[1]), DIRECT, introduction(ONE), node, &mut random(1))
                .1
        };
        let same_id =
            Initiator::begin(&credentials(3, &[1]), DIRECT, introduction(TWO), TWO, &mut random(1))
                .1;
        vec![
            ("nothing", vec![], RefusalReason::Garbage),
            ("another protocol", b"GET / HTTP/1.1\r\n\r\n".to_vec(), RefusalReason::Garbage),
            ("too short", genuine[..99].to_vec(), RefusalReason::Garbage),
            ("too long", [&genuine[..], &[0]].concat(), RefusalReason::Garbage),
            ("reserved byte", changed(11, 1), RefusalReason::Garbage),
            ("unknown way", changed(10, 3), RefusalReason::Garbage),
            (
                "made for relays",
                first_message(&credentials(3, &[1]), Channel::Relayed).1.to_vec(),
                RefusalReason::Garbage,
            ),
            ("version", changed(8, 2), RefusalReason::Version),
            ("version, of another length", changed(8, 2)[..60].to_vec(), RefusalReason::Version),
            ("cluster", first_message(&cluster, DIRECT).1.to_vec(), RefusalReason::Cluster),
            (
                "unknown secret",
                first_message(&credentials(3, &[9]), DIRECT).1.to_vec(),
                RefusalReason::Secret,
            ),
            ("secret named, not held", named, RefusalReason::Secret),
            (
                "recorded",
                first_message(&credentials(3, &[1]), other).1.to_vec(),
                RefusalReason::Secret,
            ),
            (
                "way changed by hand",
                {
                    let mut bytes =
                        first_message(&credentials(3, &[1]), Channel::Relayed).1.to_vec();
                    bytes[10] = ChannelKind::Direct as u8;
                    bytes
                },
                RefusalReason::Secret,
            ),
            ("features changed", changed(12, 0xff), RefusalReason::Secret),
            (
                "another key",
                changed(HEADER_BYTES, genuine[HEADER_BYTES] ^ 1),
                RefusalReason::Secret,
            ),
            ("destination", to(NodeId(5)).to_vec(), RefusalReason::Destination),
            ("namesake", same_id.to_vec(), RefusalReason::Destination),
        ]
    }

    #[test]
    fn wrong_secret_costs_no_key_exchange() {
        let b = credentials(4, &[1]);
        for (name, bytes, reason) in invalid_first_messages() {
            let (result, operations) = count_operations(|| accept(&b, DIRECT, &bytes));
            let refused = result.map(drop).expect_err(name);
            assert_eq!((refused.reason, operations), (reason, 0), "{name}: {refused}");
        }
        let genuine = first_message(&credentials(3, &[1]), DIRECT).1;
        let (accepted, operations) = count_operations(|| accept(&b, DIRECT, &genuine));
        assert!(accepted.is_ok());
        assert_eq!(operations, 3, "an ephemeral key, ee, es: the counter counts");
    }

    #[test]
    fn refusal_states_problem_and_hint() {
        let b = credentials(4, &[1]);
        let message_of = |case: &str| {
            let mut cases = invalid_first_messages().into_iter();
            let (_, bytes, _) = cases.find(|(name, ..)| *name == case).unwrap();
            accept(&b, DIRECT, &bytes).map(drop).unwrap_err().to_string()
        };
        let (ours, theirs) = (secret(1).id(), secret(9).id());
        assert_eq!(
            message_of("unknown secret"),
            format!(
                "member 1 uses secret {theirs}, but member 2 has {ours}; give all members the same \
                 secrets file, and send them SIGHUP"
            )
        );
        assert_eq!(
            message_of("destination"),
            "member 1 dialled member 5 but reached member 2; check the addresses"
        );
        assert_eq!(
            message_of("version"),
            "the peer's handshake has version 2, but this build uses version 1; run the same \
             release, or two consecutive releases"
        );
    }

    #[test]
    fn secret_rotation_causes_no_refusal() {
        let steps: [&[u8]; 4] = [&[1], &[1, 2], &[2, 1], &[2]];
        for (index, before) in steps.iter().enumerate() {
            for (after_index, after) in steps.iter().enumerate().skip(index) {
                let (a, b) = (credentials(3, before), credentials(4, after));
                let results = [run_handshake(&a, &b, DIRECT), run_handshake(&b, &a, DIRECT)];
                let refused =
                    results.map(|result| result.map(drop).err().map(|refused| refused.reason));
                if after_index - index <= 1 {
                    assert_eq!(refused, [None, None], "{before:?} with {after:?}");
                } else {
                    assert!(
                        refused.contains(&Some(RefusalReason::Secret)),
                        "{before:?} with {after:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn mismatched_introduction_is_refused() {
        let (a, b) = (credentials(3, &[1]), credentials(4, &[1]));
        let (mut initiator, bytes) = first_message(&a, DIRECT);
        let (responder, second) = accept(&b, DIRECT, &bytes).unwrap();
        initiator.local.node = NodeId(5);
        let (third, _) = initiator.finish(&second).unwrap();
        assert_eq!(refusal_of(responder.finish(&third)), RefusalReason::Destination);
        let (mut initiator, bytes) = first_message(&a, DIRECT);
        initiator.to = NodeId(5);
        let (_, second) = accept(&b, DIRECT, &bytes).unwrap();
        assert_eq!(refusal_of(initiator.finish(&second)), RefusalReason::Destination);
    }

    #[test]
    fn message_of_other_handshake_is_refused() {
        let (a, b) = (credentials(3, &[1]), credentials(4, &[1]));
        let (initiator, bytes) = first_message(&a, DIRECT);
        let (responder, _) = accept(&b, DIRECT, &bytes).unwrap();
        let (other, bytes) = Initiator::begin(&a, DIRECT, introduction(ONE), TWO, &mut random(9));
        let (_, second) = accept(&b, DIRECT, &bytes).unwrap();
        assert_eq!(refusal_of(initiator.finish(&second)), RefusalReason::Garbage);
        let (third, _) = other.finish(&second).unwrap();
        assert_eq!(refusal_of(responder.finish(&third)), RefusalReason::Garbage);
    }

    #[test]
    fn introduction_allows_extra_fields_only() {
        let mut later = introduction(ONE).encode(3).to_vec();
        later[1..8].fill(1);
        later.extend_from_slice(&[1; 104]);
        assert_eq!(Introduction::decode(&later), Ok((introduction(ONE), 3)));
        for length in 0..INTRODUCTION_BYTES {
            assert_eq!(refusal_of(Introduction::decode(&later[..length])), RefusalReason::Garbage);
        }
        later[0] = 2;
        assert_eq!(refusal_of(Introduction::decode(&later)), RefusalReason::Version);
    }

    /// Returns a key pair whose public key is a point of low order.
    fn low_order_pair() -> KeyPair {
        KeyPair::forged(PrivateKey::from([6; 32]), [0; 32])
    }

    fn assert_invalid_key<T>(result: Result<T, HandshakeError>) {
        let refused = result.map(drop).expect_err("it is to be refused");
        assert_eq!(refused.reason, RefusalReason::Garbage);
        assert!(refused.detail.contains("message is invalid"), "{refused}");
    }

    #[test]
    fn low_order_static_key_is_refused() {
        let forger = Credentials { pair: low_order_pair(), ..credentials(3, &[1]) };
        let (initiator, bytes) = first_message(&forger, DIRECT);
        let (responder, second) = accept(&credentials(4, &[1]), DIRECT, &bytes).unwrap();
        let (third, _) = initiator.finish(&second).unwrap();
        assert_invalid_key(responder.finish(&third));
        let (initiator, bytes) = first_message(&credentials(4, &[1]), DIRECT);
        let (_, second) = accept(&forger, DIRECT, &bytes).unwrap();
        assert_invalid_key(initiator.finish(&second));
    }

    #[test]
    fn low_order_ephemeral_key_is_refused() {
        let forger = Credentials { pair: low_order_pair(), ..credentials(3, &[1]) };
        let psk = forger.ring.first().derive(PSK_PURPOSE);
        let (_, genuine) = first_message(&forger, DIRECT);
        let header_bytes = genuine.first_chunk().unwrap();
        let prologue = prologue(header_bytes, DIRECT, &forger.cluster);
        let forged = [&header_bytes[..], &noise::first_message(&[0; 32], &psk, &prologue)].concat();
        assert_invalid_key(accept(&credentials(4, &[1]), DIRECT, &forged));
    }

    #[test]
    fn debug_output_contains_no_secrets() {
        let a = credentials(3, &[1]);
        let (at_a, _) = run_handshake(&a, &credentials(4, &[1]), DIRECT).unwrap();
        let printed = format!("{a:?} {at_a:?}");
        assert!(!printed.contains("[3, 3") && !printed.contains("[1, 1"), "{printed}");
        assert!(printed.ends_with(", 0x6, ..)"), "{printed}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn flipped_bit_in_any_message_is_refused(index: prop::sample::Index, bit in 0..8_u32) {
            for channel in [DIRECT, Channel::Relayed] {
                prop_assert!(handshake_succeeds(channel, Stage::First, |_| ()), "unchanged");
                for stage in Stage::ALL {
                    let flip = |message: &mut Vec<u8>| {
                        let index = index.index(message.len());
                        message[index] ^= 1 << bit;
                    };
                    let succeeded = handshake_succeeds(channel, stage, flip);
                    prop_assert!(!succeeded, "{:?} of {:?}", stage, channel);
                }
            }
        }

        #[test]
        fn fuzz_target_holds_on_random_input(
            data in proptest::collection::vec(any::<u8>(), 0..160),
            selector in 0..8_u8,
        ) {
            fuzz_handshake(&data);
            fuzz_handshake(&[selector, 0]);
            fuzz_handshake(&[&[selector, 0], &data[..]].concat());
        }
    }
}
