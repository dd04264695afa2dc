//! `holm rendezvous where`: prints the member that owns a key by rendezvous hashing, the fallback
//! members, and the member that holds a claim (an exclusive lease) on the key.

use super::locks::read::{decode, read_claims};
use super::{ClientArgs, Consistency, Failure, Output, print_output};
use crate::client::{ClientRequest, percent_encode};
use clap::Subcommand;
use serde::{Deserialize, Serialize};

pub(super) const EXAMPLES: &str = "\
Examples:
  holm rendezvous where host-1
  holm rendezvous where approval/7f3a --island north -o json";

#[derive(Subcommand)]
pub(super) enum RendezvousAction {
    /// Print the member that owns a key
    Where {
        /// Key to locate
        key: String,
        /// Prefer members on this island
        #[arg(long, value_name = "NAME")]
        island: Option<String>,
        #[command(flatten)]
        consistency: Consistency,
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
}

/// The response to `GET /v1/rendezvous/{key}`.
#[derive(Deserialize, Serialize)]
struct KeyLocation {
    key: String,
    owner: Option<u64>,
    order: Vec<u64>,
    configuration: u64,
    holder: Option<ClaimHolder>,
}

#[derive(Deserialize, Serialize)]
struct ClaimHolder {
    member: u64,
    token: u64,
}

/// Runs `holm rendezvous where`.
pub(super) async fn run(
    client_args: &ClientArgs,
    action: &RendezvousAction,
) -> Result<(), Failure> {
    let RendezvousAction::Where { key, island, consistency, output } = action;
    let island =
        island.as_ref().map_or(String::new(), |name| format!("?island={}", percent_encode(name)));
    let request = ClientRequest::get(format!("/v1/rendezvous/{}{island}", percent_encode(key)));

    let location: KeyLocation = decode(read_claims(client_args, &request, *consistency).await?)?;
    print_output(*output, &location, || format_table(&location))
}

/// Formats the owner, the fallback members and the claim holder as three lines.
fn format_table(location: &KeyLocation) -> String {
    let Some(owner) = location.owner else {
        return "no owner: the contacted member has no committed configuration\n".into();
    };

    let next: Vec<String> = location.order.iter().skip(1).map(u64::to_string).collect();
    let next = if next.is_empty() { "none".to_owned() } else { next.join(", ") };
    let holder = location.holder.as_ref().map_or("by no member".to_owned(), |holder| {
        format!("by member {} (token {})", holder.member, holder.token)
    });

    let config_index = location.configuration;
    format!(
        "owner  member {owner} (configuration {config_index})\nnext   {next}\nheld   {holder}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_owner_fallbacks_and_holder() {
        let mut location = KeyLocation {
            key: "k".into(),
            owner: Some(3),
            order: vec![3, 1, 2],
            configuration: 7,
            holder: Some(ClaimHolder { member: 1, token: 40 }),
        };
        let expected = "owner  member 3 (configuration 7)\nnext   1, 2\n\
                        held   by member 1 (token 40)\n";
        assert_eq!(format_table(&location), expected);
        (location.order, location.holder) = (vec![3], None);
        let single_member = "owner  member 3 (configuration 7)\nnext   none\nheld   by no member\n";
        assert_eq!(format_table(&location), single_member);
        location.owner = None;
        assert!(format_table(&location).starts_with("no owner"));
    }
}
