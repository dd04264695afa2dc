//! Finds the edits after which the bytes of one [`Schema`] could mean something else in another.
//! Either may have further variants, because postcard refuses an unknown one.

use super::schema::{Kind, Part, Schema};
use std::collections::{BTreeSet, VecDeque};
use xxhash_rust::xxh64::xxh64;

const MOVE_REMEDY: &str = "restore the order, add new variants at the end, and give a renamed \
    field or variant `#[serde(alias = \"OLD_NAME\")]`";
const FIELD_REMEDY: &str = "keep every field, and mark a new one with `Since`";
const KIND_REMEDY: &str = "keep the old type, and add a field or a variant with the new one";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Edit {
    pub(super) text: String,
    pub(super) remedy: &'static str,
    /// Identifies the edit in either direction, wherever the edited type occurs. Applications keep
    /// it in `ACCEPTED_CHANGES`, so it must not change between releases.
    pub(super) id: String,
}

#[derive(Default)]
pub(super) struct Comparison {
    pub(super) edits: Vec<Edit>,
    /// Whether an old enum has more variants than the new one.
    pub(super) lacks_variant: bool,
}

/// Two nodes that describe the same bytes.
struct Pair {
    old: usize,
    new: usize,
    path: String,
}

impl Pair {
    /// Returns the name of the field or variant, which is empty for the root.
    fn name(&self) -> &str {
        self.path.rsplit_once('.').unwrap_or_default().1
    }
}

impl Comparison {
    /// Compares two schemas of the type with the name `root`.
    pub(super) fn add(&mut self, old: &Schema, new: &Schema, root: &str) {
        let mut visited = BTreeSet::new();
        let mut pending = VecDeque::from([Pair { old: 0, new: 0, path: root.to_owned() }]);

        while let Some(pair) = pending.pop_front() {
            // Fields with the same type share a node, but a change of each is an edit of its own.
            if visited.insert((pair.old, pair.new, pair.name().to_owned())) {
                pending.extend(self.compare_nodes(old, new, pair));
            }
        }
    }

    /// Records the edits of one node, and returns the pairs of its parts.
    fn compare_nodes(&mut self, old: &Schema, new: &Schema, pair: Pair) -> Vec<Pair> {
        let (was, is) = (old.0[pair.old].kind, new.0[pair.new].kind);
        let (old_parts, new_parts) = (old.parts(pair.old), new.parts(pair.new));
        if was == Kind::Unseen || is == Kind::Unseen {
            return Vec::new();
        }

        // A wrapper around one value leaves no trace in the encoding.
        match (wrapped(old, pair.old, new, pair.new), wrapped(new, pair.new, old, pair.old)) {
            (Some(old), None) => return vec![Pair { old, ..pair }],
            (None, Some(new)) => return vec![Pair { new, ..pair }],
            _ => {}
        }

        let path = &pair.path;
        if was != is {
            let [had, has] = [(was, &old_parts), (is, &new_parts)].map(|(kind, parts)| {
                if kind == Kind::Fields && parts.is_empty() { "empty" } else { kind.describe() }
            });
            let text = format!("`{path}` was {had} and is now {has}");
            let kinds = [was, is].map(|kind| (kind as u8).to_string());
            self.record(text, KIND_REMEDY, pair.name(), kinds);
            return Vec::new();
        }
        if was != Kind::Enum && old_parts.len() != new_parts.len() {
            let [had, has] = [&old_parts, &new_parts].map(|parts| list_fields(parts));
            let text = format!("`{path}` had {had} and now has {has}");
            self.record(text, FIELD_REMEDY, "fields", [had, has]);
            return Vec::new();
        }
        self.lacks_variant |= old_parts.len() > new_parts.len();

        let noun = if was == Kind::Enum { "variant" } else { "field" };
        let mut pairs = Vec::new();
        for (at, (old, new)) in old_parts.iter().zip(&new_parts).enumerate() {
            let (was, is) = (old.label(at), new.label(at));
            pairs.push(Pair { old: old.node, new: new.node, path: format!("{path}.{is}") });

            if !old.names.is_empty() && !new.names.is_empty() && !share_name(old, new) {
                let text = format!("{noun} {at} of `{path}` was `{was}` and is now `{is}`");
                self.record(text, MOVE_REMEDY, &at.to_string(), [was, is]);
            }
        }
        pairs
    }

    /// Records an edit once. Its `place` and its two `sides` identify it.
    fn record(&mut self, text: String, remedy: &'static str, place: &str, mut sides: [String; 2]) {
        sides.sort();
        let key = format!("{place}\n{}", sides.join("\n"));
        let id = format!("{:08x}", xxh64(key.as_bytes(), 0) >> u32::BITS);
        if !self.edits.iter().any(|edit| edit.id == id) {
            self.edits.push(Edit { text, remedy, id });
        }
    }
}

/// Returns the only field of `node`, if the `other` node corresponds to that and not to `node`.
fn wrapped(schema: &Schema, node: usize, others: &Schema, other: usize) -> Option<usize> {
    let [only] = schema.parts(node)[..] else { return None };
    let is_struct = |schema: &Schema, node: usize| schema.0[node].kind == Kind::Fields;

    let has_same_field = others.parts(other).iter().any(|part| share_name(only, part));
    let fits_better =
        !is_struct(others, other) || (is_struct(schema, only.node) && !has_same_field);
    (is_struct(schema, node) && fits_better).then_some(only.node)
}

/// Ignores case and separators, which serde's `rename_all` changes.
fn share_name(first: &Part, second: &Part) -> bool {
    let letters = |name: &String| name.replace(['_', '-'], "").to_lowercase();
    first.names.iter().any(|name| second.names.iter().any(|other| letters(name) == letters(other)))
}

fn list_fields(parts: &[&Part]) -> String {
    let names: Vec<&str> = parts.iter().filter_map(|part| Some(&**part.names.first()?)).collect();
    match (parts.len(), &names[..]) {
        (1, []) => "1 field".to_owned(),
        (count, []) => format!("{count} fields"),
        _ => format!("`{{ {} }}`", names.join(", ")),
    }
}
