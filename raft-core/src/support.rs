//! Test support, and the hooks of the simulators.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
#[doc(hidden)]
pub mod limit;
#[cfg_attr(not(feature = "mutations"), allow(unreachable_pub))]
pub(crate) mod mutation;
#[doc(hidden)]
pub mod probe;
#[cfg(any(test, feature = "fuzzing"))]
#[allow(dead_code, reason = "the integration tests use the rest")]
pub(crate) mod testing;
