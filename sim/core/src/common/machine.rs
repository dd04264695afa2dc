//! The core simulator's built-in state machine: a map from keys to numbers. It remembers each
//! client's latest reply, so that a retried command takes effect exactly once.

use bytes::Bytes;
use std::collections::BTreeMap;

/// The byte with which commands are padded.
const PADDING_BYTE: u8 = 0x5a;
/// The bytes by which the padding grows from one command to the next, until it wraps around.
const PADDING_STRIDE_BYTES: u64 = 13;
/// A snapshot has fewer words of padding than this.
const SNAPSHOT_PADDING_WORDS: u64 = 32;

/// A write command of the built-in state machine. Its encoding is padded to varying lengths, so
/// that log records differ in size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Command {
    /// The client that sent the command.
    pub client: u64,
    /// The command's sequence number at its client, starting at 1.
    pub number: u64,
    /// The kind of write.
    pub what: Write,
    /// The key.
    pub key: u64,
    /// The value to put or add.
    pub value: u64,
}

/// The kind of write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Write {
    /// Sets the key, and returns the old value.
    Put,
    /// Adds to the key, and returns the new value.
    Add,
}

impl Command {
    /// The encoded size of a command without its padding.
    pub(crate) const BYTES: usize = 33;

    /// Encodes the command, with fewer than `padding` bytes of padding.
    ///
    /// # Panics
    /// If `padding` is 0, or too large to allocate.
    #[must_use]
    pub fn encode(&self, padding: u64) -> Bytes {
        // Without an attempt id, the slot for the id holds ordinary padding.
        self.encode_attempt(padding, u64::from_le_bytes([PADDING_BYTE; 8]))
    }

    /// Like `encode`, but stores the id of the client's `attempt` in the padding, if the padding
    /// has at least 8 bytes.
    pub(crate) fn encode_attempt(&self, padding: u64, attempt: u64) -> Bytes {
        // Derive the padding's length from the command number, so that command sizes vary.
        let padding = self.number * PADDING_STRIDE_BYTES % padding;
        let padding = usize::try_from(padding).expect("a small number");

        let mut bytes = self.encode_fields(padding);
        bytes.resize(Self::BYTES + padding, PADDING_BYTE);
        if let Some(slot) = bytes[Self::BYTES..].first_chunk_mut() {
            *slot = attempt.to_le_bytes();
        }
        bytes.into()
    }

    /// Returns the attempt id from the padding of an encoded command, if the padding is long enough
    /// to hold one.
    pub(crate) fn attempt(bytes: &[u8]) -> Option<u64> {
        bytes.get(Self::BYTES..)?.first_chunk().map(|bytes| u64::from_le_bytes(*bytes))
    }

    /// Encodes this command, followed by `command` instead of padding. `command` is an encoded
    /// command for the application's state machine under test.
    pub(crate) fn encode_with(&self, command: &[u8]) -> Bytes {
        let mut bytes = self.encode_fields(command.len());
        bytes.extend_from_slice(command);
        bytes.into()
    }

    /// Encodes the command's fields into a buffer with spare capacity for `extra_bytes`.
    fn encode_fields(&self, extra_bytes: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::BYTES + extra_bytes);
        bytes.push(u8::from(self.what == Write::Add));
        for part in [self.client, self.number, self.key, self.value] {
            bytes.extend(part.to_le_bytes());
        }
        bytes
    }

    /// Decodes a command, or returns `None` if `bytes` is too short.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        // Layout: one byte for the kind of write, then four little-endian `u64` fields.
        let part = |position: usize| {
            let bytes = bytes.get(1 + position * 8..)?.first_chunk()?;
            Some(u64::from_le_bytes(*bytes))
        };

        let kind = if *bytes.first()? == 0 { Write::Put } else { Write::Add };
        Some(Self {
            client: part(0)?,
            number: part(1)?,
            what: kind,
            key: part(2)?,
            value: part(3)?,
        })
    }
}

/// The built-in state machine: the keys, and the deduplication table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    keys: BTreeMap<u64, u64>,
    /// For each client, the number of its latest command and the reply to that command.
    replies: BTreeMap<u64, (u64, u64)>,
    /// The number of commands that took effect, not counting duplicates.
    pub effects: u64,
}

impl Machine {
    /// Applies `command` and returns its reply. A duplicate of the client's latest command has no
    /// effect and gets the stored reply. Returns `None` for an older command.
    pub fn apply(&mut self, command: &Command) -> Option<u64> {
        if let Some((number, reply)) = self.replies.get(&command.client)
            && command.number <= *number
        {
            return (command.number == *number).then_some(*reply);
        }

        let value = self.keys.entry(command.key).or_default();
        let reply = match command.what {
            Write::Put => std::mem::replace(value, command.value),
            Write::Add => {
                *value = value.wrapping_add(command.value);
                *value
            }
        };

        self.effects += 1;
        self.replies.insert(command.client, (command.number, reply));
        Some(reply)
    }

    /// Returns the value of `key`, which is 0 if the key was never written.
    #[must_use]
    pub fn read(&self, key: u64) -> u64 {
        self.keys.get(&key).copied().unwrap_or_default()
    }

    /// Encodes the state as a snapshot. `salt` determines the padding, so equal states with equal
    /// salts have equal bytes.
    #[must_use]
    pub fn snapshot(&self, salt: u64) -> Bytes {
        let mut bytes = Vec::new();
        let mut put = |part: u64| bytes.extend(part.to_le_bytes());
        put(self.effects);

        put(self.keys.len() as u64);
        for (key, value) in &self.keys {
            put(*key);
            put(*value);
        }

        put(self.replies.len() as u64);
        for (client, (number, reply)) in &self.replies {
            put(*client);
            put(*number);
            put(*reply);
        }

        // Append arbitrary padding, which `restore` ignores.
        let padding = (self.effects + salt) % SNAPSHOT_PADDING_WORDS;
        for position in 0..padding {
            put(position.rotate_left(17) ^ self.effects ^ salt);
        }
        bytes.into()
    }

    /// Restores the state from a snapshot, or returns `None` if `bytes` is malformed.
    #[must_use]
    pub fn restore(bytes: &[u8]) -> Option<Self> {
        // Layout, as `u64`s: the number of effects, the counted key-value pairs, and the counted
        // triples of client, command number and reply. The padding after them is ignored.
        let mut parts = bytes
            .chunks_exact(8)
            .map(|part| u64::from_le_bytes(part.try_into().expect("chunks of eight")));

        let mut machine = Self { effects: parts.next()?, ..Self::default() };
        for _ in 0..parts.next()? {
            machine.keys.insert(parts.next()?, parts.next()?);
        }
        for _ in 0..parts.next()? {
            machine.replies.insert(parts.next()?, (parts.next()?, parts.next()?));
        }
        Some(machine)
    }
}
