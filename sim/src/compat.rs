//! What the released API and the released schedule formats require beyond the core simulator. No
//! other module mentions an earlier version. This file has hidden aliases for former paths.

mod encodings;
mod methods;
pub(crate) mod node_sim;

use holm_sim_core::compat::numeric;

/// The targets of the node simulator's own log lines, which are part of each seed's trace.
#[cfg(madsim)]
pub(crate) mod targets {
    pub(crate) const CLIENTS: &str = "holm_sim::node_sim::clients";
    pub(crate) const PROCESS: &str = "holm_sim::node_sim::process";
}

/// The former modules of the crate's root.
pub(crate) mod root {
    #[doc(hidden)]
    pub use crate::{core_sim as core_world, node_sim as node_world};
}

/// The items of `core_sim` that take its released plan, in place of those for the current one.
pub(crate) mod core_sim {
    #[doc(hidden)]
    pub use holm_sim_core::compat::schedule::{replay_with_guest, run_plan};

    #[doc(hidden)]
    pub mod faults {
        pub use holm_sim_core::compat::schedule::{affected_links, apply_link_fault};
        pub use holm_sim_core::core_sim::faults::Phase;
    }

    #[doc(hidden)]
    pub mod schedule {
        pub use holm_sim_core::compat::schedule::{Action, Plan, Step};
        pub use holm_sim_core::core_sim::schedule::{
            Class, Fidelity, Interface, Latency, Link, SEED_MAX, Settings, Variation, text,
        };
    }
}

/// The former names in `node_sim`.
pub(crate) mod in_node_sim {
    #[doc(hidden)]
    #[deprecated = "use `node_sim::action`"]
    pub mod happening {

        pub use crate::node_sim::action::{Action as Happening, Class};
    }
}
