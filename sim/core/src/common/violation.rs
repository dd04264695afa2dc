//! [`Violation`], the report of a checker.

use super::schedule::expectation;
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
    /// Returns the word that introduces a failure of this checker in all output. A schedule whose
    /// expectation fails has missed its situation, but nothing is broken.
    #[doc(hidden)]
    pub fn label(checker: &str) -> &'static str {
        if checker == expectation::CHECKER { "UNEXPECTED" } else { "BROKEN" }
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
