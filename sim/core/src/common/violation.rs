//! [`Violation`], the report of a checker.

use std::fmt;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker that found the violation.
    pub checker: &'static str,
    /// A description of the violation.
    pub says: String,
}

impl Violation {
    /// Returns a violation that the caller has found, and counts that place as reached.
    #[doc(hidden)]
    #[track_caller]
    pub fn found(checker: &'static str, says: String) -> Self {
        super::reached::record();
        Self { checker, says }
    }

    /// Appends a clause to the description.
    #[doc(hidden)]
    pub fn with_context(self, context: impl fmt::Display) -> Self {
        Self { says: format!("{}; {context}", self.says), ..self }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.checker, self.says)
    }
}

impl std::error::Error for Violation {}
