//! Tests of the traits that the Rust API guidelines ask of public types.

use holm::config::{KeyPair, KeyRing, Secret, Security};
use holm::env::Environment;
use holm::join::JoinError;
use holm::rendezvous::Claim;
use holm::session::{Keys, Opener, Sealer, Sessions, Tickets};
use holm::topology::Topology;
use holm::{
    Client, Config, Error, Leadership, Node, NodeBuilder, OpenError, StateMachine, Stop, Watch,
};
use holm_runtime::testing::Counter;
use std::fmt::Debug;

fn assert_handle<T: Clone + Debug + Send + Sync + 'static>() {}
fn assert_movable<T: Debug + Send + 'static>() {}
fn assert_error<T: std::error::Error + Send + Sync + 'static>() {}

/// Compiles only if the traits need no further bounds on the state machine.
fn assert_traits<S: StateMachine>() {
    assert_handle::<Node<S>>();
    assert_handle::<Client<S>>();
    assert_handle::<Leadership<S>>();
    assert_handle::<Claim<S>>();
    assert_handle::<Tickets<S>>();
    assert_handle::<Sessions<S>>();
    assert_handle::<Opener<S>>();
    assert_handle::<Keys<S>>();
    assert_handle::<Sealer>();
    assert_handle::<Environment>();
    #[cfg(feature = "server")]
    {
        assert_handle::<holm::admin::Admin>();
        assert_handle::<holm::rendezvous::http::Points<S>>();
        assert_handle::<holm::session::SessionLayer<S, u8>>();
    }

    assert_movable::<NodeBuilder<S>>();
    assert_movable::<Watch<S, u8>>();
    assert_error::<Error>();
    assert_error::<Stop>();
}

#[test]
fn public_types_have_common_traits() {
    assert_traits::<Counter>();
}

#[test]
fn debug_output_has_no_secrets() {
    let secret = Secret::generate(&mut |bytes| bytes.fill(171));
    let pair = KeyPair::random();
    let secrets =
        [secret.reveal().to_string(), pair.private().reveal().to_string(), "171, 171".into()];

    let security = Security::Sealed { pair, ring: KeyRing::from_secret(secret) };
    let config = Config::new("shop", 1, Topology::default(), security);
    let output = format!("{:?}", Node::<Counter>::builder(config));
    assert!(output.contains("shop"), "{output}");
    assert!(!secrets.iter().any(|secret| output.contains(secret)), "{output}");
}

#[test]
fn error_returned_from_main_shows_its_message() {
    let empty = tempfile::tempdir().unwrap();
    let error = Config::from_dir(empty.path()).unwrap_err();
    assert_eq!(format!("{error:?}"), format!("FileError: {error}"));

    let error = JoinError::Open(OpenError::Storage("full".into()));
    assert_eq!(format!("{error:?}"), format!("Open(Storage: {error})"));
}

#[tokio::test]
async fn cloned_configurations_share_their_listeners() {
    let configs = Config::local_cluster(2).await.unwrap();
    let mut nodes = Vec::new();
    for config in &configs {
        nodes.push(Node::open(config.clone(), Counter::default()).await.unwrap());
    }

    let node = nodes[0].with_request_timeout(std::time::Duration::from_secs(60));
    assert_eq!(node.propose(1).await.unwrap().reply, 1);
}

#[test]
fn root_does_not_shadow_released_names() {
    use holm::courier::*;
    use holm::*;

    assert_movable::<Outcome<u8>>();
    assert_movable::<Consistency>();
}
