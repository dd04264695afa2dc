//! `holm members` and `holm transfer`: list and change the membership, and transfer leadership.

use super::client::fetch_json;
use super::status::describe_witness;
use super::{ClientArgs, Failure, Output, parse_member_address, print_output};
use crate::client::ClientRequest;
use axum::http::Method;
use clap::{Args, Subcommand};
use holm_runtime::cluster::members::{IncarnationNumber, Member, MemberRole, Members};
use holm_runtime::cluster::topology::Topology;
use holm_runtime::health::diagnosis::loss_warnings;
use holm_server::http::MemberList;
use holm_server::terminal::{align_columns, format_warnings};
use holm_server::units::{TTL_MAX, parse_duration};
use holm_transport::PublicKey;
use serde_json::{Value, json};
use std::time::Duration;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm members list
  holm members invite --ttl 2h
  holm members invite --learner
  holm members invite --witness
  holm members add 4 --incarnation 3fa2c1d05b7e9148 --address 10.0.0.4 --key holm-public-…
  holm members add 5 --witness --address cloud.example.com --key holm-public-…
  holm members replace 3
  holm members update 2 --address 10.0.0.22
  holm members remove 2 --expect 1041";

const ADD_USAGE: &str = "\
holm members add [OPTIONS] --incarnation <DIGITS> <ID>
       holm members add [OPTIONS] --witness --address <HOST:PORT> <ID>";

/// The incarnation of a witness that has not connected yet. The leader then adopts the real one.
const UNKNOWN_INCARNATION: IncarnationNumber = IncarnationNumber(0);

pub(super) const TRANSFER_EXAMPLES: &str = "\
Examples:
  holm transfer
  holm transfer --to 3";

#[derive(Subcommand)]
pub(super) enum MembersAction {
    /// List the members with their roles and replication lag
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
        /// Show the contacted member's view, which may be stale
        #[arg(long)]
        local: bool,
    },
    /// Add a member that is waiting with an empty data_dir; it becomes a voter once it has caught
    /// up
    #[command(override_usage = ADD_USAGE)]
    Add {
        /// Member id
        id: u64,
        /// The member's incarnation, which it logs while waiting; optional for a witness
        #[arg(long, value_name = "DIGITS", required_unless_present = "witness")]
        incarnation: Option<IncarnationNumber>,
        #[command(flatten)]
        settings: MemberSettings,
        /// Keep the member as a learner until it is promoted
        #[arg(long, conflicts_with = "witness")]
        learner: bool,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Print a single-use ticket for `holm join`
    Invite {
        /// Member id; an existing member with this id is replaced [default: next free id]
        #[arg(long, value_name = "ID")]
        id: Option<u64>,
        /// Keep the new member a learner, which does not vote and may be offline
        #[arg(long)]
        learner: bool,
        /// Admit the witness, which relays and votes but never receives data
        #[arg(long, conflicts_with = "learner")]
        witness: bool,
        /// Lifetime of the ticket, such as 30m, 2h or 7d
        #[arg(long, value_name = "TIME", value_parser = parse_ttl_s, default_value = "1h")]
        ttl: u64,
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Promote a caught-up learner to voter
    Promote {
        /// Member id
        id: u64,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Demote a voter to learner
    Demote {
        /// Member id
        id: u64,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Remove a member, even the leader; the member then exits with code 4
    Remove {
        /// Member id
        id: u64,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Change a member's address, island, relaying or weight
    Update {
        /// Member id
        id: u64,
        #[command(flatten)]
        settings: MemberSettings,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Replace a member with a new incarnation, for example after its data_dir was lost
    Replace {
        /// Member id
        id: u64,
        /// The new incarnation [default: the one currently connected, or with --witness and --key
        /// the one that connects with that key]
        #[arg(long, value_name = "DIGITS")]
        incarnation: Option<IncarnationNumber>,
        #[command(flatten)]
        settings: MemberSettings,
        #[command(flatten)]
        args: ChangeArgs,
    },
}

/// The flags that describe a member. For an existing member, omitted settings keep their values.
#[derive(Args)]
pub(super) struct MemberSettings {
    /// Address that other members dial [default port: 7600]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_member_address)]
    address: Option<String>,
    /// The member's island [default: unchanged; for a new member, the leader's or `witness`]
    #[arg(long, value_name = "NAME")]
    island: Option<String>,
    /// The member's public key
    #[arg(long, value_name = "holm-public-…")]
    key: Option<PublicKey>,
    /// The member does not relay traffic for other members
    #[arg(long)]
    no_relay: bool,
    /// The member uses in-memory storage (storage = "memory")
    #[arg(long)]
    memory: bool,
    /// The member's share of keys, relative to other members [default: 1]
    #[arg(long, value_name = "N")]
    weight: Option<u16>,
    /// The member is the witness, which relays and votes but never receives data
    #[arg(long, conflicts_with = "weight")]
    witness: bool,
}

/// The flags shared by all membership changes.
#[derive(Args)]
pub(super) struct ChangeArgs {
    /// Apply only if the membership still has this index, as shown by `holm members list`
    #[arg(long, value_name = "INDEX")]
    expect: Option<u64>,
    /// Apply even if no quorum is reachable afterwards
    #[arg(long)]
    force: bool,
    /// Apply even if a majority of voters would use in-memory storage
    #[arg(long)]
    allow_memory_majority: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

#[derive(Args)]
pub(super) struct TransferArgs {
    /// Id of the new leader [default: an up-to-date voter, by priority]
    #[arg(long, value_name = "ID")]
    to: Option<u64>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

/// Parses a ticket lifetime such as `90s`, `30m`, `2h` or `7d` into seconds, up to 400 days.
fn parse_ttl_s(text: &str) -> Result<u64, String> {
    parse_duration(text, Duration::from_secs(1)..=TTL_MAX).map(|ttl| ttl.as_secs())
}

/// Runs a `holm members` command.
pub(super) async fn run(client_args: &ClientArgs, action: &MembersAction) -> Result<(), Failure> {
    let (change, message, args) = match action {
        MembersAction::List { output, local } => {
            let path = if *local { "/v1/members?consistency=local" } else { "/v1/members" };
            let list: MemberList = fetch_json(client_args, &ClientRequest::get(path)).await?;
            return print_output(*output, &json!(list), || table(&list));
        }
        MembersAction::Invite { id, learner, witness, ttl, output } => {
            let node = id.map_or(String::new(), |id| format!("&node={id}"));
            let learner = if *learner { "&learner=true" } else { "" };
            let witness = if *witness { "&witness=true" } else { "" };
            let path = format!("/v1/members/invite?ttl_s={ttl}{node}{learner}{witness}");

            client_args.extend_timeout_by_round_trips().await?;
            let response: Value =
                fetch_json(client_args, &ClientRequest::idempotent(Method::POST, path, "")).await?;
            let ticket = || format!("{}\n", response["ticket"].as_str().unwrap_or_default());
            return print_output(*output, &response, ticket);
        }
        MembersAction::Add { id, incarnation, settings, learner, args } => {
            let member = settings.to_json(*id, &fetch_members(client_args).await?);
            // Only a witness may omit its incarnation, which the leader learns once it connects.
            let incarnation = incarnation.unwrap_or(UNKNOWN_INCARNATION);
            // `votes` selects when the new member becomes a voter.
            let votes = if *learner { "when_promoted" } else { "once_caught_up" };
            let change = json!({ "change": "add", "incarnation": incarnation, "member": member,
                "storage": settings.storage(), "votes": votes });
            (change, format!("member {id} was added"), args)
        }
        MembersAction::Promote { id, args } => {
            (json!({ "change": "promote", "node": id }), format!("member {id} is a voter"), args)
        }
        MembersAction::Demote { id, args } => {
            (json!({ "change": "demote", "node": id }), format!("member {id} is a learner"), args)
        }
        MembersAction::Remove { id, args } => {
            (json!({ "change": "remove", "node": id }), format!("member {id} was removed"), args)
        }
        MembersAction::Update { id, settings, args } => (
            build_update(client_args, *id, settings).await?,
            format!("member {id} was updated"),
            args,
        ),
        MembersAction::Replace { id, incarnation, settings, args } => {
            let (change, outcome) = build_replace(client_args, *id, *incarnation, settings).await?;
            let role = describe_learner(client_args, *id).await;
            (change, format!("member {id} was {outcome}{role}"), args)
        }
    };

    submit_change(client_args, args, &change, &message).await
}

/// Sends the JSON membership `change`. On success, prints `message` and the change's log index, or
/// the response as JSON.
async fn submit_change(
    client_args: &ClientArgs,
    args: &ChangeArgs,
    change: &Value,
    message: &str,
) -> Result<(), Failure> {
    client_args.extend_timeout_by_round_trips().await?;
    let request = ClientRequest::idempotent(Method::POST, args.path(), change.to_string());
    let response: Value = fetch_json(client_args, &request).await?;

    let text = || format!("{message}; the membership was set at index {}\n", response["index"]);
    print_output(args.output, &response, text)
}

/// Builds the JSON membership change that replaces a member, and describes its outcome. An
/// incarnation identifies a data directory. If none is given, the cluster readmits the one that is
/// connected, or awaits a witness with a new key.
async fn build_replace(
    client_args: &ClientArgs,
    id: u64,
    incarnation: Option<IncarnationNumber>,
    settings: &MemberSettings,
) -> Result<(Value, &'static str), Failure> {
    let is_new_witness = settings.witness && settings.key.is_some();
    if let Some(incarnation) = incarnation.or(is_new_witness.then_some(UNKNOWN_INCARNATION)) {
        let member = settings.to_json(id, &fetch_members(client_args).await?);
        let change = json!({ "change": "replace", "incarnation": incarnation, "member": member,
            "storage": settings.storage() });
        return Ok((change, "replaced"));
    }

    // A readmission carries only the id, so new settings would be silently ignored.
    if settings.has_any() {
        let hint = "specify the new --incarnation as well; to change the existing member, use \
                    `holm members update`";
        return Err(hint.into());
    }
    if settings.witness {
        check_is_witness(id, &fetch_members(client_args).await?)?;
    }
    Ok((json!({ "change": "readmit", "node": id }), "readmitted"))
}

/// Says so if member `id` is a learner, because its replacement stays one.
async fn describe_learner(client_args: &ClientArgs, id: u64) -> String {
    let members = fetch_members(client_args).await.map(|list| list.members).unwrap_or_default();
    if members.iter().any(|member| member.node == id && member.standing == MemberRole::Learner) {
        return format!(" as a learner, which votes only after `holm members promote {id}`");
    }
    String::new()
}

/// Builds the JSON membership change that updates a member's settings. The change is a `replace`
/// with the member's current incarnation (the id of its data directory), so only the settings
/// change.
async fn build_update(
    client_args: &ClientArgs,
    id: u64,
    settings: &MemberSettings,
) -> Result<Value, Failure> {
    if !settings.has_any() && !settings.witness {
        return Err("nothing to change; specify a new value, such as --address".into());
    }

    let members = fetch_members(client_args).await?;
    let existing = members.members.iter().find(|member| member.node == id);
    let unknown_member = || format!("there is no member {id}; `holm members list` shows the ids");
    let existing = existing.ok_or_else(unknown_member)?;

    let storage = if settings.memory { json!("memory") } else { json!(existing.storage) };
    Ok(json!({ "change": "replace", "incarnation": existing.incarnation,
        "member": settings.to_json(id, &members), "storage": storage }))
}

/// Fails unless member `id` is the witness. A readmission keeps the member's kind, and must not
/// send data to a machine that the operator takes for a witness.
fn check_is_witness(id: u64, members: &Members) -> Result<(), String> {
    if members.members.iter().any(|member| member.node == id && member.is_witness()) {
        return Ok(());
    }
    Err(format!("member {id} is not the witness; add a witness under a new id"))
}

/// Runs `holm transfer`.
pub(super) async fn transfer(client_args: &ClientArgs, args: &TransferArgs) -> Result<(), Failure> {
    let to = args.to.map_or(String::new(), |to| format!("?to={to}"));
    let request = ClientRequest::idempotent(Method::POST, format!("/v1/transfer{to}"), "");
    client_args.extend_timeout_by_round_trips().await?;
    let response: Value = fetch_json(client_args, &request).await?;
    print_output(args.output, &response, || format!("member {} leads\n", response["leader"]))
}

async fn fetch_members(client_args: &ClientArgs) -> Result<Members, Failure> {
    fetch_json(client_args, &ClientRequest::get("/v1/members")).await
}

impl ChangeArgs {
    /// Returns the request path of a membership change, with the `expect` and `allow` parameters
    /// that the flags select.
    fn path(&self) -> String {
        let mut risks = Vec::new();
        if self.force {
            risks.push("no_quorum");
        }
        if self.allow_memory_majority {
            risks.push("memory_majority");
        }

        let mut query = Vec::new();
        if let Some(index) = self.expect {
            query.push(format!("expect={index}"));
        }
        if !risks.is_empty() {
            query.push(format!("allow={}", risks.join(",")));
        }

        let separator = if query.is_empty() { "" } else { "?" };
        format!("/v1/members{separator}{}", query.join("&"))
    }
}

impl MemberSettings {
    /// Returns whether at least one setting was specified, apart from the member's kind.
    const fn has_any(&self) -> bool {
        self.address.is_some()
            || self.island.is_some()
            || self.key.is_some()
            || self.no_relay
            || self.memory
            || self.weight.is_some()
    }

    const fn storage(&self) -> &'static str {
        if self.memory { "memory" } else { "disk" }
    }

    /// Builds the JSON description of member `id`. Omitted settings are copied from the existing
    /// member. A new data member's island (its network) defaults to the leader's.
    fn to_json(&self, id: u64, members: &Members) -> Value {
        let find = |id: u64| members.members.iter().find(|member| member.node == id);
        let existing = find(id);
        let leader = members.leader.and_then(find);

        let is_witness = self.witness || existing.is_some_and(Member::is_witness);
        let island = self
            .island
            .clone()
            .or_else(|| Some(existing?.island.clone()))
            .or_else(|| is_witness.then(|| Topology::WITNESS_ISLAND.into()))
            .or_else(|| Some(leader?.island.clone()));
        let address = self.address.clone().or_else(|| existing?.address.clone());

        let mut member = json!({
            "id": id,
            "island": island.unwrap_or_default(),
            "relay": !self.no_relay && existing.is_none_or(|existing| existing.relay),
        });
        if is_witness {
            member["witness"] = true.into();
        }
        // The weight sets a member's share of the keys, and a witness owns none.
        let existing_weight = || Some(existing.filter(|_| !is_witness)?.weight);
        if let Some(weight) = self.weight.or_else(existing_weight) {
            member["weight"] = weight.into();
        }
        if let Some(address) = address {
            member["address"] = address.into();
        }
        if let Some(key) = self.key.or_else(|| existing?.key) {
            member["key"] = json!(key);
        }
        member
    }
}

const COLUMNS: [&str; 7] = ["MEMBER", "ROLE", "INCARNATION", "ISLAND", "LAG", "REACHED", "ADDRESS"];

/// Formats the table that `holm members list` prints.
fn table(MemberList { members, witness, fault_tolerance }: &MemberList) -> String {
    let row = |member: &Member| {
        // `trails` is the replication lag in log entries, `standing` the role (such as voter or
        // learner), and `reached` the route to the member.
        let lag = member.trails.map_or_else(|| "-".to_owned(), |lag| lag.to_string());
        let address = member.address.clone().unwrap_or_else(|| "only dials".to_owned());
        let suffix = match members.leader {
            _ if member.is_witness() => " (witness)",
            Some(leader) if leader == member.node => " (leader)",
            _ => "",
        };
        vec![
            member.node.to_string(),
            format!("{}{suffix}", member.standing.name()),
            member.incarnation.to_string(),
            member.island.clone(),
            lag,
            member.reached.clone(),
            address,
        ]
    };

    let header = COLUMNS.map(str::to_owned).to_vec();
    let rows: Vec<_> = [header].into_iter().chain(members.members.iter().map(row)).collect();
    let lines = align_columns(&rows).join("\n");

    let mut text = format!("the membership was set at index {}\n{lines}\n", members.index);
    if let Some(witness) = witness {
        text += &format!("{}\n", describe_witness(witness));
    }
    text + &format_warnings(&loss_warnings(fault_tolerance.as_ref(), witness.as_ref()))
}
