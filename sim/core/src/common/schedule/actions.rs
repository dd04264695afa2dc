//! Defines a simulator's actions from one list, and describes each [`Kind`] of action to the code
//! that generates, prints and parses all of them alike.

use super::value::{Notation, Unit, Value};
use super::{Class, MEMBER_KEYS};

/// A variant of a simulator's `Action`.
pub struct Kind {
    pub keyword: &'static str,
    pub class: Class,
    pub fields: &'static [Field],
    pub properties: &'static [Property],
}

/// An exception to the way in which actions are treated.
#[derive(PartialEq, Eq)]
pub enum Property {
    /// The random choice among the kinds of a class omits this one, so it changes no seed's plan.
    Scripted,
    /// The fault can't be part of an outage, although it has a duration.
    NeverPersists,
}

impl Kind {
    pub fn has_field(&self, name: &str) -> bool {
        self.fields.iter().any(|field| field.name == name)
    }

    /// Returns whether the action can last until the cluster has made progress.
    pub fn can_persist(&self) -> bool {
        let has_lasting_effect = self.has_field("lasting") || self.class == Class::Link;
        self.class.is_fault()
            && has_lasting_effect
            && !self.properties.contains(&Property::NeverPersists)
    }
}

/// A field of an action.
pub struct Field {
    /// The name in the code and in JSON traces.
    pub name: &'static str,
    /// The notation according to the list of actions.
    pub declared: Notation,
}

impl Field {
    /// Returns the notation. That of the most common fields follows from their names.
    pub fn notation(&self) -> Notation {
        match self.name {
            "lasting" => self.declared.written("for", Unit::Micros),
            "period" => self.declared.written("period", Unit::Micros),
            "millionths" => self.declared.written("rate", Unit::Millionths),
            "permille" => self.declared.written("rate", Unit::Permille),
            "at" => self.declared.written("via", Unit::Plain),
            _ => self.declared,
        }
    }

    pub fn is_member(&self) -> bool {
        MEMBER_KEYS.contains(&self.name)
    }
}

/// The `Action` of any simulator.
pub trait AnyAction: Clone + Ord {
    const KINDS: &[Kind];
    /// The doc comment of each kind, in the same order.
    const DESCRIPTIONS: &[&str];

    fn kind(&self) -> &'static Kind;

    /// Returns the value of the field with this name, if there is one.
    fn get(&self, name: &str) -> Option<Value>;

    /// Builds an action, and calls `value` for its fields in order. Panics for an unknown keyword.
    fn build(keyword: &str, value: impl FnMut(&'static str) -> Value) -> Self;

    fn find_kind(keyword: &str) -> Option<&'static Kind> {
        Self::KINDS.iter().find(|kind| kind.keyword.eq_ignore_ascii_case(keyword))
    }

    /// Returns the kinds among which generators choose at random.
    fn random_kinds() -> impl Iterator<Item = &'static Kind> {
        Self::KINDS.iter().filter(|kind| !kind.properties.contains(&Property::Scripted))
    }

    /// Returns the keywords of the [`random_kinds`](Self::random_kinds) of a class.
    fn random_keywords(class: Class) -> impl Iterator<Item = &'static str> {
        Self::random_kinds().filter(move |kind| kind.class == class).map(|kind| kind.keyword)
    }

    fn values(&self) -> impl Iterator<Item = (&'static Field, Value)> {
        self.kind().fields.iter().filter_map(|field| Some((field, self.get(field.name)?)))
    }

    /// Returns the fields that name members, with their numbers.
    fn members(&self) -> impl Iterator<Item = (&'static Field, u64)> {
        let members = self.values().filter(|(field, _)| field.is_member());
        members.flat_map(|(field, value)| value.numbers().map(move |member| (field, member)))
    }

    /// Sets the field with this name, if there is one.
    fn set(&mut self, name: &str, value: Value);

    /// Replaces the number of each member that the action names.
    fn renumber(&mut self, new_number: impl Fn(u64) -> u64) {
        for (field, value) in self.clone().values().filter(|(field, _)| field.is_member()) {
            let members: Vec<u64> = value.numbers().map(&new_number).collect();
            if !members.is_empty() {
                self.set(field.name, Value::set_of(&members).expect("the members exist"));
            }
        }
    }
}

/// Expands to the given type, or else to `u64`.
#[doc(hidden)]
#[macro_export]
macro_rules! schedule_field_type {
    () => {
        u64
    };
    ($type:ty) => {
        $type
    };
}
pub use schedule_field_type as field_type;

/// Defines `Action` from lines of the form `Class "keyword" Variant { FIELDS } [PROPERTIES]`. A
/// field is a name, optionally with `: Type` and with its notation, `as "key" in Unit`. The order
/// of the lines is that of simultaneous actions in a generated plan. `holm-sim actions` prints the
/// doc comments, so write them for the author of a schedule.
#[doc(hidden)]
#[macro_export]
macro_rules! schedule_actions {
    ($(
        $(#[doc = $doc:literal])* $class:ident $keyword:literal $name:ident {
            $($field:ident $(: $type:ty)? $(as $key:literal in $unit:ident)?),*
        } $([$($property:ident),*])?
    )*) => {
        /// A fault, an operator's action or a client's request. Members are numbered from 1.
        /// `lasting` and `period` are in microseconds.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Action {
            $($(#[doc = $doc])* $name {
                $($field: $crate::common::schedule::actions::field_type!($($type)?)),*
            },)*
        }

        const _: () = {
            use $crate::common::schedule::actions::{AnyAction, Field, Kind, field_type};
            use $crate::common::schedule::value::{FieldType, Notation, Unit, Value};

            impl AnyAction for Action {
                const KINDS: &[Kind] = &[$(Kind {
                    keyword: $keyword,
                    class: $crate::Class::$class,
                    fields: &[$(Field {
                        name: stringify!($field),
                        declared: Notation::of::<field_type!($($type)?)>(stringify!($field))
                            $(.written($key, Unit::$unit))?,
                    }),*],
                    properties: &[
                        $($($crate::common::schedule::actions::Property::$property),*)?
                    ],
                }),*];
                const DESCRIPTIONS: &[&str] = &[$(concat!($($doc, "\n"),*)),*];

                fn kind(&self) -> &'static Kind {
                    enum Position { $($name),* }
                    match self { $(Self::$name { .. } => &Self::KINDS[Position::$name as usize],)* }
                }

                fn get(&self, name: &str) -> Option<Value> {
                    match (self, name) {
                        $($((Self::$name { $field, .. }, stringify!($field)) => {
                            Some($field.value())
                        })*)*
                        _ => None,
                    }
                }

                fn set(&mut self, name: &str, value: Value) {
                    match (self, name) {
                        $($((Self::$name { $field, .. }, stringify!($field)) => {
                            *$field = FieldType::from_value(value);
                        })*)*
                        _ => {}
                    }
                }

                fn build(keyword: &str, mut value: impl FnMut(&'static str) -> Value) -> Self {
                    match keyword {
                        $($keyword => Self::$name {
                            $($field: FieldType::from_value(value(stringify!($field)))),*
                        },)*
                        _ => unreachable!("`{keyword}` is not an action"),
                    }
                }
            }

            #[allow(dead_code, reason = "not every simulator needs every method")]
            impl Action {
                pub fn keyword(&self) -> &'static str {
                    self.kind().keyword
                }

                pub fn class(&self) -> $crate::Class {
                    self.kind().class
                }

                pub fn is_fault(&self) -> bool {
                    self.class().is_fault()
                }

                /// Returns the number in the field with this name, if there is one.
                pub fn field(&self, name: &str) -> Option<u64> {
                    self.get(name)?.number()
                }

                /// Returns the duration in microseconds, or `None` for an instantaneous action.
                pub fn duration(&self) -> Option<u64> {
                    self.field("lasting")
                }

                /// Returns a copy in which the field with this name, if any, has another value.
                pub fn with(&self, name: &str, value: impl FieldType) -> Self {
                    let mut copy = self.clone();
                    copy.set(name, value.value());
                    copy
                }

                pub fn involves_member_above(&self, highest: u64) -> bool {
                    self.members().any(|(_, member)| member > highest)
                }
            }
        };
    };
}
pub use schedule_actions as actions;
