//! What clients ask of a cluster (paper §8): commands, and linearizable reads. Any member takes
//! both, and a follower passes them on to its leader.

pub(crate) mod proposals;
pub(crate) mod reads;
