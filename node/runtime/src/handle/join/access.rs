//! Fetches the access rules of the HTTP API for a member that has just joined.

use super::{JoinError, JoinTicket, load_or_create_identity, pause_before_retry, send_request};
use crate::config::Config;
use crate::config::access::ReportedRules;
use crate::config::environment::Environment;
use crate::config::time::deadline_after;
use crate::messages::join_protocol::{
    JoinRequest, JoinResponse, OTHER_VERSION, ResponseKey, consumer_id, decode, encode,
};
use crate::storage::links::non_member_identity;
use holm_raft_core::Backoff;
use holm_transport::KeyPair;
use std::time::Duration;

/// Requests the cluster's access rules, after a data member's [`join`](super::join) with the same
/// arguments. Dropping the future has no effect on the cluster.
///
/// Returns `None` if the rules are unknown, for example because a member serves no HTTP API.
/// The witness can forge that result, so it never means that the cluster is open.
///
/// # Errors
/// As for `join`.
pub async fn fetch_access_rules(
    // A shared reference would keep the future from being `Send`.
    config: &mut Config,
    env: &Environment,
    ticket: &JoinTicket,
    addresses: &[String],
    timeout: Duration,
) -> Result<Option<ReportedRules>, JoinError> {
    let env = &env.with_proxy_of(config);

    let member_id = load_or_create_identity(config, env)?;
    let consumer = consumer_id(member_id, config.security.key_pair().map(KeyPair::public));
    let request = encode(&JoinRequest::AccessRules {
        ticket: ticket.ticket.encrypt(&rules_context(consumer)),
        nonce: [env.entropy.draw(), env.entropy.draw()],
    });
    let key = ResponseKey::new(&ticket.ticket.name().0, consumer, &request);

    let addresses = with_other_members(addresses, config);
    let deadline = deadline_after(timeout);
    let mut last_error = "no address was given".to_owned();
    let mut is_unknown = false;
    let mut backoff = Backoff::NEW;
    for round in 0..usize::MAX {
        let mut unknown_responses = 0;
        for address in &addresses {
            let caller = non_member_identity(config, env, member_id);
            let result = send_request(env, address, caller, &request, round, deadline).await;
            match result.map(|reply| Outcome::decode(&reply.answer, &key)) {
                Ok(Outcome::Rules(rules)) => return Ok(Some(rules)),
                Ok(Outcome::Refused(why)) => return Err(JoinError::Refused { why }),
                Ok(Outcome::Unknown) => unknown_responses += 1,
                Ok(Outcome::Later(why)) => last_error = why,
                Err(error) => last_error = error.to_string(),
            }
        }

        // Any member that has not responded may know the rules, and gets the whole timeout.
        is_unknown |= unknown_responses > 0;
        if is_unknown && unknown_responses == addresses.len() {
            return Ok(None);
        }
        if !pause_before_retry(&mut backoff, deadline).await {
            break;
        }
    }

    if is_unknown {
        return Ok(None);
    }
    Err(JoinError::Unanswered { waited: timeout, why: last_error })
}

/// Returns the context for which the ticket in a request for the rules is encrypted.
pub(super) fn rules_context(consumer: [u8; 32]) -> Vec<u8> {
    encode(&("access rules", consumer))
}

/// Appends the addresses of the other members that this one may dial. They may know the rules if
/// the members at the `given` addresses don't.
fn with_other_members(given: &[String], config: &Config) -> Vec<String> {
    let mut addresses = given.to_vec();
    for member in &config.topology.members {
        if let Some(address) = &member.address
            && member.id != config.node
            && config.topology.may_dial(config.node, member.id)
            && !addresses.contains(address)
        {
            addresses.push(address.clone());
        }
    }
    addresses
}

/// The meaning of one member's response.
enum Outcome {
    Rules(ReportedRules),
    Unknown,
    Refused(String),
    Later(String),
}

impl Outcome {
    fn decode(bytes: &[u8], key: &ResponseKey) -> Self {
        let invalid = || Self::Later("the response is invalid".into());
        let Some(response) = decode(bytes) else { return invalid() };

        match response {
            JoinResponse::AccessRules(encrypted) => {
                let Some(plaintext) = key.decrypt(&encrypted) else { return invalid() };
                match decode::<Option<ReportedRules>>(&plaintext) {
                    Some(Some(report)) => Self::Rules(report),
                    Some(None) => Self::Unknown,
                    None => invalid(),
                }
            }
            JoinResponse::Refused(why) if why == OTHER_VERSION => Self::Unknown,
            JoinResponse::Refused(why) => Self::Refused(why),
            JoinResponse::Later(why) => Self::Later(why),
            _ => invalid(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::access::{AccessRules, SharedAccessRules};
    use crate::handle::join::{RETRY_PAUSE, TicketKind, join};
    use crate::testing::{Cluster, Medium, TIMEOUT, wait_for_links};
    use holm_store::store::Store;

    #[tokio::test(start_paused = true)]
    async fn only_admitted_member_gets_the_rules_through_any_member() {
        let cluster = Cluster::<Store>::on(Medium::Files, 3).with_witness(3);
        let mut cluster = cluster.started().await;
        let rules = SharedAccessRules::default();
        rules.update(|rules| rules.client_cas = [vec![7]].into());
        cluster[2].handle.system.set_access_rules(rules.clone());

        let ticket = cluster[1].invite(Some(4), TIMEOUT).await.unwrap();
        cluster.add_machine(4, Medium::Files);
        let env = cluster.env(4);
        let fetch = async |ticket: &JoinTicket, contact: u64| {
            // The new member can dial only its contact.
            let mut config = cluster.config(4);
            config.topology.members.retain(|member| member.id == 4);
            fetch_access_rules(&mut config, &env, ticket, &[cluster.address(contact)], TIMEOUT)
                .await
        };
        assert!(matches!(fetch(&ticket, 2).await, Err(JoinError::Refused { .. })));

        join(&mut cluster.config(4), &env, &ticket, &[cluster.address(1)], TIMEOUT).await.unwrap();
        for contact in 1..=3 {
            let report = fetch(&ticket, contact).await.unwrap().unwrap();
            assert_eq!(report.rules, rules.get(), "{contact}");
        }

        let witness_ticket =
            cluster[1].invite_as(TicketKind::Witness, Some(4), TIMEOUT).await.unwrap();
        assert!(matches!(fetch(&witness_ticket, 3).await, Err(JoinError::Refused { .. })));
    }

    #[tokio::test(start_paused = true)]
    async fn cluster_is_open_only_if_all_connected_members_confirm_it() {
        let mut cluster = Cluster::<Store>::on(Medium::Files, 3).started().await;
        wait_for_links(&cluster[1]).await;
        let ticket = cluster[1].invite(Some(4), TIMEOUT).await.unwrap();
        cluster.add_machine(4, Medium::Files);
        let env = cluster.env(4);
        let mut config = cluster.config(4);
        let contacts = [cluster.address(1)];
        join(&mut config, &env, &ticket, &contacts, TIMEOUT).await.unwrap();
        config.topology.members.retain(|member| member.id == 4);
        let fetch = async |addresses: &[String]| {
            fetch_access_rules(&mut config.clone(), &env, &ticket, addresses, TIMEOUT)
                .await
                .unwrap()
        };

        // A member without an HTTP API has no rules in its status.
        for id in 1..=2 {
            cluster[id].handle.system.set_access_rules(SharedAccessRules::default());
            assert_eq!(fetch(&contacts).await, None);
        }

        // Nothing listens at the second address, so the requests continue until the rules exist.
        let with_silent = [cluster.address(1), cluster.address(4)];
        let mut pending = Box::pin(fetch(&with_silent));
        assert!(tokio::time::timeout(RETRY_PAUSE * 2, &mut pending).await.is_err());
        cluster[3].handle.system.set_access_rules(SharedAccessRules::default());
        assert_eq!(pending.await.unwrap().rules, AccessRules::default());

        cluster.stop([3]).await;
        assert_eq!(fetch(&contacts).await.unwrap().unchecked, [3]);
    }

    #[test]
    fn rules_under_another_key_are_rejected() {
        let key = |secret| ResponseKey::new(&[secret; 32], [0; 32], b"request");
        let report = ReportedRules { rules: AccessRules::default(), unchecked: Vec::new() };
        let encrypted = key(1).encrypt(&encode(&Some(report)), [1, 2]);
        let response = encode(&JoinResponse::AccessRules(encrypted));

        assert!(matches!(Outcome::decode(&response, &key(1)), Outcome::Rules(_)));
        assert!(matches!(Outcome::decode(&response, &key(2)), Outcome::Later(_)));
    }
}
