//! Two builds of a gateway, whose `Rule` appears in the state, commands, replies, queries, answers
//! and events. The second build has every edit that the upgrade guide allows.

macro_rules! build {
    ($name:ident, $version:literal, $capacity:literal, { $($field:tt)* }, $($variant:ident)?) => {
        pub(crate) mod $name {
            use serde::{Deserialize, Serialize};

            #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
            pub(crate) struct Rule {
                $($field)*
                pub(crate) ports: Vec<u8>,
            }

            #[allow(clippy::needless_update, reason = "the second build has another field")]
            pub(crate) fn rule(ports: &[u8]) -> Rule {
                Rule { ports: ports.to_vec(), ..Rule::default() }
            }

            /// A command and a query.
            #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
            pub(crate) enum Request {
                Put(Rule),
                $($variant,)?
            }

            #[derive(Clone, Serialize, Deserialize)]
            pub(crate) struct Gate {
                pub(crate) audit: holm::Outbox<Rule>,
            }

            impl Default for Gate {
                fn default() -> Self {
                    Self { audit: holm::Outbox::with_capacity($capacity) }
                }
            }

            impl Gate {
                pub(crate) fn rules(&self) -> Vec<Rule> {
                    self.audit.iter().map(|(_, rule)| rule.clone()).collect()
                }
            }

            impl holm::StateMachine for Gate {
                type Command = Request;
                type Reply = Request;
                type Snapshot = Self;
                const STATE_VERSION: u32 = $version;

                fn apply(&mut self, command: Request) -> Request {
                    match &command {
                        Request::Put(rule) => self.audit.push(rule.clone()),
                        $(Request::$variant => 0,)?
                    };
                    command
                }

                fn required_version(command: &Request) -> u32 {
                    if matches!(command, Request::Put(_)) { 0 } else { $version }
                }

                fn on_upgrade(&mut self, version: u32) {
                    if version == 2 {
                        self.audit.set_capacity(self.audit.capacity() + 10);
                    }
                }

                fn snapshot(&self) -> Self {
                    self.clone()
                }

                fn restore(snapshot: Self) -> Self {
                    snapshot
                }
            }

            impl holm::Queryable for Gate {
                type Query = Request;
                type Answer = Request;

                fn query(&self, query: Request) -> Request {
                    query
                }
            }
        }
    };
}

build!(old, 1, 3, {},);
build!(new, 2, 100, { #[serde(default, with = "holm::Since::<2>")] pub(crate) hours: u8, }, Ping);
