//! Members that have moved, that run twice, or that were removed.

use super::*;
use crate::network::connect_to;
use crate::{Accept, Answer, Listener, Network};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;

#[tokio::test]
async fn a_member_that_has_moved_is_found_at_its_other_address_though_another_has_its_old_one() {
    for links in [config, sealed_config] {
        let ((moved, new_at), (other, old_at)) = (port().await, port().await);
        let mut two = End::start(links(member(2), Some(moved), vec![awaited(1)]));
        let _three = End::start(links(member(3), Some(other), vec![awaited(1)]));
        let mut one = End::start(links(member(1), None, vec![dialled(2, &old_at)]));
        one.transport.also_at([(NodeId(2), new_at)].into());
        one.sees_up(two.me).await;
        two.sees_up(one.me).await;
        one.talks_with(&mut two).await;
    }
}

/// A network with one name, which has these addresses.
#[derive(Debug)]
struct Named(Vec<SocketAddr>);

impl Network for Named {
    fn dial(&self, address: &str) -> Answer<'_, Stream> {
        self.dial_again(address, 0)
    }

    fn dial_again(&self, _: &str, failed: u64) -> Answer<'_, Stream> {
        Box::pin(async move {
            let (reader, writer) = tokio::io::split(connect_to(self.0.clone(), failed).await?);
            Ok(Stream { reader: Box::new(reader), writer: Box::new(writer), from: String::new() })
        })
    }

    fn listen(&self, _: &str) -> Answer<'_, Listener> {
        unreachable!("the listeners are bound")
    }
}

#[tokio::test]
async fn a_member_is_found_though_the_first_address_of_its_name_belongs_to_another() {
    let ((listener, _), (other, _)) = (port().await, port().await);
    let named = [&other, &listener].map(|listener| listener.local_addr().expect("bound"));
    let mut two = End::start(config(member(2), Some(listener), vec![awaited(1)]));
    let _three = End::start(config(member(3), Some(other), vec![awaited(1)]));
    let dials = config(member(1), None, vec![dialled(2, "two:7001")]);
    let mut one = End::start(Config { network: Arc::new(Named(named.into())), ..dials });
    one.sees_up(two.me).await;
    two.sees_up(one.me).await;
}

#[tokio::test]
async fn a_member_that_is_forgotten_goes_down_and_up_once_it_is_known_again() {
    let (listener, address) = port().await;
    let mut waits = End::start(config(member(2), Some(listener), vec![awaited(1)]));
    let mut dials = End::start(config(member(1), None, vec![dialled(2, &address)]));
    for _ in 0..3 {
        dials.sees_up(waits.me).await;
        waits.sees_up(dials.me).await;
        dials.transport.know(Vec::new()).expect("a sound list");
        dials.sees_down(waits.me).await;
        waits.sees_down(dials.me).await;
        dials.transport.know(vec![dialled(2, &address)]).expect("a sound list");
    }
}

#[tokio::test]
async fn of_two_processes_that_run_as_one_member_one_is_refused_by_name() {
    let (log, _guard) = Log::begin();
    let (listener, address) = port().await;
    let mut waits = End::start(config(member(2), Some(listener), vec![awaited(1)]));
    let (me, to) = (member(1), waits.me);
    let _first = Raw::greeted(&address, me, 8, to).await;
    waits.sees_up(me).await;
    assert!(waits.transport.twins().is_empty());
    // This looks like a normal restart.
    let _second = Raw::greeted(&address, me, 7, to).await;
    waits.sees_down(me).await;
    waits.sees_up(me).await;
    assert!(waits.transport.twins().is_empty());
    for times in 1..=3 {
        let (mut first, _) = Raw::opened(&address).await;
        first.say(me.node, to.node, FrameKind::Hello, &hello(CLUSTER, me.incarnation, 8)).await;
        assert_eq!(first.next().await, None, "it is not welcomed");
        assert_eq!(waits.transport.twins(), [(me.node, times)].into());
    }
    assert_eq!(log.lines_with("member 1 runs twice"), 2, "at each doubling");
    let error = waits.peer(1).last_error.unwrap_or_default();
    assert!(error.contains("holm members replace 1"), "{error}");
    // Whichever connected first, the same process stays: otherwise both could vote.
    let (listener, address) = port().await;
    let mut other = End::start(config(member(3), Some(listener), vec![awaited(1)]));
    let mut raws = Vec::new();
    for start in [7, 8, 7] {
        raws.push(Raw::greeted(&address, me, start, other.me).await);
        if raws.len() > 1 {
            other.sees_down(me).await;
        }
        other.sees_up(me).await;
    }
    let (mut second, _) = Raw::opened(&address).await;
    second.say(me.node, other.me.node, FrameKind::Hello, &hello(CLUSTER, me.incarnation, 8)).await;
    assert_eq!(second.next().await, None, "it is not welcomed");
}

/// A listener that is out of file descriptors whenever no connection waits.
#[derive(Debug)]
struct Exhausted(Listener);

impl Accept for Exhausted {
    fn accept(&mut self) -> Answer<'_, crate::Stream> {
        Box::pin(async {
            let mut accept = self.0.accept();
            let there = poll_fn(|context| Poll::Ready(accept.as_mut().poll(context))).await;
            match there {
                Poll::Ready(accepted) => accepted,
                Poll::Pending => Err(io::Error::from_raw_os_error(24)),
            }
        })
    }
}

#[tokio::test]
async fn handshakes_go_on_while_no_other_connection_can_be_accepted() {
    let (listener, address) = port().await;
    let listens = sealed_config(member(2), None, vec![awaited(1)]);
    let listener: Listener = Box::new(Exhausted(Box::new(listener)));
    let mut listens = Config { listener: Some(listener), ..listens };
    let moment = Duration::from_millis(200);
    (listens.timing.backoff_max, listens.timing.hello_timeout) = (moment, moment);
    let mut waits = End::start(listens);
    let mut dials = End::start(sealed_config(member(1), None, vec![dialled(2, &address)]));
    dials.sees_up(waits.me).await;
    waits.sees_up(dials.me).await;
    assert_eq!(waits.transport.refused(), [].into());
}
