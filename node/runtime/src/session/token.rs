//! The format of a session token. [`seal`] creates a token, and [`Token`] parses and decrypts one.
//!
//! ```text
//!  0         1            n        n + 24
//! ┌─────────┬────────────┬────────┬───────────────────────────────────────┬──────────┐
//! │ version │ key        │ nonce  │ sealed with XChaCha20-Poly1305:       │ tag      │
//! │ u8 = 2  │ u32,varint │ 24     │  issued u64, life in s u32, subject   │ 16 bytes │
//! │         │            │        │  and epoch or nothing, the state;     │          │
//! │         │            │        │  each with postcard                   │          │
//! └─────────┴────────────┴────────┴───────────────────────────────────────┴──────────┘
//! ```
//!
//! The text is base64url without padding. The tag also authenticates the version and the key
//! number, as well as the purpose, the cookie's name and the cluster's id, which are not part of
//! the token. Version 1 was never released and is rejected.
//!
//! The last 8 bytes of the nonce are the token's [`Provenance`], XORed with a hash of the key and
//! the other 16 bytes, which are random. To 0.1.6, the whole nonce looks random.
//!
//! Version 3 is for a state that has a field with `Since`. Its sealed part begins with the state
//! version as a varint, because the same bytes may be another state in another version.
//!
//! Version 4 always has the state version, followed by 4 bytes with a digest of the names in the
//! state, because the same bytes may also be a state of another type. The earlier versions are
//! sealed only for as long as a member runs 0.1.6.
//!
//! The cipher is not AES-GCM, whose nonces are too short to be chosen at random by many members
//! under one key.

use crate::cluster::id::ClusterId;
use crate::state::system::local_time::Provenance;
use crate::state::system::wrapping::{NONCE_BYTES, TAG_BYTES};
use base64ct::{Base64UrlUnpadded, Encoding};
use holm_state::codec::{self, Layout};
use holm_state::digest;
use holm_state::hash::digest_names;
use orion::hazardous::aead::xchacha20poly1305::{Nonce, SecretKey, XChaCha20Poly1305};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Once;
use zeroize::Zeroizing;

const VERSION: u8 = 2;
const VERSION_WITH_STATE_VERSION: u8 = 3;
const VERSION_WITH_NAMES: u8 = 4;
/// The maximum length of a key number, which postcard encodes as a varint `u32`.
const KEY_BYTES_MAX: usize = 5;
/// The maximum size of a token. Browsers reject longer cookies, attributes included.
pub(crate) const TOKEN_BYTES_MAX: usize = 4096;
/// The length of the nonce without the provenance.
pub(super) const RANDOM_BYTES: usize = NONCE_BYTES - size_of::<u64>();
pub(super) const MILLIS_PER_SECOND: u64 = 1_000;

/// The purpose, cookie name and cluster that a token is bound to. A token cannot be opened in any
/// other context.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// The context as AEAD associated data: a label, then each part with a length prefix.
    associated_data: Vec<u8>,
}

impl Context {
    /// Builds the AEAD associated data that binds a token to its purpose, its cookie's name and its
    /// cluster.
    pub(crate) fn new(purpose: &str, name: &str, cluster: ClusterId) -> Self {
        let mut associated_data = b"holm session ".to_vec();
        for part in [purpose.as_bytes(), name.as_bytes(), &cluster.0] {
            associated_data
                .extend(u64::try_from(part.len()).expect("it is in memory").to_le_bytes());
            associated_data.extend(part);
        }
        Self { associated_data }
    }

    fn with_header(&self, header: &[u8]) -> Vec<u8> {
        [header, &self.associated_data].concat()
    }
}

/// The metadata that is encrypted together with the session state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenMetadata {
    /// The log time at which the token was issued, in milliseconds.
    pub(crate) issued: u64,
    pub(crate) lifetime_s: u32,
    pub subject: Option<SubjectStamp>,
    /// Travels in the nonce.
    #[serde(skip)]
    pub(crate) provenance: Provenance,
}

/// The hash of a token's subject (such as a user id), and the subject's revocation epoch when the
/// token was issued. The epoch is the log index of the last revocation of the subject's sessions,
/// or 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectStamp {
    pub(crate) subject: [u8; 8],
    pub(crate) epoch: u64,
}

impl TokenMetadata {
    /// Returns the log time at which the token expires, in milliseconds.
    pub(crate) const fn expires(&self) -> u64 {
        self.issued.saturating_add(self.lifetime_s as u64 * MILLIS_PER_SECOND)
    }
}

/// What a token says about the type of its state.
#[derive(Clone, Copy, Default)]
pub(crate) struct Format {
    /// The state version, if it has added a field to the state, and otherwise 0.
    pub(crate) state_version: u32,
    /// Whether the token has a digest of the state's names, which 0.1.6 can't read.
    pub(crate) has_names: bool,
}

/// Returns a nonce that hides `provenance` from everyone without the `key`.
pub(super) fn nonce(
    key: &SecretKey,
    random: [u8; RANDOM_BYTES],
    provenance: Provenance,
) -> [u8; NONCE_BYTES] {
    let hidden = provenance.0 ^ mask(key, &random);
    [&random[..], &hidden.to_le_bytes()].concat().try_into().expect("the parts fill a nonce")
}

/// Returns the keystream for the provenance of the nonce that begins with `random`.
fn mask(key: &SecretKey, random: &[u8]) -> u64 {
    let hash = digest::hash_parts(&[b"holm session mark", key.unprotected_as_ref(), random]);
    u64::from_le_bytes(*hash.first_chunk().expect("32 bytes"))
}

/// Encrypts `metadata` and `state` into a token with the session key that has this `number`, and
/// returns the token's text. Fails if the state cannot be encoded.
pub(crate) fn seal<T: Serialize>(
    number: u32,
    key: &SecretKey,
    context: &Context,
    metadata: TokenMetadata,
    state: &T,
    Format { state_version, has_names }: Format,
    nonce: [u8; NONCE_BYTES],
) -> Result<String, String> {
    let (version, prefix) = if has_names {
        let names = digest_names(state).to_le_bytes();
        (VERSION_WITH_NAMES, codec::encode(&(state_version, names), Vec::new())?)
    } else if state_version > 0 {
        (VERSION_WITH_STATE_VERSION, codec::encode(&state_version, Vec::new())?)
    } else {
        (VERSION, Vec::new())
    };
    let plaintext = Zeroizing::new(codec::encode(&(metadata, state), prefix)?);

    let mut bytes = Zeroizing::new(codec::encode(&number, vec![version])?);
    let header_len = bytes.len();
    bytes.extend(nonce);
    let body_start = bytes.len();

    // Reserve the full length first, because a reallocation would leave a copy of the plaintext in
    // memory.
    bytes.reserve_exact(plaintext.len() + TAG_BYTES);
    bytes.extend(&plaintext[..]);

    let associated_data = context.with_header(&bytes[..header_len]);
    let nonce = Nonce::from(nonce);
    let tag = XChaCha20Poly1305::seal_inplace(
        key,
        &nonce,
        Some(&associated_data),
        &mut bytes[body_start..],
    )
    .expect("a token is within the cipher's length limit");
    bytes.extend(tag.unprotected_as_ref());
    Ok(encode_base64(&bytes))
}

fn encode_base64(bytes: &[u8]) -> String {
    let mut text = vec![0; Base64UrlUnpadded::encoded_len(bytes)];
    let length =
        Base64UrlUnpadded::encode(bytes, &mut text).expect("the buffer fits the encoding").len();
    text.truncate(length);
    String::from_utf8(text).expect("base64url is ASCII")
}

/// A token that was parsed but not yet decrypted.
pub(crate) struct Token {
    bytes: Vec<u8>,
    header_len: usize,
    /// The number of the token's key. The number is not authenticated yet.
    pub(crate) key: u32,
}

impl Token {
    /// Parses the text of a token. Returns `None` if the text is malformed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.len() > TOKEN_BYTES_MAX {
            return None;
        }

        let mut bytes = vec![0; text.len()];
        let length = Base64UrlUnpadded::decode(text, &mut bytes).ok()?.len();
        bytes.truncate(length);

        // A token is a version byte and the key's number as a varint (the header), followed by the
        // nonce, the ciphertext and its tag.
        let (version, rest) = bytes.split_first()?;
        let (key, rest) = postcard::take_from_bytes::<u32>(rest).ok()?;
        let header_len = bytes.len() - rest.len();

        // Reject non-minimal varints, so that each token has exactly one text form.
        let key_len = header_len - size_of_val(&VERSION);
        let is_canonical = postcard::to_stdvec(&key).ok()?.len() == key_len;
        let is_complete = rest.len() >= NONCE_BYTES + TAG_BYTES && key_len <= KEY_BYTES_MAX;
        if !(VERSION..=VERSION_WITH_NAMES).contains(version) || !is_canonical || !is_complete {
            return None;
        }
        Some(Self { bytes, header_len, key })
    }

    /// Returns the start of the random nonce.
    pub(crate) fn id(&self) -> u64 {
        let start = self.bytes[self.header_len..].first_chunk().expect("a token has a nonce");
        u64::from_le_bytes(*start)
    }

    /// Returns the provenance, which is authentic if the token [opens](Self::open) with `key`.
    pub(super) fn provenance(&self, key: &SecretKey) -> Provenance {
        let (random, rest) = self.bytes[self.header_len..].split_at(RANDOM_BYTES);
        let hidden = u64::from_le_bytes(*rest.first_chunk().expect("a token has a nonce"));
        Provenance(hidden ^ mask(key, random))
    }

    /// Decrypts the token. Returns `None` if it was altered, or sealed with another key, context or
    /// type. `supported` is the `STATE_VERSION` of this build.
    pub(crate) fn open<T: Serialize + DeserializeOwned>(
        mut self,
        key: &SecretKey,
        context: &Context,
        supported: u32,
    ) -> Option<(TokenMetadata, T)> {
        let associated_data = context.with_header(&self.bytes[..self.header_len]);
        let (nonce, rest) = self.bytes[self.header_len..].split_at_mut(NONCE_BYTES);
        let nonce: [u8; NONCE_BYTES] =
            (*nonce).try_into().expect("the slice has NONCE_BYTES bytes");

        let plaintext_len = rest.len() - TAG_BYTES;
        let mut plaintext = Zeroizing::new(vec![0; plaintext_len]);
        let nonce = Nonce::from(nonce);
        #[cfg(test)]
        tests::count_decrypted(rest.len());
        XChaCha20Poly1305::open(key, &nonce, rest, Some(&associated_data), &mut plaintext).ok()?;

        decode(self.bytes[0], &plaintext, supported)
    }
}

/// Decodes the sealed part of an authentic token of the version `format`.
fn decode<T: Serialize + DeserializeOwned>(
    format: u8,
    plaintext: &[u8],
    supported: u32,
) -> Option<(TokenMetadata, T)> {
    if format == VERSION {
        let opened = Layout::new(0, supported).decode(|| codec::decode(plaintext));
        return opened.inspect_err(|_| log_refusal::<T>(plaintext)).ok();
    }

    let (version, mut body) = postcard::take_from_bytes(plaintext).ok()?;
    let layout = (version <= supported).then(|| Layout::new(version, supported))?;
    let mut names = None;
    if format == VERSION_WITH_NAMES {
        let (digest, rest) = body.split_first_chunk()?;
        (names, body) = (Some(u32::from_le_bytes(*digest)), rest);
    }

    let opened = layout.run(|| {
        let opened = codec::decode::<(TokenMetadata, T)>(body).ok();
        opened.filter(|(_, state)| names.is_none_or(|names| names == digest_names(state)))
    });
    if opened.is_none() {
        log_refusal::<T>(body);
    }
    opened
}

/// Says once why a token does not open as a `T`. Sealing can't notice that, as it has no decoder.
fn log_refusal<T: DeserializeOwned>(body: &[u8]) {
    static LOGGED: [Once; 2] = [const { Once::new() }; 2];
    let [unsupported, other_type] = &LOGGED;

    if !unsupported.is_completed()
        && let Ok((_, state)) = postcard::take_from_bytes::<TokenMetadata>(body)
        && let Some(reason) = codec::find_unsupported_type::<T>(state)
    {
        unsupported.call_once(|| tracing::error!("a valid session token is refused: {reason}"));
        return;
    }

    other_type.call_once(|| {
        tracing::warn!(
            "a session token is refused, because it was not sealed as this build's `{}`; unless \
             that type was edited, seal and open the same type, without `skip` on a variant",
            std::any::type_name::<T>()
        );
    });
}

/// Fuzzes token parsing, and returns whether `text` parsed. Asserts that a parsed token encodes to
/// the same text, and does not decrypt with an arbitrary key.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz_token(text: &str) -> bool {
    let Some(token) = Token::parse(text) else { return false };
    assert_eq!(encode_base64(&token.bytes), text);

    // The key and the cluster id are arbitrary. A fuzzer cannot forge the authentication tag.
    let key = SecretKey::try_from(&[7; 32][..]).expect("a ChaCha20 key has 32 bytes");
    let opened = token.open::<Vec<u8>>(
        &key,
        &Context::new("fuzz", "fuzz", ClusterId([7; ClusterId::BYTES])),
        0,
    );
    assert_eq!(opened, None);
    true
}

#[cfg(test)]
pub(crate) use tests::{ciphertext_len, measure_decrypted, with_key_number};

#[cfg(test)]
mod tests {
    use super::*;
    use chacha20poly1305::aead::{AeadInOut, KeyInit};
    use chacha20poly1305::{XChaCha20Poly1305 as ByOthers, XNonce};
    use holm_transport::Epoch;
    use proptest::prelude::*;
    use std::cell::Cell;

    thread_local! {
        /// The number of bytes that this thread has tried to decrypt.
        static DECRYPTED_BYTES: Cell<usize> = const { Cell::new(0) };
    }

    /// Counts bytes that are about to be decrypted.
    pub(super) fn count_decrypted(bytes: usize) {
        DECRYPTED_BYTES.set(DECRYPTED_BYTES.get() + bytes);
    }

    /// Runs `open` and returns the number of bytes that it tried to decrypt.
    pub(crate) fn measure_decrypted(open: impl FnOnce()) -> usize {
        let before = DECRYPTED_BYTES.get();
        open();
        DECRYPTED_BYTES.get() - before
    }

    /// Returns the token `text` with its key number replaced.
    pub(crate) fn with_key_number(text: &str, key: u8) -> String {
        let mut token = Token::parse(text).unwrap();
        assert!(token.header_len == 2 && key < 128, "numbers of one byte");
        token.bytes[1] = key;
        encode_base64(&token.bytes)
    }

    /// Returns the length of a token's ciphertext and tag.
    pub(crate) fn ciphertext_len(text: &str) -> usize {
        let token = Token::parse(text).unwrap();
        token.bytes.len() - token.header_len - NONCE_BYTES
    }

    fn key(number: u8) -> SecretKey {
        SecretKey::try_from(&[number; 32][..]).unwrap()
    }

    fn harbour() -> ClusterId {
        ClusterId::new("harbour", Epoch::FIRST)
    }

    fn context() -> Context {
        Context::new("login", "session", harbour())
    }

    const METADATA: TokenMetadata = TokenMetadata {
        issued: 3_600_000,
        lifetime_s: 43_200,
        subject: None,
        provenance: Provenance(0),
    };

    fn seal_state(state: &Vec<u8>) -> String {
        seal(1, &key(1), &context(), METADATA, state, Format::default(), [7; NONCE_BYTES]).unwrap()
    }

    fn open_token(
        text: &str,
        session_key: &SecretKey,
        context: &Context,
    ) -> Option<(TokenMetadata, Vec<u8>)> {
        Token::parse(text)?.open(session_key, context, 0)
    }

    #[test]
    fn token_text_matches_golden() {
        let text = seal_state(&b"state".to_vec());
        assert_eq!(text, GOLDEN);
        let opened = open_token(&text, &key(1), &context());
        assert_eq!(opened, Some((METADATA, b"state".to_vec())));
    }

    #[test]
    fn token_with_names_opens_only_as_its_type() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct User(u8);
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Admin(u8);

        let format = Format { state_version: 0, has_names: true };
        let text = seal(1, &key(1), &context(), METADATA, &User(7), format, [7; NONCE_BYTES]);
        let text = text.unwrap();
        assert_eq!(
            text,
            "BAEHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwedWNC0DkqVrwspoRusFVxkmd00V4RiQVNvTtHWqo0"
        );

        let token = || Token::parse(&text).unwrap();
        assert_eq!(token().open(&key(1), &context(), 0), Some((METADATA, User(7))));
        assert_eq!(token().open::<Admin>(&key(1), &context(), 0), None);
    }

    /// The token for [`METADATA`] and the state `state`, with version 2 and key 1.
    const GOLDEN: &str =
        "AgEHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcd8VPpfRtKdA-aBHjYdxRmfnUCJrRSBvYmxBWm8Eg";

    /// Builds the token byte by byte from the documented format, with another XChaCha20-Poly1305
    /// implementation.
    #[test]
    fn token_matches_independent_implementation() {
        let mut associated_data = vec![2, 1];
        associated_data.extend(b"holm session ");
        associated_data.extend([&[5, 0, 0, 0, 0, 0, 0, 0][..], b"login"].concat());
        associated_data.extend([&[7, 0, 0, 0, 0, 0, 0, 0][..], b"session"].concat());
        associated_data.extend([&[16, 0, 0, 0, 0, 0, 0, 0][..], &harbour().0].concat());
        // The varints for 3,600,000 ms and 43,200 s, no subject, and a state of five bytes.
        let mut sealed = vec![0x80, 0xdd, 0xdb, 0x01, 0xc0, 0xd1, 0x02, 0, 5];
        sealed.extend(b"state");
        let cipher = ByOthers::new(&[1; 32].into());
        let nonce = XNonce::from([7; NONCE_BYTES]);
        let tag =
            cipher.encrypt_inout_detached(&nonce, &associated_data, sealed[..].as_mut().into());
        let token_bytes = [&[2, 1][..], &[7; NONCE_BYTES], &sealed, &tag.unwrap()].concat();
        assert_eq!(encode_base64(&token_bytes), GOLDEN);
    }

    #[test]
    fn version_1_token_is_rejected() {
        let first = "AQEHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcd8VPpfRtKdA-aBHjYd0wEI8pyIJojzY6PgSNOmSI";
        assert_eq!(open_token(first, &key(1), &context()), None);
    }

    #[test]
    fn provenance_is_hidden_in_the_nonce() {
        let nonce = nonce(&key(1), [7; RANDOM_BYTES], Provenance(5));
        let text = seal(1, &key(1), &context(), METADATA, &(), Format::default(), nonce).unwrap();
        let token = Token::parse(&text).unwrap();
        assert_eq!(token.provenance(&key(1)), Provenance(5));
        assert_ne!(token.provenance(&key(2)), Provenance(5));
    }

    #[test]
    fn token_for_512_bytes_fits_770_characters() {
        let subject = Some(SubjectStamp { subject: [1; 8], epoch: 1_000_000 });
        // Issued after half a year of log time, with a lifetime of one month.
        let metadata =
            TokenMetadata { issued: 15_768_000_000, lifetime_s: 2_592_000, subject, ..METADATA };
        let (state, nonce) = (vec![1_u8; 512], [7; NONCE_BYTES]);
        let text =
            seal(100, &key(1), &context(), metadata, &state, Format::default(), nonce).unwrap();
        assert!(text.len() <= 770, "{}", text.len());
        assert!(seal_state(&state).len() <= 760, "{}", seal_state(&state).len());
    }

    #[test]
    fn empty_state_round_trips() {
        let text = seal(1, &key(1), &context(), METADATA, &(), Format::default(), [7; NONCE_BYTES])
            .unwrap();
        let opened = Token::parse(&text).unwrap().open::<()>(&key(1), &context(), 0);
        assert_eq!(opened, Some((METADATA, ())));
    }

    #[test]
    fn trailing_plaintext_is_rejected() {
        let text = seal(
            1,
            &key(1),
            &context(),
            METADATA,
            &(7_u8, 8_u8),
            Format::default(),
            [7; NONCE_BYTES],
        )
        .unwrap();
        let prefix = Token::parse(&text).unwrap().open::<u8>(&key(1), &context(), 0);
        assert_eq!(prefix, None);
    }

    proptest! {
        #[test]
        fn flipped_or_truncated_token_is_rejected(
            state in proptest::collection::vec(any::<u8>(), 0..200),
            position in any::<prop::sample::Index>(),
            bit in 0..8_u8,
        ) {
            let text = seal_state(&state);
            let found = open_token(&text, &key(1), &context());
            prop_assert_eq!(found, Some((METADATA, state)));
            // Flip a bit in the decoded bytes, then a bit in the text.
            let mut bytes = vec![0; text.len()];
            let length = Base64UrlUnpadded::decode(&text, &mut bytes).unwrap().len();
            bytes.truncate(length);
            let flipped = position.index(bytes.len());
            bytes[flipped] ^= 1 << bit;
            let wrong = encode_base64(&bytes);
            prop_assert_eq!(open_token(&wrong, &key(1), &context()), None);
            let mut wrong = text.clone().into_bytes();
            let flipped = position.index(wrong.len());
            wrong[flipped] ^= 1 << (bit % 7);
            let wrong = String::from_utf8(wrong).unwrap();
            prop_assert_eq!(open_token(&wrong, &key(1), &context()), None, "{}", wrong);
            for length in 0..text.len() {
                prop_assert_eq!(open_token(&text[..length], &key(1), &context()), None);
            }
            prop_assert_eq!(open_token(&(text + "A"), &key(1), &context()), None);
        }

        #[test]
        fn wrong_key_or_context_is_rejected(
            purpose in "[a-z]{0,8}",
            name in "[a-z]{0,8}",
            cluster in "[a-z]{0,8}",
            other in 2..=255_u8,
            epoch in 1..=u64::MAX,
        ) {
            let text = seal_state(&vec![1, 2, 3]);
            prop_assert_eq!(open_token(&text, &key(other), &context()), None);
            let other_context =
                Context::new(&purpose, &name, ClusterId::new(&cluster, Epoch::FIRST));
            let same = other_context.associated_data == context().associated_data;
            prop_assert_eq!(open_token(&text, &key(1), &other_context).is_some(), same);
            // The same characters, split differently between purpose and name.
            let shifted_context = Context::new("logins", "ession", harbour());
            prop_assert_eq!(open_token(&text, &key(1), &shifted_context), None);
            // The same cluster after a recovery.
            let recovered = Context::new("login", "session", ClusterId::new("harbour", Epoch(epoch)));
            prop_assert_eq!(open_token(&text, &key(1), &recovered), None);
        }

        #[test]
        fn arbitrary_text_is_rejected(text in "[A-Za-z0-9_-]{0,200}|\\PC{0,50}") {
            prop_assert_eq!(open_token(&text, &key(1), &context()), None);
        }
    }
}
