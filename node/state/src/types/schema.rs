//! [`Schema`], the layout of a type in postcard, with the names of its fields and variants. It has
//! no names of types, so renaming or moving one changes nothing.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A graph, because types may be recursive. The first node is the root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Schema(pub(super) Vec<Node>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) kind: Kind,
    pub(super) parts: Vec<Part>,
}

/// A field, a variant, or the element of a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    /// The name and its aliases. An element has none.
    pub(super) names: Vec<String>,
    pub(super) node: usize,
}

/// What postcard encodes in its own way. The variants are stored by their position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    /// The tracer could not get here. This matches everything.
    Unseen,
    Bool,
    U8,
    I8,
    /// From 16 bits on, integers are encoded alike, and one that does not fit is refused.
    Unsigned,
    Signed,
    F32,
    F64,
    Text,
    Option,
    List,
    Map,
    /// A struct, a tuple, or the contents of a variant.
    Fields,
    Enum,
}

impl Kind {
    pub(super) const fn describe(self) -> &'static str {
        match self {
            Self::Unseen => "unknown",
            Self::Bool => "a `bool`",
            Self::U8 => "a `u8`",
            Self::I8 => "an `i8`",
            Self::Unsigned => "an unsigned integer of 16 bits or more",
            Self::Signed => "a signed integer of 16 bits or more",
            Self::F32 => "an `f32`",
            Self::F64 => "an `f64`",
            Self::Text => "a string",
            Self::Option => "an `Option`",
            Self::List => "a list",
            Self::Map => "a map",
            Self::Fields => "a struct or a tuple",
            Self::Enum => "an enum",
        }
    }
}

impl Part {
    /// Returns the part's name, or else its `position`.
    pub(super) fn label(&self, position: usize) -> String {
        self.names.first().cloned().unwrap_or_else(|| position.to_string())
    }
}

impl Schema {
    /// Whether a decoded schema has a root, and every node that its parts name.
    pub(super) fn is_valid(&self) -> bool {
        let mut parts = self.0.iter().flat_map(|node| &node.parts);
        !self.0.is_empty() && parts.all(|part| part.node < self.0.len())
    }

    /// Returns the parts of a node without the fields that take no bytes, such as one whose `Since`
    /// is not reached.
    pub(super) fn parts(&self, node: usize) -> Vec<&Part> {
        let is_unit = |node: &Node| node.kind == Kind::Fields && node.parts.is_empty();
        let Node { kind, parts } = &self.0[node];
        parts.iter().filter(|part| *kind != Kind::Fields || !is_unit(&self.0[part.node])).collect()
    }

    /// Returns a path from `root` to each part that the tracer has not seen.
    pub(super) fn gaps(&self, root: &str) -> Vec<String> {
        let mut gaps = Vec::new();
        let mut visited = BTreeSet::new();
        let mut pending = vec![(0, root.to_owned())];

        while let Some((node, path)) = pending.pop() {
            if self.0[node].kind == Kind::Unseen {
                gaps.push(path);
            } else if visited.insert(node) {
                let parts = self.0[node].parts.iter().enumerate().rev();
                pending.extend(parts.map(|(at, it)| (it.node, format!("{path}.{}", it.label(at)))));
            }
        }
        gaps
    }
}
