//! Values that the system state keeps under a name, for as long as it remembers idempotency keys:
//! `Node::keep`, `Node::kept`. They are stored as tickets that nobody can consume, since members of
//! older versions know tickets too.

use crate::StateMachine;
use crate::cluster::digest;
use crate::cluster::error::Error;
use crate::node::Node;
use crate::state::system::tickets::{self, Name};
use crate::state::system::{Command, Reply};
use holm_transport::Secret;
use orion::hazardous::aead::xchacha20poly1305::{Nonce, SecretKey, XChaCha20Poly1305};

const PURPOSE: &[u8] = b"holm: notes";
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

impl<S: StateMachine> Node<S> {
    /// Keeps a value under a name, unless there is one already. Returns the one that is kept.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    #[doc(hidden)]
    pub async fn keep(&self, name: &[&[u8]], value: &[u8]) -> Result<Vec<u8>, Error> {
        let (name, ttl) = (Name(digest::of(name)), self.retention());
        let mut now = self.system.believed_now().0;
        loop {
            let (purpose, payload) = (PURPOSE.to_vec(), value.to_vec());
            let void_after = now.saturating_add(ttl);
            let note =
                tickets::Command::Issue { name, purpose, payload, ttl, remembered: 0, void_after };
            match self.propose_system(&Command::Ticket(note)).await?.reply {
                Reply::Ticket(tickets::Reply::Issued) => return Ok(value.to_vec()),
                Reply::Ticket(tickets::Reply::Void { now: later }) => now = later,
                Reply::Ticket(tickets::Reply::Refused(_)) => {
                    // It may just have expired.
                    if let Some(kept) = self.found(name) {
                        return Ok(kept);
                    }
                }
                Reply::Ticket(tickets::Reply::Full) => {
                    return Err(Error::KeysFull { limit: "tickets_max" });
                }
                other => unreachable!("a note is not answered by {other:?}"),
            }
        }
    }

    /// The value under a name, as far as it is applied here.
    #[doc(hidden)]
    pub fn kept(&self, name: &[&[u8]]) -> Option<Vec<u8>> {
        self.found(Name(digest::of(name)))
    }

    fn found(&self, name: Name) -> Option<Vec<u8>> {
        self.system.look(|state, _| state.tickets.payload(&name).map(<[u8]>::to_vec))
    }

    /// Encrypts a value, since the log would expose it. Decrypting needs `key`, and the cluster's
    /// secret if there is one.
    #[doc(hidden)]
    pub fn seal_note(&self, key: &[u8], note: &[u8]) -> Vec<u8> {
        let nonce = [(); NONCE_BYTES / 8].map(|()| self.entropy.draw().to_le_bytes());
        let nonce: [u8; NONCE_BYTES] = nonce.as_flattened().try_into().expect("the right length");
        let sealing = sealing(self.system.secrets().as_ref().map(|ring| ring.first()), key);
        let mut sealed = vec![0; note.len() + TAG_BYTES];
        XChaCha20Poly1305::seal(&sealing, &Nonce::from(nonce), note, None, &mut sealed)
            .expect("it fits");
        [&nonce[..], &sealed].concat()
    }

    /// Decrypts a value, unless it was sealed with another key or secret.
    #[doc(hidden)]
    pub fn open_note(&self, key: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = sealed.split_first_chunk::<NONCE_BYTES>()?;
        let mut note = vec![0; sealed.len().checked_sub(TAG_BYTES)?];
        let ring = self.system.secrets();
        let secrets = ring.iter().flat_map(|ring| ring.ids().map(|id| ring.find(id)));
        let mut keys = secrets.chain([None]).map(|secret| sealing(secret, key));
        let nonce = Nonce::from(*nonce);
        keys.any(|key| XChaCha20Poly1305::open(&key, &nonce, sealed, None, &mut note).is_ok())
            .then_some(note)
    }
}

fn sealing(secret: Option<&Secret>, key: &[u8]) -> SecretKey {
    let secret = secret.map(|secret| secret.derive("notes"));
    let secret = secret.as_ref().map_or(&[][..], |secret| &secret[..]);
    let key = digest::of(&[b"holm note", secret, key]);
    SecretKey::try_from(&key[..]).expect("a length that ChaCha20 has")
}
