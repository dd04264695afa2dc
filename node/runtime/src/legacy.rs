//! What only data of earlier releases needs.

/// Returns the name of a state machine. An unnamed one with the built-in store's commands gets the
/// store's name: a program that predates `STATE_NAME` may wrap the store, and share a cluster with
/// `holm serve`.
pub(crate) fn state_name<S: holm_state::StateMachine>() -> &'static str {
    use std::any::TypeId;
    let is_store = TypeId::of::<S::Command>() == TypeId::of::<holm_store::store::Command>();
    if is_store && S::STATE_NAME.is_empty() {
        holm_state::machine::STORE_NAME
    } else {
        S::STATE_NAME
    }
}
