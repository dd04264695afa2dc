//! [`KnownSeeds`]: the seeds that have caught each mutation before.
//!
//! A search for a rare mutation takes hundreds of seeds. A known seed is tried before the
//! others, so an outdated one only costs time.

use holm_sim_core::cli::parse_seed;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

/// A seed for each mutation, by its name in lower case.
#[derive(Default)]
pub(in crate::cli) struct KnownSeeds(BTreeMap<String, u64>);

impl KnownSeeds {
    /// Reads a file with lines `MUTATION SEED`, in which `#` begins a comment.
    pub(in crate::cli) fn read(path: &Path) -> Result<Self, String> {
        let name = path.display();
        let text = holm_text::read(path).map_err(|error| format!("{name}: {error}"))?;

        let mut seeds = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines()) {
            let problem = |what| format!("{name}, line {number}: {what}");
            let content = line.split('#').next().unwrap_or_default();
            match content.split_whitespace().collect::<Vec<_>>()[..] {
                [] => {}
                [mutation, seed] => {
                    seeds.insert(mutation.to_lowercase(), parse_seed(seed).map_err(problem)?);
                }
                _ => return Err(problem("write a mutation and a seed".to_owned())),
            }
        }
        Ok(Self(seeds))
    }

    pub(super) fn get(&self, mutation: &str) -> Option<u64> {
        self.0.get(&mutation.to_lowercase()).copied()
    }
}

/// Returns `known`, and then the other `seeds`.
pub(super) fn search_order(seeds: Range<u64>, known: Option<u64>) -> impl Iterator<Item = u64> {
    known.into_iter().chain(seeds.filter(move |seed| Some(*seed) != known))
}
