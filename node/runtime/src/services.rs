//! The methods that a `Node` has only with a particular state machine.

mod store;
