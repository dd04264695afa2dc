//! What operators change on a machine that is switched off: its keys and its topology file.

use super::{Member, MemberState};
use holm::topology::Topology;
use holm::{Config, KeyPair, PublicKey, Security};

impl Member {
    /// Generates new keys, so that no other member recognizes the machine.
    pub(in crate::node_world) fn replace_key(&self) {
        let mut random = self.state.random.lock().expect("not poisoned");
        let pair =
            KeyPair::generate(&mut |bytes| bytes.fill_with(|| random.next().to_le_bytes()[0]));
        *self.state.new_pair.lock().expect("not poisoned") = Some(pair);
    }

    /// Its current public key; `None` if links are insecure.
    pub(in crate::node_world) fn key(&self) -> Option<PublicKey> {
        self.state.config_to_join().topology.members[0].key
    }

    /// Replaces the topology file that its next start reads.
    pub(in crate::node_world) fn write_topology(&self, topology: Topology) {
        *self.state.joined_topology.lock().expect("not poisoned") = Some(topology);
    }
}

impl MemberState {
    /// Puts the machine's new keys, if it has any, into a configuration.
    pub(super) fn use_new_key(&self, config: &mut Config) {
        let new = self.new_pair.lock().expect("not poisoned").clone();
        if let (Some(new), Security::Sealed { pair, .. }) = (new, &mut config.security) {
            let own = config.topology.members.iter_mut().filter(|own| own.id == self.node);
            own.for_each(|own| own.key = Some(new.public()));
            *pair = new;
        }
    }
}
