//! Sealed sessions in the simulated cluster: one member seals a session into a token; others open
//! it, change it and seal it again, while keys rotate. Now and then a client's sessions are
//! revoked. Invariants: valid sessions are never refused by a member that can reach a leader; a
//! member that has refused a revoked token never opens it again; and after a linearizable read, no
//! member opens a token that was revoked before.

use super::clients::NodeClient;
use super::configurations;
use super::findings::{any_broken, broken, happened};
use super::machine::Register;
use super::member::Member;
use super::trace::leader;
use holm::Node;
use holm::session::{Opener, SessionError, SessionOptions, Sessions};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

const VALID_ACCEPTED: &str = "sessions are kept";
const MONOTONIC: &str = "revocation is monotonic";
const REVOKED_REFUSED: &str = "what was revoked opens nowhere";

/// How many revoked tokens of each client are tried repeatedly.
const REVOKED_MAX: usize = 3;

/// The tokens of a client.
#[derive(Default)]
struct ClientTokens {
    /// How often it has begun with a new identity.
    generation: u64,
    session: Option<Session>,
    revoked: Vec<RevokedSession>,
}

#[derive(Clone)]
struct Session {
    token: String,
    value: u64,
}

struct RevokedSession {
    session: Session,
    /// Whether the revocation was answered.
    confirmed: bool,
    /// The members that have refused it, with their incarnations.
    refused: BTreeSet<(u64, u64)>,
}

std::thread_local! {
    static JARS: RefCell<BTreeMap<u64, ClientTokens>> = RefCell::default();
}

/// Keys rotate within a run, and sessions don't expire.
fn options() -> SessionOptions {
    let hour = Duration::from_secs(3_600);
    SessionOptions {
        life: hour,
        rotation: Duration::from_secs(2),
        grace: hour * 2,
        ..SessionOptions::new("visit")
    }
}

impl NodeClient {
    /// Presents its session at a member, which changes it, or begins one.
    pub(super) async fn browse(&self, at: u64) {
        let op = self.begin("browse", 0, 0, at);
        let mut jar = JARS.with_borrow_mut(|jars| jars.remove(&self.id()).unwrap_or_default());
        if let Some(here) = self.here(at).await {
            here.retry_revoked(&mut jar.revoked).await;
            jar.session = here.change(&self.subject(&jar), jar.session.take()).await;
        }
        self.end(op, jar.session.as_ref().map_or(0, |session| session.value));
        JARS.with_borrow_mut(|jars| jars.insert(self.id(), jar));
    }

    /// Revokes its sessions, if it has one.
    pub(super) async fn log_out(&self, at: u64) {
        let mut jar = JARS.with_borrow_mut(|jars| jars.remove(&self.id()).unwrap_or_default());
        if let (Some(node), Some(session)) = (self.member(at).running(), jar.session.take()) {
            let op = self.begin("log-out", 0, session.value, at);
            let result = node.revoke_sessions(&self.subject(&jar)).await;
            let revoked = result.is_ok();
            if let Err(error) = result {
                self.check_session_error(at, &error);
                // The revocation may still take effect, and include tokens that are sealed from now
                // on.
                jar.generation += 1;
            }
            let refused = BTreeSet::new();
            jar.revoked.push(RevokedSession { session, confirmed: revoked, refused });
            let excess = jar.revoked.len().saturating_sub(REVOKED_MAX);
            jar.revoked.drain(..excess);
            self.end(op, u64::from(revoked));
            if revoked {
                happened("sessions revoked");
                let other = self.pick_another().await;
                for at in [at, other] {
                    if let Some(here) = self.here(at).await {
                        here.retry_revoked(&mut jar.revoked).await;
                    }
                }
            }
        }
        JARS.with_borrow_mut(|jars| jars.insert(self.id(), jar));
    }

    /// Rotates the keys.
    pub(super) async fn rotate(&self, at: u64) {
        let Some(node) = self.member(at).running() else { return };
        let op = self.begin("rotate-keys", 0, 0, at);
        match node.session_keys().rotate().await {
            Ok(key) => {
                happened("session keys rotated");
                self.end(op, key.into());
            }
            Err(error) => self.check_session_error(at, &error),
        }
    }

    fn subject(&self, jar: &ClientTokens) -> Vec<u8> {
        format!("client {} as {}", self.id(), jar.generation).into_bytes()
    }

    fn check_session_error(&self, member: u64, error: &SessionError) {
        match error {
            SessionError::Node(error) => self.check_error(member, error),
            other => broken("expected errors", format!("a session request failed with {other}")),
        }
    }

    /// Access to sessions at a member, if it runs and has a key.
    async fn here(&self, at: u64) -> Option<MemberSessions<'_>> {
        let member = self.member(at);
        let node = member.running()?;
        match node.sessions(options()).await {
            Ok(sessions) => Some(MemberSessions { member, node, sessions }),
            Err(error) => {
                self.check_session_error(at, &error);
                None
            }
        }
    }
}

/// Sessions at one process of a member.
struct MemberSessions<'a> {
    member: &'a Member,
    node: Node<Register>,
    sessions: Sessions<Register>,
}

/// The result of presenting a token.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presented {
    Opens(u64),
    Refused,
    /// Refused because no leader answered, or because the member has stopped.
    Unclear,
}

impl MemberSessions<'_> {
    /// Opens a session and seals it with another value, or begins one.
    async fn change(&self, subject: &[u8], session: Option<Session>) -> Option<Session> {
        let Some(session) = session else {
            // After this read, earlier revocations are known here.
            let read = self.node.read(|_| ()).await;
            return if read.is_ok() { self.seal(subject, 1) } else { None };
        };
        match self.present(&session.token, Ask::IfUnknown).await {
            Presented::Opens(value) if value == session.value => {
                happened("sessions opened");
                self.seal(subject, value + 1).or(Some(session))
            }
            Presented::Unclear => Some(session),
            Presented::Opens(other) => {
                let says = format!("a session has {other} instead of {}", session.value);
                broken(VALID_ACCEPTED, says);
                None
            }
            Presented::Refused => {
                let says = format!("member {} refuses a valid session", self.member.node);
                broken(VALID_ACCEPTED, says);
                None
            }
        }
    }

    fn seal(&self, subject: &[u8], value: u64) -> Option<Session> {
        let token = self.sessions.sealer().seal_for(subject, &value).ok()?;
        happened("sessions sealed");
        Some(Session { token, value })
    }

    async fn present(&self, token: &str, ask: Ask) -> Presented {
        let opener: Opener<Register> = self.sessions.opener();
        let begun = Instant::now();
        let opened = match ask {
            Ask::IfUnknown => opener.open::<u64>(token).await,
            Ask::Always => opener.open_linearizable::<u64>(token).await,
        };
        match opened {
            Ok(opened) => Presented::Opens(opened.state),
            // A member that gets no answer from a leader waits this long before it refuses.
            Err(_) if begun.elapsed() >= self.member.patience() => Presented::Unclear,
            Err(_) if !self.member.is_running(&self.node) => Presented::Unclear,
            Err(_) => Presented::Refused,
        }
    }

    /// Presents revoked tokens again.
    async fn retry_revoked(&self, revoked: &mut [RevokedSession]) {
        let opener = self.sessions.opener();
        let me = (self.member.node, self.node.status().borrow().incarnation.0);
        for RevokedSession { session, confirmed, refused } in revoked {
            let here = opener.open_here::<u64>(&session.token).is_ok();
            let asked = self.present(&session.token, Ask::IfUnknown).await;
            let opens = here || matches!(asked, Presented::Opens(_));
            if opens && refused.contains(&me) {
                broken(MONOTONIC, format!("member {} opens a token that it has refused", me.0));
            }
            // Before it refuses, the member has caught up with a leader.
            if asked == Presented::Refused {
                happened("revoked sessions refused");
                refused.insert(me);
            }
            let asked = self.present(&session.token, Ask::Always).await;
            if *confirmed && matches!(asked, Presented::Opens(_)) {
                broken(REVOKED_REFUSED, format!("member {} opens a revoked token", me.0));
            }
            if any_broken() {
                return;
            }
        }
    }
}

/// Whether a leader is asked before a token is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ask {
    IfUnknown,
    Always,
}

/// Checks, after all faults, that every member opens a token with a new key, and each client's
/// current token.
pub(super) async fn conclude(members: &[Member]) {
    let jars = JARS.take();
    if jars.is_empty() {
        return;
    }
    let newest = configurations::newest();
    let belong: Vec<&Member> =
        members.iter().filter(|member| newest.member(member.node).is_some()).collect();
    let leads = leader();
    let Some(first) = belong.iter().find(|member| Some(member.node) == leads) else { return };
    let Some(node) = first.running() else { return };
    let (Ok(sessions), Ok(_)) =
        (node.sessions(options()).await, node.session_keys().rotate().await)
    else {
        return;
    };
    let Ok(token) = sessions.sealer().seal(&0_u64) else { return };
    let session = jars.into_values().filter_map(|jar| jar.session);
    let tokens: Vec<(String, u64)> =
        [(token, 0)].into_iter().chain(session.map(|it| (it.token, it.value))).collect();
    for member in belong {
        let Some(node) = member.running() else { continue };
        let Ok(sessions) = node.sessions(options()).await else { continue };
        let here = MemberSessions { member, node, sessions };
        for (token, value) in &tokens {
            match here.present(token, Ask::IfUnknown).await {
                Presented::Opens(held) if held == *value => happened("sessions opened at the end"),
                Presented::Unclear => {}
                _ => {
                    let says = format!("member {} refuses a valid session at the end", member.node);
                    broken(VALID_ACCEPTED, says);
                }
            }
        }
    }
}
