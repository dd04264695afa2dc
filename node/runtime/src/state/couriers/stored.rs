//! [`Couriers`] in a snapshot. The second version is written only after a step that version 0.1.1
//! lacks. Decoding fails for a variant that a later build has added.

use super::lineage::Lineage;
use super::piece::Origin;
use super::served::{Details, Served};
use super::take::Verification;
use super::{Cargo, Courier, Couriers};
use crate::state::tree::Tree;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(bound = "V: Cargo, Q: Cargo, A: Cargo")]
pub(super) enum Stored<V, Q, A> {
    First(Common<V, Q, A>),
    /// With the fields that a [`Courier`] does not serialize itself, in the order of the names.
    Second(Common<V, Q, A>, Details, Vec<(Lineage, Option<Verification>)>),
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "V: Cargo, Q: Cargo, A: Cargo")]
pub(super) struct Common<V, Q, A> {
    by_name: Tree<String, Courier<V, Q, A>>,
    served: Tree<Origin, u64>,
    changes: u64,
}

impl<V: Cargo, Q: Cargo, A: Cargo> From<Couriers<V, Q, A>> for Stored<V, Q, A> {
    fn from(Couriers { by_name, served, changes }: Couriers<V, Q, A>) -> Self {
        let common = Common { by_name, served: served.highest, changes };
        let Some(details) = served.details else { return Self::First(common) };
        let rest = common.by_name.values().map(|it| (it.lineage.clone(), it.verification.clone()));
        let rest = rest.collect();
        Self::Second(common, details, rest)
    }
}

impl<V: Cargo, Q: Cargo, A: Cargo> From<Stored<V, Q, A>> for Couriers<V, Q, A> {
    fn from(stored: Stored<V, Q, A>) -> Self {
        let (Common { mut by_name, served, changes }, details, rest) = match stored {
            Stored::First(common) => (common, None, Vec::new()),
            Stored::Second(common, details, rest) => (common, Some(details), rest),
        };
        let mut rest = rest.into_iter();
        by_name.for_each_mut(|courier| {
            (courier.lineage, courier.verification) = rest.next().unwrap_or_default();
        });
        Self { by_name, served: Served { highest: served, details }, changes }
    }
}
