//! The session token workload: one member *seals* (encrypts) a session into a token, and other
//! members *open* (decrypt and validate), update and reseal it while the keys rotate. Occasionally
//! a client's sessions are revoked.
//!
//! Invariants:
//! - A member that can reach a leader never rejects a valid session.
//! - Setting up sessions needs no leader, and nor does opening a token from a member's own past.
//! - A member that has rejected a revoked token never opens it again.
//! - After a linearizable read, no member opens a token that was revoked earlier.

use super::clients::{NodeClient, check_error, tolerate};
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::log_time;
use crate::node_sim::context::cluster::leader;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::may_be_corrupt;
use crate::node_sim::context::findings::{
    count_event, ensure, has_violation, report, report_violation,
};
use crate::node_sim::context::{RunState, limits};
use crate::node_sim::schedule::call::Call;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::register::Register;
use crate::node_sim::world::requests::{may_time_out, request};
use holm_runtime::Error;
use holm_runtime::Node;
use holm_runtime::session::{KeyState, Opener, SessionError, SessionOptions, Sessions};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

pub(crate) const VALID_ACCEPTED: &str = "valid sessions are accepted";
pub(crate) const MONOTONIC: &str = "revocation is monotonic";
const REVOKED_REFUSED: &str = "revoked tokens are rejected";

/// The number of revoked tokens per client that are kept and presented again.
const REVOKED_MAX: usize = 3;

/// An arbitrary value, by which a resealed token is recognized.
const RESEALED_VALUE: u64 = 7;

/// A client's current and revoked session tokens.
#[derive(Default)]
struct ClientTokens {
    /// The number of times that the client has switched to a new subject name.
    generation: u64,
    session: Option<Session>,
    revoked: Vec<RevokedSession>,
}

#[derive(Clone)]
struct Session {
    token: String,
    value: u64,
    /// The highest index that the sealing member may have applied.
    sealed_at: u64,
}

struct RevokedSession {
    session: Session,
    /// Whether the revocation was acknowledged.
    is_acknowledged: bool,
    /// The node ids and incarnations of the members that have rejected the token.
    refused: BTreeSet<(u64, u64)>,
}

#[derive(Default)]
struct Tokens(BTreeMap<u64, ClientTokens>);

impl RunState for Tokens {}

/// The first token that was sealed in the run.
#[derive(Default)]
struct FirstToken(Option<String>);

impl RunState for FirstToken {}

pub(super) fn first_token() -> Option<String> {
    FirstToken::with(|FirstToken(token)| token.clone())
}

/// Returns session options under which keys rotate during a run but sessions never expire, and no
/// member is cut off. The scenario `credentials` checks both limits.
pub(crate) fn options() -> SessionOptions {
    // The faults of a run may last for a day, and a clock may be fast.
    const LIFE: Duration = Duration::from_hours(36);

    SessionOptions {
        life: LIFE,
        isolation_limit: Duration::MAX,
        rotation: Duration::from_secs(2),
        grace: LIFE * 2,
        ..SessionOptions::new("visit")
    }
}

impl NodeClient {
    /// Presents the client's revoked tokens at a member, then has the member update the client's
    /// session or start a new one.
    pub(crate) async fn update_session(&self, member_id: u64) {
        let operation = self.trace_request("browse", 0, 0, member_id);
        let mut tokens = self.take_tokens();

        if let Some(member_sessions) = self.sessions_at(member_id).await {
            member_sessions.check_revoked(&mut tokens.revoked).await;
            tokens.session =
                member_sessions.update(&self.subject(&tokens), tokens.session.take()).await;
        }

        self.trace_response(operation, tokens.session.as_ref().map_or(0, |session| session.value));
        Tokens::with(|Tokens(all_tokens)| all_tokens.insert(self.id(), tokens));
    }

    /// Revokes the client's sessions, if it has one, and checks at two members that the revoked
    /// tokens are rejected.
    pub(crate) async fn log_out(&self, member_id: u64) {
        let mut tokens = self.take_tokens();
        let node = self.member(member_id).running();
        let session = tokens.session.take();

        if let Some(node) = node
            && let Some(session) = session
        {
            let operation = self.trace_request("log-out", 0, session.value, member_id);
            let result = request!(once node.revoke_sessions(&self.subject(&tokens))).await;
            let revoked = result.is_ok();
            if let Err(error) = result {
                check_session_error(member_id, &error);
                // The revocation may still take effect and cover tokens that are sealed later, so
                // switch to a new subject.
                tokens.generation += 1;
            }

            let refused = BTreeSet::new();
            tokens.revoked.push(RevokedSession { session, is_acknowledged: revoked, refused });
            // Keep only the newest revoked tokens.
            let excess = tokens.revoked.len().saturating_sub(REVOKED_MAX);
            tokens.revoked.drain(..excess);
            self.trace_response(operation, u64::from(revoked));

            if revoked {
                count_event("sessions revoked");
                let other = self.back_off_and_pick_member().await;
                for member_id in [member_id, other] {
                    if let Some(member_sessions) = self.sessions_at(member_id).await {
                        member_sessions.check_revoked(&mut tokens.revoked).await;
                    }
                }
            }
        }

        Tokens::with(|Tokens(all_tokens)| all_tokens.insert(self.id(), tokens));
    }

    /// Rotates the session keys through a member.
    pub(crate) async fn rotate_keys(&self, member_id: u64) {
        let Some(node) = self.member(member_id).running() else { return };
        let operation = self.trace_request("rotate-keys", 0, 0, member_id);
        let keys = node.session_keys();
        match request!(once node, keys.rotate()).await {
            Ok(key) => {
                count_event("session keys rotated");
                self.trace_response(operation, key.into());
            }
            Err(error) => check_session_error(member_id, &error),
        }
    }

    /// Replaces and revokes the active session key, and checks at the member whose id is
    /// `call.offset` higher that the key's token is rejected.
    pub(crate) async fn revoke_key(&self, call: Call) {
        let Some(member_sessions) = self.sessions_at(call.at).await else { return };
        let operation = self.trace_call(call);
        let result = member_sessions.revoke_active_key().await;
        self.trace_response(operation, u64::from(result.is_ok()));
        let result = result.inspect_err(|error| check_session_error(call.at, error));
        let Ok(Some(token)) = result else { return };
        count_event("session keys revoked");

        let other = self.member_after(call.at, call.offset).node;
        let Some(MemberSessions { node, sessions, .. }) = self.sessions_at(other).await else {
            return;
        };
        let opener = sessions.opener();
        let is_opened =
            request!(idempotent node, opener.open_linearizable::<u64>(&token)).await.is_ok();
        ensure(!is_opened, REVOKED_REFUSED, || {
            format!("member {other} opens a token whose key member {} has revoked", call.at)
        });

        let name = sessions.cookie_name();
        let refused = sessions.refused();
        ensure(name.ends_with("visit") && refused == 1, REVOKED_REFUSED, || {
            format!("member {other} refused one cookie `visit`, but counts {refused} of `{name}`")
        });
    }

    /// Takes the client's tokens out of the context, which can't stay borrowed across `await`.
    fn take_tokens(&self) -> ClientTokens {
        Tokens::with(|Tokens(all_tokens)| all_tokens.remove(&self.id()).unwrap_or_default())
    }

    /// Returns the subject of the client's tokens: the user name by which sessions are revoked.
    fn subject(&self, tokens: &ClientTokens) -> Vec<u8> {
        format!("client {} as {}", self.id(), tokens.generation).into_bytes()
    }

    /// Returns the session API of a member, if the member is running and has a cluster.
    async fn sessions_at(&self, member_id: u64) -> Option<MemberSessions<'_>> {
        let member = self.member(member_id);
        let node = member.running()?;
        let sessions = request!(patient node.sessions(options())).await;
        if let Err(error) = &sessions
            && !matches!(error, SessionError::Node(Error::Stopped { .. }))
        {
            report!(VALID_ACCEPTED, "member {member_id} can't set up sessions: {error}");
        }

        let sessions = tolerate_in_session(member_id, sessions)?;

        // Outside a cluster, each further step would only add a timeout to this one operation.
        let is_formed = node.status().borrow().formed;
        is_formed.then_some(MemberSessions { member, node, sessions })
    }
}

fn check_session_error(member: u64, error: &SessionError) {
    match error {
        SessionError::Node(error) => check_error(0, member, error),
        other => report!("expected errors", "a session request at member {member} failed: {other}"),
    }
}

pub(crate) fn tolerate_in_session<T>(member: u64, result: Result<T, SessionError>) -> Option<T> {
    result.inspect_err(|error| check_session_error(member, error)).ok()
}

/// The session API of one process of a member.
struct MemberSessions<'a> {
    member: &'a Member,
    node: Node<Register>,
    sessions: Sessions<Register>,
}

/// The result of presenting a token.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OpenResult {
    Opened(u64),
    Refused,
    /// The token was rejected, but possibly only because no leader responded or the member stopped.
    Inconclusive,
}

impl MemberSessions<'_> {
    /// Opens the session's token, checks the counter in the token, and seals a new token with the
    /// counter incremented. Starts a new session with the counter 1 if there is none. Returns the
    /// session to use next.
    async fn update(&self, subject: &[u8], session: Option<Session>) -> Option<Session> {
        let node = &self.node;
        let Some(session) = session else {
            // The linearizable read ensures that this member has applied all earlier revocations.
            let read = request!(idempotent node.read(|_| ())).await;
            return tolerate(self.member.node, read).and_then(|()| self.seal(subject, 1));
        };

        let local = request!(idempotent node.read_local(|_| ())).await;
        if local.is_ok_and(|read| read.index.0 >= session.sealed_at) && !may_be_corrupt() {
            let is_opened = self.sessions.opener().open_local::<u64>(&session.token).is_ok();
            ensure(is_opened, VALID_ACCEPTED, || {
                format!("member {} needs a leader for a token from its own past", self.member.node)
            });
        }

        match self.present(&session.token, LeaderCheck::IfUnknown).await {
            OpenResult::Opened(value) if value == session.value => {
                count_event("sessions opened");
                self.seal(subject, value + 1).or(Some(session))
            }
            OpenResult::Inconclusive => Some(session),
            OpenResult::Opened(other) => {
                report!(
                    VALID_ACCEPTED,
                    "member {} opens a session with {other} instead of {}",
                    self.member.node,
                    session.value
                );
                None
            }
            OpenResult::Refused => {
                report!(VALID_ACCEPTED, "member {} refuses a valid session", self.member.node);
                None
            }
        }
    }

    /// Seals a token, rotates the keys, reseals the token, and revokes the first key. Checks that
    /// the resealed token stays valid. Returns the first token, unless the keys rotated on their
    /// own meanwhile or the member could not open a token in time.
    async fn revoke_active_key(&self) -> Result<Option<String>, SessionError> {
        let keys = self.node.session_keys();
        let member = self.member.node;
        let sealer = self.sessions.sealer();
        let opener = self.sessions.opener();
        let active_key = async || {
            let list = request!(idempotent self.node, keys.list()).await?;
            let active = list.iter().rfind(|info| info.state == KeyState::Active);
            Ok::<_, SessionError>(active.map(|info| info.key))
        };

        // If the same key is active before and after the sealing, the token has that key.
        let Some(key) = active_key().await? else { return Ok(None) };
        let Ok(token) = sealer.seal(&RESEALED_VALUE) else { return Ok(None) };
        if active_key().await? != Some(key) {
            return Ok(None);
        }

        request!(once self.node, keys.rotate()).await?;
        let Ok(opened) = request!(idempotent self.node, opener.open::<u64>(&token)).await else {
            return Ok(None);
        };
        ensure(opened.needs_reseal(), VALID_ACCEPTED, || {
            format!("member {member} has replaced key {key}, but does not ask to reseal its token")
        });
        let Ok(resealed) = sealer.reseal(&opened) else { return Ok(None) };
        let Some(newest_key) = active_key().await? else { return Ok(None) };

        request!(once self.node, keys.revoke(key)).await?;
        let list = request!(idempotent self.node, keys.list()).await?;
        let is_listed = list.iter().any(|info| (info.key, info.state) == (key, KeyState::Revoked));
        ensure(is_listed, REVOKED_REFUSED, || {
            format!("member {member} has revoked key {key}, but does not list it as revoked")
        });

        let result = self.present(&resealed, LeaderCheck::IfUnknown).await;
        let mut is_valid =
            matches!(result, OpenResult::Opened(RESEALED_VALUE) | OpenResult::Inconclusive);

        // Another client may have revoked the key of the new token too.
        if result == OpenResult::Refused {
            let list = request!(idempotent self.node, keys.list()).await?;
            let resealing_keys = key + 1..=newest_key;
            let mut candidates = list.iter().filter(|info| resealing_keys.contains(&info.key));
            is_valid = candidates.any(|info| info.state == KeyState::Revoked);
        }
        ensure(is_valid, VALID_ACCEPTED, || {
            format!("member {member} refuses a token that it resealed before revoking key {key}")
        });
        Ok(Some(token))
    }

    /// Encrypts the counter `value` into a session token for the user `subject`.
    fn seal(&self, subject: &[u8], value: u64) -> Option<Session> {
        let token = self.sessions.sealer().seal_for(subject, &value).ok()?;
        count_event("sessions sealed");
        FirstToken::with(|FirstToken(first)| {
            first.get_or_insert_with(|| token.clone());
        });
        Some(Session { token, value, sealed_at: log_time::last_index() })
    }

    /// Tries to open a token, and distinguishes a real rejection from one caused by a timeout,
    /// overload or a stopped node.
    async fn present(&self, token: &str, leader_check: LeaderCheck) -> OpenResult {
        let opener: Opener<Register> = self.sessions.opener();
        let start = Instant::now();
        let overloads = limits::overload_count();
        let opened = match leader_check {
            LeaderCheck::IfUnknown => {
                request!(idempotent self.node, opener.open::<u64>(token)).await
            }
            LeaderCheck::Always => {
                request!(idempotent self.node, opener.open_linearizable::<u64>(token)).await
            }
        };

        match opened {
            Ok(opened) => OpenResult::Opened(opened.state),
            // A member that gets no response from a leader rejects the token after the request
            // timeout.
            Err(_)
                if start.elapsed() >= self.member.request_timeout()
                    && may_time_out(&Disturbances::of_run(), self.member.node, start.elapsed()) =>
            {
                OpenResult::Inconclusive
            }
            Err(_) if Excuse::LimitReached.applies_if(limits::overload_count() > overloads) => {
                OpenResult::Inconclusive
            }
            Err(_) if Excuse::MemberStopped.applies_if(!self.serves_reads().await) => {
                OpenResult::Inconclusive
            }
            Err(_) => OpenResult::Refused,
        }
    }

    /// Returns `false` if the member has stopped, or its applier has failed, which the status
    /// reports only later.
    async fn serves_reads(&self) -> bool {
        let node = &self.node;
        self.member.is_running(node)
            && !matches!(
                request!(patient node.read_local(|_| ())).await,
                Err(Error::Stopped { .. })
            )
    }

    /// Presents revoked session tokens to this member again. Checks that the member accepts no
    /// token that it has rejected before, and that a linearizable open rejects every token whose
    /// revocation was acknowledged.
    async fn check_revoked(&self, revoked: &mut [RevokedSession]) {
        let opener = self.sessions.opener();
        // Rejections are tracked per incarnation, because a member that loses its log starts over.
        let member_id = (self.member.node, self.node.status().borrow().incarnation.0);

        // The newest token comes first, because a stale member would accept that one.
        for RevokedSession { session, is_acknowledged, refused } in revoked.iter_mut().rev() {
            let opens_locally = opener.open_local::<u64>(&session.token).is_ok();
            let result = self.present(&session.token, LeaderCheck::IfUnknown).await;
            let opens = opens_locally || matches!(result, OpenResult::Opened(_));
            if opens && refused.contains(&member_id) {
                report!(MONOTONIC, "member {} opens a token that it has refused", self.member.node);
            }

            // A member catches up with a leader before it rejects a token, so the rejection must be
            // final.
            if result == OpenResult::Refused {
                count_event("revoked sessions refused");
                refused.insert(member_id);
            }

            // Without a leader, each further step would only add a timeout to this one operation.
            if result == OpenResult::Inconclusive {
                return;
            }

            let result = self.present(&session.token, LeaderCheck::Always).await;
            if *is_acknowledged && matches!(result, OpenResult::Opened(_)) {
                report!(REVOKED_REFUSED, "member {} opens a revoked token", self.member.node);
            }
            if result == OpenResult::Inconclusive || has_violation() {
                return;
            }
        }
    }
}

/// Selects when a member contacts the leader before it checks a token.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaderCheck {
    IfUnknown,
    Always,
}

/// Checks at the end of a run that every member accepts a token that is encrypted with a new
/// session key, and each client's current token.
pub(crate) async fn check_at_end(members: &[Member]) {
    let Tokens(all_tokens) = Tokens::take();
    if all_tokens.is_empty() {
        return;
    }

    let current_members: Vec<&Member> = configured(members).collect();
    let leader_member = current_members.iter().find(|member| Some(member.node) == leader());
    let Some(node) = leader_member.and_then(|member| member.running()) else { return };

    // Rotate the session keys at the leader, then seal a token with the arbitrary value 0.
    let sessions = request!(patient node.sessions(options())).await;
    let keys = node.session_keys();
    let rotated = request!(patient node, keys.rotate()).await;
    let Some(sessions) = tolerate_in_session(node.id(), rotated.and(sessions)) else { return };
    let Ok(token) = sessions.sealer().seal(&0_u64) else {
        return report!(VALID_ACCEPTED, "member {} can't seal with its new key", node.id());
    };

    let current_sessions = all_tokens.into_values().filter_map(|tokens| tokens.session);
    let tokens: Vec<(String, u64)> = [(token, 0)]
        .into_iter()
        .chain(current_sessions.map(|session| (session.token, session.value)))
        .collect();

    for member in current_members {
        let Some(node) = member.running() else { continue };
        let sessions =
            tolerate_in_session(member.node, request!(patient node.sessions(options())).await);
        let Some(sessions) = sessions else { continue };
        let member_sessions = MemberSessions { member, node, sessions };

        for (token, value) in &tokens {
            match member_sessions.present(token, LeaderCheck::IfUnknown).await {
                OpenResult::Opened(actual) if actual == *value => {
                    count_event("sessions opened at the end")
                }
                OpenResult::Inconclusive => {}
                _ => {
                    let message =
                        format!("member {} refuses a valid session at the end", member.node);
                    report_violation(VALID_ACCEPTED, message);
                }
            }
        }
    }
}
