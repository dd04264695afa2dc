//! What Holm and the collections in an application's state tell each other, although the
//! collections' methods have no such argument.

mod apply;
mod comparing;
mod notes;

pub use apply::ApplyContext;
pub(crate) use comparing::{is_comparing, while_comparing};
pub use notes::{Notes, earliest};

use std::cell::Cell;
use std::thread::LocalKey;

/// Gives `variable` a value until `work` returns or panics.
pub(crate) fn with_value<V: Copy, T>(
    variable: &'static LocalKey<Cell<V>>,
    value: V,
    work: impl FnOnce() -> T,
) -> T {
    struct Restore<V: Copy + 'static>(&'static LocalKey<Cell<V>>, V);

    impl<V: Copy> Drop for Restore<V> {
        fn drop(&mut self) {
            self.0.set(self.1);
        }
    }

    let _restore = Restore(variable, variable.replace(value));
    work()
}
