//! `holm members` and `holm transfer`: list and change the members, and who leads them.

use super::client::request_json;
use super::{ClientArgs, Failure, Output, member_address, scaled, show};
use crate::server::client::Ask;
use axum::http::Method;
use clap::{Args, Subcommand};
use holm_runtime::cluster::members::{IncarnationNumber, Member, Members};
use holm_transport::PublicKey;
use serde_json::{Value, json};

pub(super) const EXAMPLES: &str = "\
Examples:
  holm members list
  holm members invite --ttl 2h
  holm members add 4 --incarnation 3fa2c1d05b7e9148 --address 10.0.0.4 --key holm-public-…
  holm members replace 3
  holm members update 2 --address 10.0.0.22
  holm members remove 2 --expect 1041";

pub(super) const TRANSFER_EXAMPLES: &str = "\
Examples:
  holm transfer
  holm transfer --to 3";

#[derive(Subcommand)]
pub(super) enum MembersAction {
    /// List the members, their standing, and how far each trails the leader
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
        /// Show what the asked member knows, however old
        #[arg(long)]
        local: bool,
    },
    /// Add a member that waits with an empty data_dir; it votes once it has caught up
    Add {
        /// Number of the member
        id: u64,
        /// Its incarnation, which it logs while it waits
        #[arg(long, value_name = "DIGITS")]
        incarnation: IncarnationNumber,
        #[command(flatten)]
        place: MemberSettings,
        /// Keep it a learner until it is promoted
        #[arg(long)]
        learner: bool,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Print a ticket with which one member can join once (`holm join`)
    Invite {
        /// Number of the member, whose place the new one takes if there is one [next free number]
        #[arg(long, value_name = "ID")]
        id: Option<u64>,
        /// How long it is valid, such as 30m, 2h or 7d
        #[arg(long, value_name = "TIME", value_parser = lifetime, default_value = "1h")]
        ttl: u64,
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Make a learner that has caught up a voter
    Promote {
        /// Number of the member
        id: u64,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Make a voter a learner
    Demote {
        /// Number of the member
        id: u64,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Remove a member, which then stops with exit code 4; the leader may be removed too
    Remove {
        /// Number of the member
        id: u64,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Change a member's address, island, relaying or weight
    Update {
        /// Number of the member
        id: u64,
        #[command(flatten)]
        place: MemberSettings,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Replace a member by a new incarnation, such as one with an empty data_dir
    Replace {
        /// Number of the member
        id: u64,
        /// The new incarnation [the one that is connected]
        #[arg(long, value_name = "DIGITS")]
        incarnation: Option<IncarnationNumber>,
        #[command(flatten)]
        place: MemberSettings,
        #[command(flatten)]
        args: ChangeArgs,
    },
}

/// A member's settings. For an existing member, missing ones stay as they are.
#[derive(Args)]
pub(super) struct MemberSettings {
    /// Address at which others reach it [default port: 7600]
    #[arg(long, value_name = "HOST:PORT", value_parser = member_address)]
    address: Option<String>,
    /// Its island [that of the leader]
    #[arg(long, value_name = "NAME")]
    island: Option<String>,
    /// Its public key
    #[arg(long, value_name = "holm-public-…")]
    key: Option<PublicKey>,
    /// It does not relay for other members
    #[arg(long)]
    no_relay: bool,
    /// It keeps nothing on disk: storage = "memory"
    #[arg(long)]
    memory: bool,
    /// Its share of keys relative to other members [1]
    #[arg(long, value_name = "N")]
    weight: Option<u16>,
}

/// How a change is made.
#[derive(Args)]
pub(super) struct ChangeArgs {
    /// Change only if the members are still those of this index, shown by `holm members list`
    #[arg(long, value_name = "INDEX")]
    expect: Option<u64>,
    /// Change even if too few voters can be reached afterwards
    #[arg(long)]
    force: bool,
    /// Change even if most voters keep nothing on disk afterwards
    #[arg(long)]
    allow_memory_majority: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

#[derive(Args)]
pub(super) struct TransferArgs {
    /// Number of the new leader [the member with most of the log]
    #[arg(long, value_name = "ID")]
    to: Option<u64>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

/// Seconds: `90s`, `30m`, `2h` or `7d`.
fn lifetime(text: &str) -> Result<u64, String> {
    let seconds = scaled(text, &[("s", 1), ("m", 60), ("h", 3600), ("d", 86_400)], 400 * 86_400);
    seconds.ok_or_else(|| "write a time from 1s to 400d, such as 30m, 2h or 7d".to_owned())
}

/// Runs a `holm members` command.
pub(super) async fn run(at: &ClientArgs, action: &MembersAction) -> Result<(), Failure> {
    let (change, done, args) = match action {
        MembersAction::List { output, local } => {
            let members = listed(at, if *local { "?consistency=local" } else { "" }).await?;
            return show(*output, &json!(members), || table(&members));
        }
        MembersAction::Invite { id, ttl, output } => {
            let node = id.map_or(String::new(), |id| format!("&node={id}"));
            let path = format!("/v1/members/invite?ttl_s={ttl}{node}");
            let answer: Value = request_json(at, &Ask::once(Method::POST, path, "")).await?;
            let ticket = || format!("{}\n", answer["ticket"].as_str().unwrap_or_default());
            return show(*output, &answer, ticket);
        }
        MembersAction::Add { id, incarnation, place, learner, args } => {
            let member = place.member(*id, &listed(at, "").await?);
            let votes = if *learner { "when_promoted" } else { "once_caught_up" };
            let change = json!({ "change": "add", "incarnation": incarnation, "member": member,
                "storage": place.storage(), "votes": votes });
            (change, format!("member {id} was added"), args)
        }
        MembersAction::Promote { id, args } => {
            (json!({ "change": "promote", "node": id }), format!("member {id} votes"), args)
        }
        MembersAction::Demote { id, args } => {
            (json!({ "change": "demote", "node": id }), format!("member {id} is a learner"), args)
        }
        MembersAction::Remove { id, args } => {
            (json!({ "change": "remove", "node": id }), format!("member {id} was removed"), args)
        }
        MembersAction::Update { id, place, args } => {
            (update(at, *id, place).await?, format!("member {id} was updated"), args)
        }
        MembersAction::Replace { id, incarnation: None, place, args } => {
            if place.is_given() {
                let mend = "give the new --incarnation as well; to change the member that is \
                            there, use `holm members update`";
                return Err(mend.into());
            }
            let change = json!({ "change": "readmit", "node": id });
            (change, format!("member {id} was readmitted, as a learner at first"), args)
        }
        MembersAction::Replace { id, incarnation: Some(incarnation), place, args } => {
            let member = place.member(*id, &listed(at, "").await?);
            let change = json!({ "change": "replace", "incarnation": incarnation,
                "member": member, "storage": place.storage() });
            (change, format!("member {id} was replaced, by a learner at first"), args)
        }
    };
    let answer: Value =
        request_json(at, &Ask::once(Method::POST, args.path(), change.to_string())).await?;
    let text = || format!("{done}; the members were set at index {}\n", answer["index"]);
    show(args.output, &answer, text)
}

/// The change that gives a member other settings, and leaves it the same member.
async fn update(at: &ClientArgs, id: u64, place: &MemberSettings) -> Result<Value, Failure> {
    if !place.is_given() {
        return Err("there is nothing to change; give a new value, such as --address".into());
    }
    let members = listed(at, "").await?;
    let found = members.members.iter().find(|member| member.node == id);
    let unknown = || format!("there is no member {id}; list the members, and name one of them");
    let found = found.ok_or_else(unknown)?;
    let storage = if place.memory { json!("memory") } else { json!(found.storage) };
    Ok(json!({ "change": "replace", "incarnation": found.incarnation,
        "member": place.member(id, &members), "storage": storage }))
}

/// Runs `holm transfer`.
pub(super) async fn transfer(at: &ClientArgs, args: &TransferArgs) -> Result<(), Failure> {
    let to = args.to.map_or(String::new(), |to| format!("?to={to}"));
    let ask = Ask::once(Method::POST, format!("/v1/transfer{to}"), "");
    let answer: Value = request_json(at, &ask).await?;
    show(args.output, &answer, || format!("member {} leads\n", answer["leader"]))
}

async fn listed(at: &ClientArgs, query: &str) -> Result<Members, Failure> {
    request_json(at, &Ask::get(format!("/v1/members{query}"))).await
}

impl ChangeArgs {
    fn path(&self) -> String {
        let expect = self.expect.map(|index| format!("expect={index}"));
        let risks = [
            self.force.then_some("no_quorum"),
            self.allow_memory_majority.then_some("memory_majority"),
        ];
        let risks: Vec<&str> = risks.into_iter().flatten().collect();
        let allow = (!risks.is_empty()).then(|| format!("allow={}", risks.join(",")));
        let query: Vec<String> = [expect, allow].into_iter().flatten().collect();
        let joint = if query.is_empty() { "" } else { "?" };
        format!("/v1/members{joint}{}", query.join("&"))
    }
}

impl MemberSettings {
    const fn is_given(&self) -> bool {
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

    /// The member with these settings. Those not given stay as they are.
    fn member(&self, id: u64, members: &Members) -> Value {
        let find = |id: u64| members.members.iter().find(|member| member.node == id);
        let known = find(id);
        let leader = members.leader.and_then(find);
        let island = self.island.clone();
        let island = island.or_else(|| Some(known.or(leader)?.island.clone()));
        let address = self.address.clone().or_else(|| known?.address.clone());
        let mut member = json!({
            "id": id,
            "island": island.unwrap_or_default(),
            "relay": !self.no_relay && known.is_none_or(|known| known.relay),
            "weight": self.weight.or_else(|| Some(known?.weight)).unwrap_or(1),
        });
        if let Some(address) = address {
            member["address"] = address.into();
        }
        if let Some(key) = self.key.or_else(|| known?.key) {
            member["key"] = json!(key);
        }
        member
    }
}

const COLUMNS: [&str; 7] =
    ["MEMBER", "STANDING", "INCARNATION", "ISLAND", "TRAILS", "REACHED", "ADDRESS"];

fn table(members: &Members) -> String {
    let row = |member: &Member| {
        let trails = member.trails.map_or_else(|| "-".to_owned(), |trails| trails.to_string());
        let address = member.address.clone().unwrap_or_else(|| "only dials".to_owned());
        let leads = if members.leader == Some(member.node) { " (leads)" } else { "" };
        vec![
            member.node.to_string(),
            format!("{}{leads}", member.standing.name()),
            member.incarnation.to_string(),
            member.island.clone(),
            trails,
            member.reached.clone(),
            address,
        ]
    };
    let header = COLUMNS.map(str::to_owned).to_vec();
    let rows: Vec<_> = [header].into_iter().chain(members.members.iter().map(row)).collect();
    let lines = super::status::aligned(&rows).join("\n");
    format!("the members were set at index {}\n{lines}\n", members.index)
}
