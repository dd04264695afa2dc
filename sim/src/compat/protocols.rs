//! Lets [`protocol`](crate::protocol), whose API has the released plan, use the network and the
//! generator of the core simulator.

use super::core_sim::action::Action;
use super::core_sim::plan::{Plan, Settings};
use super::encodings::{decode_action, decode_site};
use crate::common::schedule::{Mode, Site};
use crate::core_sim::schedule::Variation;
use crate::core_sim::{Overrides, schedule};
use std::borrow::Cow;

/// A `T`, or its released form.
pub(crate) trait Decoded<T: Clone> {
    fn decoded(&self) -> Cow<'_, T>;
}

impl<T: Clone> Decoded<T> for T {
    fn decoded(&self) -> Cow<'_, T> {
        Cow::Borrowed(self)
    }
}

impl Decoded<schedule::Plan> for Plan {
    fn decoded(&self) -> Cow<'_, schedule::Plan> {
        Cow::Owned(self.decode())
    }
}

impl Decoded<schedule::Action> for Action {
    fn decoded(&self) -> Cow<'_, schedule::Action> {
        Cow::Owned(decode_action(self))
    }
}

impl Decoded<Vec<Site>> for Vec<u64> {
    fn decoded(&self) -> Cow<'_, Vec<Site>> {
        Cow::Owned(self.iter().copied().map(decode_site).collect())
    }
}

impl Plan {
    pub(crate) fn generate_with(seed: u64, mode: Mode, overrides: &Overrides) -> Self {
        Self::encode(&schedule::Plan::generate_with(seed, mode, overrides))
    }
}

impl Settings {
    pub(crate) fn variation(&self) -> Variation {
        self.decode().variation
    }

    pub(crate) const fn set_variation(&mut self, variation: Variation) {
        self.frozen_apart = variation as u64;
    }
}
