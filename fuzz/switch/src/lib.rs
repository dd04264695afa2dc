//! Lets the variable `HOLM_MUTATION` enable a mutation (an injected bug) in a fuzz target that was
//! built with the feature `mutations`. `cargo xtask fuzz-mutations` reads what this crate prints.

use std::fmt::Debug;
use std::sync::Once;

/// Defines a fuzz target that runs `body` with the selected mutation of the crate `owner`.
#[macro_export]
macro_rules! fuzz_target {
    ($owner:ident, $body:expr) => {
        #[cfg(not(feature = "mutations"))]
        libfuzzer_sys::fuzz_target!(|data: &[u8]| {
            $body(data);
        });

        #[cfg(feature = "mutations")]
        libfuzzer_sys::fuzz_target!(|data: &[u8]| {
            static SELECTED: std::sync::LazyLock<Option<$owner::Mutation>> =
                std::sync::LazyLock::new(|| $crate::selected($owner::Mutation::ALL));

            let (_, reached_count) = $owner::with_mutation(*SELECTED, || $body(data));
            if reached_count > 0 {
                $crate::report_reached();
            }
        });
    };
}

/// Returns the mutation among `all` that `HOLM_MUTATION` names, or `None` without that variable.
///
/// The value `list` prints all names and ends the process. An unknown name ends it with an error.
pub fn selected<M: Copy + Debug>(all: &[M]) -> Option<M> {
    let name = std::env::var_os("HOLM_MUTATION")?;
    if name == "list" {
        for mutation in all {
            println!("{mutation:?}");
        }
        std::process::exit(0);
    }

    let selected = all.iter().find(|mutation| name == *format!("{mutation:?}"));
    if selected.is_none() {
        eprintln!("this target has no mutation {}; HOLM_MUTATION=list names them", name.display());
        std::process::exit(2);
    }
    selected.copied()
}

/// Prints, once in a process, that an input has executed the mutated code.
pub fn report_reached() {
    static REPORT: Once = Once::new();
    REPORT.call_once(|| eprintln!("the mutation was reached"));
}
