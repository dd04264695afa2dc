//! The text of errors, [`ErrorMessage`], and the macros that expose it on an error type.

use std::fmt;

/// The text of an error in two parts, so that the HTTP API can send them as separate fields.
/// `Display` joins the parts as `detail; hint`.
pub struct ErrorMessage {
    /// The problem.
    pub detail: String,
    /// What to do about the problem.
    pub hint: Option<String>,
}

impl ErrorMessage {
    /// A problem with a known fix.
    pub fn new(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { detail: detail.into(), hint: Some(hint.into()) }
    }

    /// A problem without a known fix.
    pub fn without_hint(detail: impl Into<String>) -> Self {
        Self { detail: detail.into(), hint: None }
    }
}

impl fmt::Display for ErrorMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)?;
        if let Some(hint) = &self.hint {
            write!(f, "; {hint}")?;
        }
        Ok(())
    }
}

/// Implements the public methods `detail` and `hint` for an error type that has a method `message`,
/// which returns an [`ErrorMessage`].
#[macro_export]
macro_rules! detail_and_hint {
    ($error:ident) => {
        impl $error {
            /// Returns the description of the problem, without the [hint](Self::hint).
            #[must_use]
            pub fn detail(&self) -> String {
                self.message().detail
            }

            /// Returns a suggested fix, if there is one. `Display` appends the hint to the detail.
            #[must_use]
            pub fn hint(&self) -> Option<String> {
                self.message().hint
            }
        }
    };
}

/// Implements `Debug` for an error enum as the variant's name and the message. An error that `?`
/// returns from `main` is printed with `Debug`, whose derived form lacks the explanation and the
/// hint. The variants after `wrappers` print the `Debug` output of the error that they contain.
#[macro_export]
macro_rules! debug_with_message {
    ($error:ident: $($variant:ident),+ $(; wrappers: $($wrapper:ident),+)?) => {
        impl ::std::fmt::Debug for $error {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                match self {
                    $(Self::$variant { .. } => write!(f, "{}: {}", stringify!($variant), self),)+
                    $($(Self::$wrapper(inner) => {
                        f.debug_tuple(stringify!($wrapper)).field(inner).finish()
                    })+)?
                }
            }
        }
    };
}
