//! The [`Verdict`] on a history. It passes only if both checkers find every key linearizable, and
//! enough operations were answered.

use crate::checkers::{Finding, Findings, Outcome, first_offender};
use crate::history::Keys;
use holm_sim::checkers::linearizable::{Operation, OperationKind};
use std::collections::BTreeSet;
use std::fmt;

/// A history needs this many answered reads, and as many answered writes. Without answers, every
/// history is linearizable.
const ANSWERS_MIN: usize = 500;
/// The number of failed keys that are described.
const DESCRIBED_KEYS_MAX: usize = 5;

/// The recorded operations, and the findings of both checkers.
pub(crate) struct Verdict {
    pub(crate) keys: Keys,
    pub(crate) holm: Findings,
    pub(crate) porcupine: Findings,
}

impl Verdict {
    /// Fails with the most serious reason against the history.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.holm != self.porcupine {
            return Err("the checkers do not agree".into());
        }
        if count(&self.holm, Outcome::Violated) > 0 {
            return Err("both checkers find that the history is not linearizable".into());
        }
        if count(&self.holm, Outcome::Undecided) > 0 {
            return Err("neither checker can decide some key".into());
        }

        if self.answered_reads().min(self.answered_writes()) < ANSWERS_MIN {
            return Err(format!(
                "a verdict needs {ANSWERS_MIN} answered reads, and as many writes"
            ));
        }
        Ok(())
    }

    /// Returns the keys on which the checkers differ, and then those on which both fail.
    fn failed_keys(&self) -> Vec<&String> {
        let paths: BTreeSet<_> = self.holm.keys().chain(self.porcupine.keys()).collect();
        let (agreed, mut failed): (Vec<_>, Vec<_>) =
            paths.into_iter().partition(|path| self.holm.get(*path) == self.porcupine.get(*path));

        let has_failed = |path: &&String| self.holm[*path].outcome != Outcome::Linearizable;
        failed.extend(agreed.into_iter().filter(has_failed));
        failed
    }

    fn answered(&self) -> impl Iterator<Item = &Operation> {
        self.keys.values().flatten().filter(|operation| operation.ended.is_some())
    }

    fn answered_reads(&self) -> usize {
        self.answered().filter(|operation| operation.what == OperationKind::Read).count()
    }

    fn answered_writes(&self) -> usize {
        self.answered().count() - self.answered_reads()
    }

    fn describe_key(&self, f: &mut fmt::Formatter<'_>, path: &str) -> fmt::Result {
        let holm = self.holm.get(path);
        let porcupine = self.porcupine.get(path);
        writeln!(f, "{path}: Holm's checker: {}; porcupine: {}", name(holm), name(porcupine))?;

        if holm.is_some_and(|finding| finding.outcome == Outcome::Violated)
            && let Some(offender) = first_offender(&self.keys[path])
            && let Operation { what, begun, ended: Some((ended, _)) } = offender
        {
            writeln!(
                f,
                "  first violation: {what:?}, in lines {begun} and {ended} of the history"
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for Verdict {
    /// Writes the totals of the operations and of each checker, and the first keys that failed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operations: usize = self.keys.values().map(Vec::len).sum();
        writeln!(
            f,
            "{operations} operations on {} keys: {} answered reads, {} answered writes, {} with an \
             unknown outcome",
            self.keys.len(),
            self.answered_reads(),
            self.answered_writes(),
            operations - self.answered().count(),
        )?;

        for (checker, findings) in [("Holm's checker", &self.holm), ("porcupine", &self.porcupine)]
        {
            writeln!(
                f,
                "{checker}: {} keys linearizable, {} violated, {} undecided",
                count(findings, Outcome::Linearizable),
                count(findings, Outcome::Violated),
                count(findings, Outcome::Undecided),
            )?;
        }

        for path in self.failed_keys().into_iter().take(DESCRIBED_KEYS_MAX) {
            self.describe_key(f, path)?;
        }
        Ok(())
    }
}

fn count(findings: &Findings, outcome: Outcome) -> usize {
    findings.values().filter(|finding| finding.outcome == outcome).count()
}

fn name(finding: Option<&Finding>) -> String {
    let Some(Finding { outcome, operations }) = finding else { return "missing".into() };
    format!("{outcome:?} ({operations} operations)").to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::{holm, parse_findings};

    /// A history of one counter, in which `rounds` additions are each followed by a read.
    fn history(rounds: u64) -> Keys {
        let mut operations = Vec::new();
        for sum in 1..=rounds {
            for what in [OperationKind::Add(1), OperationKind::Read] {
                let begun = 2 * operations.len() as u64;
                operations.push(Operation { what, begun, ended: Some((begun + 1, sum)) });
            }
        }
        Keys::from([("a".into(), operations)])
    }

    fn verdict(keys: Keys, porcupine_output: &str) -> Verdict {
        Verdict { holm: holm(&keys), porcupine: parse_findings(porcupine_output).unwrap(), keys }
    }

    #[test]
    fn linearizable_history_passes_only_if_porcupine_confirms_all_of_it() {
        assert_eq!(verdict(history(500), "a 1000 linearizable").check(), Ok(()));

        let extra_key = "a 1000 linearizable\nb 1 linearizable";
        for output in ["a 1000 violated", "a 1000 undecided", "a 999 linearizable", "", extra_key] {
            let verdict = verdict(history(500), output);
            assert_eq!(verdict.check().unwrap_err(), "the checkers do not agree", "{output}");
            assert_eq!(verdict.failed_keys().len(), 1, "{output}");
        }
    }

    #[test]
    fn stale_read_fails_whatever_porcupine_finds() {
        let mut keys = history(500);
        keys.get_mut("a").unwrap()[3].ended = Some((7, 1));

        for (output, error) in
            [("a 1000 violated", "not linearizable"), ("a 1000 linearizable", "do not agree")]
        {
            let verdict = verdict(keys.clone(), output);
            assert!(verdict.check().unwrap_err().contains(error), "{verdict}");
            assert!(verdict.to_string().contains("Read, in lines 6 and 7"), "{verdict}");
        }
    }

    #[test]
    fn key_undecided_by_both_checkers_fails() {
        let mut verdict = verdict(history(500), "a 1000 undecided");
        verdict.holm = verdict.porcupine.clone();
        assert_eq!(verdict.check().unwrap_err(), "neither checker can decide some key");
    }

    #[test]
    fn history_with_too_few_answered_reads_or_writes_fails() {
        for unanswered in [998, 999] {
            let mut keys = history(500);
            keys.get_mut("a").unwrap()[unanswered].ended = None;

            let error = verdict(keys, "a 1000 linearizable").check().unwrap_err();
            assert!(error.starts_with("a verdict needs 500"), "{error}");
        }
    }
}
