//! The topology file, which lists a cluster's islands, assigns each member to an island, and
//! defines which islands may dial each other. An island is a network whose members can all dial
//! each other. The node and the simulator read the same file format.
//!
//! ```toml
//! [[islands]]
//! name = "north"
//!
//! [[islands]]
//! name = "south"
//!
//! [[members]]
//! id = 1
//! island = "north"
//! address = "10.0.0.1:7600"
//! key = "holm-public-…"     # required for all members if links are encrypted
//!
//! [[members]]
//! id = 2
//! island = "south"          # no address: member 2 dials, and is never dialed
//! relay = false             # and does not relay for others
//! weight = 2                # and owns twice as many keys as member 1
//!
//! [[members]]
//! id = 3
//! island = "north"
//! witness = true            # votes and relays, and never receives a command
//!
//! [[links]]                 # one direction; without an entry, islands may dial each other
//! from = "north"
//! to = "south"
//! dial = false
//! ```

mod member;
mod sites;

pub use member::Member;

use crate::WEIGHT_MAX;
use crate::reach::LinkGraph;
use holm_raft_core::Configuration;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

/// The default port for links between members.
pub const MEMBER_PORT: u16 = 7600;

/// The network layout of a cluster: its islands, its members, and the dialing rules between
/// islands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// The networks that the cluster spans.
    #[serde(default)]
    pub islands: Vec<Island>,
    /// The members of the cluster.
    #[serde(default)]
    pub members: Vec<Member>,
    /// The dialing rules. Islands without an entry may dial each other.
    #[serde(default)]
    pub links: Vec<Link>,
}

/// A network in which all members may dial each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Island {
    /// The island's name, 1 to [`Topology::ISLAND_BYTES_MAX`] bytes long.
    pub name: String,
}

/// A rule that states whether one island may dial another. The rule applies to one direction only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Link {
    /// The name of the dialing island.
    pub from: String,
    /// The name of the dialed island.
    pub to: String,
    /// Whether members of `from` may dial members of `to`.
    pub dial: bool,
}

impl Topology {
    /// The maximum length of an island's name, in bytes.
    pub const ISLAND_BYTES_MAX: usize = 128;
    /// The maximum length of an address, in bytes.
    pub const ADDRESS_BYTES_MAX: usize = 261;

    /// Creates a topology with members 1, 2, … at the given addresses. All members are on one
    /// island named `here`, so they can all dial each other. The port of an address defaults to
    /// [`MEMBER_PORT`].
    #[must_use]
    pub fn from_addresses(addresses: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let member = |(id, address): (u64, String)| {
            let address = with_port(&address, MEMBER_PORT).unwrap_or(address);
            Member::new(id, "here", Some(address))
        };
        let members = (1..).zip(addresses.into_iter().map(Into::into)).map(member).collect();
        Self { islands: vec![Island { name: "here".into() }], members, links: Vec::new() }
    }

    /// Parses and validates the text of a topology file.
    ///
    /// # Errors
    /// Fails if the text is not TOML, has unknown keys, or is inconsistent ([`Self::check`]).
    pub fn parse(text: &str) -> Result<Self, FileError> {
        let topology: Self = toml::from_str(text).map_err(|error| FileError::toml(text, &error))?;
        topology.check()?;
        Ok(topology)
    }

    /// Whether member `from` may open a connection to member `to`. This requires that `to` has an
    /// address and that the rule between their islands allows it. Returns false if a member is
    /// unknown or both ids are equal.
    #[must_use]
    pub fn may_dial(&self, from: u64, to: u64) -> bool {
        match (self.member(from), self.member(to)) {
            (Some(from), Some(to)) => {
                let is_allowed = self.link_allows(&from.island, &to.island);
                from.id != to.id && to.address.is_some() && is_allowed
            }
            _ => false,
        }
    }

    /// Builds a topology with the islands that `members` and `links` name.
    #[doc(hidden)]
    #[must_use]
    pub fn from_parts(members: Vec<Member>, links: Vec<Link>) -> Self {
        let member_islands = members.iter().map(|member| &member.island);
        let link_islands = links.iter().flat_map(|link| [&link.from, &link.to]);
        let names: BTreeSet<_> = member_islands.chain(link_islands).cloned().collect();
        Self { islands: names.into_iter().map(|name| Island { name }).collect(), members, links }
    }

    /// Returns the member with this id.
    #[must_use]
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the [witness](Member::witness), if the topology has one.
    #[must_use]
    pub fn witness(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.is_witness())
    }

    /// Checks that a cluster can run on this topology.
    ///
    /// # Errors
    /// Returns the first inconsistency: a duplicate island, member or link, an unknown island, a
    /// missing or shared key, a second witness, an unreachable island, or two members with neither
    /// a link nor relays between them.
    pub fn check(&self) -> Result<(), FileError> {
        self.check_islands()?;
        self.check_members()?;
        self.check_keys()?;
        self.check_witness()?;
        self.check_links()?;
        LinkGraph::new(self).check()
    }

    /// Checks that island names have a valid length and are unique.
    fn check_islands(&self) -> Result<(), FileError> {
        let mut seen = BTreeSet::new();
        for Island { name } in &self.islands {
            let key = format!("islands `{name}`: name");
            if name.is_empty() || name.len() > Self::ISLAND_BYTES_MAX {
                let problem = format!("an island's name has 1 to {} bytes", Self::ISLAND_BYTES_MAX);
                return Err(FileError::new(key, problem, "choose another name"));
            }
            if !seen.insert(name) {
                return Err(FileError::new(key, "appears twice", "remove or rename one"));
            }
        }
        Ok(())
    }

    /// Checks the number of members, and that each member has a unique id, a known island, a valid
    /// weight and a unique address.
    fn check_members(&self) -> Result<(), FileError> {
        if self.members.is_empty() || self.members.len() > Configuration::MEMBERS_MAX {
            let problem = format!("there are {}", self.members.len());
            let hint = format!("list 1 to {} [[members]]", Configuration::MEMBERS_MAX);
            return Err(FileError::new("members", problem, hint));
        }

        let mut ids = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for member in &self.members {
            let key = |field| format!("members {}: {field}", member.id);
            if member.id == 0 {
                return Err(FileError::new(key("id"), "ids start at 1", "choose another id"));
            }
            if !ids.insert(member.id) {
                return Err(FileError::new(key("id"), "appears twice", "renumber one of the two"));
            }

            self.check_island_exists(key("island"), &member.island)?;
            if member.weight > WEIGHT_MAX && !member.is_witness() {
                let problem = format!("is {}", member.weight);
                let hint = format!("use 0 to {}", WEIGHT_MAX);
                return Err(FileError::new(key("weight"), problem, hint));
            }

            let Some(address) = &member.address else { continue };
            if address.len() > Self::ADDRESS_BYTES_MAX {
                let problem = format!("is longer than {} bytes", Self::ADDRESS_BYTES_MAX);
                return Err(FileError::new(key("address"), problem, "use a shorter name"));
            }
            if !addresses.insert(address) {
                let problem = format!("`{address}` is another member's address too");
                return Err(FileError::new(key("address"), problem, "give each member its own"));
            }
        }
        Ok(())
    }

    /// Checks that no two members share a public key, and that either all members or none have one.
    fn check_keys(&self) -> Result<(), FileError> {
        let mut seen = BTreeMap::new();
        for member in &self.members {
            if let Some(other) = member.key.and_then(|key| seen.insert(key, member.id)) {
                let problem = format!("is member {other}'s key too");
                let hint = "generate another with `holm keygen`, because each member needs its own";
                return Err(FileError::new(format!("members {}: key", member.id), problem, hint));
            }
        }

        let keyless = self.members.iter().find(|member| member.key.is_none());
        if let Some(keyed_id) = seen.values().min()
            && let Some(keyless) = keyless
        {
            let key = format!("members {}: key", keyless.id);
            let problem = format!("is missing, but member {keyed_id} has one");
            let hint =
                "add key = \"holm-public-…\", as `holm keygen` prints it, or remove all keys";
            return Err(FileError::new(key, problem, hint));
        }
        Ok(())
    }

    /// Checks that there is at most one witness, beside at least two other members. A witness on
    /// its own is accepted too, because a joining witness lists only itself.
    fn check_witness(&self) -> Result<(), FileError> {
        let mut witnesses = self.members.iter().filter(|member| member.is_witness());
        let key = |member: &Member| format!("members {}: witness", member.id);
        match (witnesses.next(), witnesses.next()) {
            (Some(first), Some(second)) => {
                let problem = format!("member {} is the witness already", first.id);
                Err(FileError::new(key(second), problem, "keep one witness"))
            }
            (Some(witness), None) if self.members.len() == 2 => {
                let problem = "a witness needs at least two members that store the data";
                Err(FileError::new(key(witness), problem, "add a member, or remove the witness"))
            }
            _ => Ok(()),
        }
    }

    /// Checks the dialing rules (`links`), each of which states whether one island (a network of
    /// members) may dial another. Each rule must name two different, known islands, and no rule may
    /// be duplicated.
    fn check_links(&self) -> Result<(), FileError> {
        let mut seen = BTreeSet::new();
        for Link { from, to, .. } in &self.links {
            let key = |field| format!("links `{from}` to `{to}`{field}");
            self.check_island_exists(key(": from"), from)?;
            self.check_island_exists(key(": to"), to)?;

            if from == to {
                let problem = "a link joins two islands; on one island all may dial each other";
                return Err(FileError::new(key(""), problem, "remove it"));
            }
            if !seen.insert((from, to)) {
                return Err(FileError::new(key(""), "appears twice", "remove one of the two"));
            }
        }
        Ok(())
    }

    /// Checks that the island `name` is declared. The error is reported for the file key `key`.
    fn check_island_exists(&self, key: String, name: &str) -> Result<(), FileError> {
        if self.islands.iter().any(|island| island.name == name) {
            return Ok(());
        }

        let problem = format!("there is no island `{name}`");
        let hint = format!("add an [[islands]] entry with name = \"{name}\", or correct it");
        Err(FileError::new(key, problem, hint))
    }

    /// Whether the island `from` may dial the island `to`. Without a rule, dialing is allowed.
    fn link_allows(&self, from: &str, to: &str) -> bool {
        self.links
            .iter()
            .find(|link| link.from == from && link.to == to)
            .is_none_or(|link| link.dial)
    }
}

/// Normalizes an address to `host:port`, adding `port` if the address has none. An IPv6 address
/// must be in brackets.
///
/// # Errors
/// Returns a message that describes the problem and the expected syntax.
pub fn with_port(text: &str, port: u16) -> Result<String, String> {
    // An environment variable that was read from a file may end with a newline.
    let text = text.trim();

    // A resolver would read a port as an IPv4 address. `0` is a common spelling of `0.0.0.0`.
    if let Ok(port @ 1..) = text.parse::<u16>() {
        return Err(format!("`{text}` has no host; write host:port, such as 127.0.0.1:{port}"));
    }
    if text.contains('@') {
        // The message omits the text, which may include a password.
        return Err("an address can't include credentials; write host:port".to_owned());
    }
    if text.contains("://") {
        return Err(format!("`{text}` is a URL; write host:port, such as 10.0.0.1:{port}"));
    }

    let (host, explicit_port) = match text.rsplit_once(':') {
        // A trailing `]` means that the last colon is inside a bracketed IPv6 address.
        Some((host, digits)) if !text.ends_with(']') => (host, Some(digits)),
        _ => (text, None),
    };

    let is_invalid = |c: char| c.is_whitespace() || c.is_control() || ['/', '?', '#'].contains(&c);
    let is_bracketed = host.starts_with('[') && host.ends_with(']') && host != "[]";
    if host.contains([':', '[', ']']) && !is_bracketed {
        return Err(format!("`{text}` is ambiguous; write an IPv6 address as [::1]:{port}"));
    }
    if host.is_empty() || host.contains(is_invalid) {
        return Err(format!(
            "`{text}` is not an address; write host:port, such as 10.0.0.1:{port}"
        ));
    }

    match explicit_port.map(str::parse::<u16>) {
        None => Ok(format!("{host}:{port}")),
        Some(Ok(parsed_port)) => Ok(format!("{host}:{parsed_port}")),
        Some(Err(_)) => Err(format!("`{text}` has no port from 0 to 65535 after its last colon")),
    }
}

/// An error in a configuration or topology file. It names the file, the line and the key where
/// these are known, describes the problem, and suggests a fix.
#[derive(Clone, PartialEq, Eq)]
pub struct FileError {
    /// The path of the file, if known.
    pub file: Option<PathBuf>,
    /// The line number, starting at 1, if known.
    pub line: Option<usize>,
    /// The offending key, or an empty string if the error does not concern one key.
    pub key: String,
    /// A description of the problem.
    pub problem: String,
    /// A hint that describes the fix. Empty if `problem` already includes the fix.
    pub hint: String,
}

/// Prints the message, because `unwrap` and a `?` in `main` show this form.
impl fmt::Debug for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileError: {self}")
    }
}

impl FileError {
    /// Creates an error for `key`, with a description of the problem and a hint.
    #[must_use]
    pub fn new(
        key: impl Into<String>,
        problem: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self { file: None, line: None, key: key.into(), problem: problem.into(), hint: hint.into() }
    }

    /// Converts an error of the TOML parser, and locates its line and key in the parsed `text`.
    /// Adds a hint if that line has typographic quotes or non-breaking spaces.
    #[must_use]
    pub fn toml(text: &str, error: &toml::de::Error) -> Self {
        let mut file_error = Self::new("", error.message().replace('\n', ", "), "");
        let Some(preceding_text) = error.span().and_then(|span| text.get(..span.start)) else {
            return file_error;
        };

        let line_start = preceding_text.rfind(['\n', '\r']).map_or(0, |position| position + 1);
        file_error.line = Some(preceding_text.matches('\n').count() + 1);
        let line = text[line_start..].lines().next().unwrap_or("");

        // The characters are a non-breaking space and typographic quotes.
        if line.contains(['\u{a0}', '\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}']) {
            let hint = "write plain spaces and straight quotes (\"), not those of a text processor";
            file_error.hint = hint.to_owned();
        }

        if let Some((key, _)) = line.split_once('=') {
            file_error.key = key.trim().to_owned();
        }
        file_error
    }

    /// Attaches the path of the file to the error.
    #[must_use]
    pub fn in_file(self, file: &Path) -> Self {
        Self { file: Some(file.to_owned()), ..self }
    }
}

impl fmt::Display for FileError {
    /// Writes `file:line: key: problem; hint`, and omits the parts that are absent.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(file) = &self.file {
            write!(f, "{}", file.display())?;
            if let Some(line) = self.line {
                write!(f, ":{line}")?;
            }
            write!(f, ": ")?;
        } else if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }

        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        write!(f, "{}", self.problem)?;
        if self.hint.is_empty() { Ok(()) } else { write!(f, "; {}", self.hint) }
    }
}

impl std::error::Error for FileError {}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_transport::PublicKey;

    const TWO_ISLANDS: &str = r#"
        islands = [{ name = "north" }, { name = "south" }]
        members = [
            { id = 1, island = "north", address = "10.0.0.1" },
            { id = 2, island = "north", address = "10.0.0.2:7700" },
            { id = 3, island = "south" },
        ]
    "#;

    #[test]
    fn address_port_defaults_when_missing() {
        let topology = Topology::parse(TWO_ISLANDS).expect("valid");
        let addresses: Vec<_> =
            topology.members.iter().map(|member| member.address.as_deref()).collect();
        assert_eq!(addresses, [Some("10.0.0.1:7600"), Some("10.0.0.2:7700"), None]);
    }

    #[test]
    fn dialing_without_rules_needs_only_address() {
        let topology = Topology::parse(TWO_ISLANDS).expect("valid");
        assert!(topology.may_dial(1, 2) && topology.may_dial(2, 1));
        assert!(topology.may_dial(3, 1));
        assert!(!topology.may_dial(1, 3), "3 has no address");
        assert!(!topology.may_dial(1, 1), "a member never dials itself");
        assert!(!topology.may_dial(1, 9) && !topology.may_dial(9, 1), "9 is unknown");
    }

    #[test]
    fn link_rule_applies_to_one_direction() {
        let text = r#"
            islands = [{ name = "north" }, { name = "south" }]
            members = [
                { id = 1, island = "north", address = "a" },
                { id = 2, island = "south", address = "b" },
            ]
            links = [{ from = "north", to = "south", dial = false }]
        "#;
        let topology = Topology::parse(text).expect("valid");
        assert!(!topology.may_dial(1, 2));
        assert!(topology.may_dial(2, 1));
    }

    #[test]
    fn links_round_trip_through_postcard() {
        let topology = Topology::parse(TWO_ISLANDS).expect("valid");
        let bytes = postcard::to_allocvec(&topology.links).expect("encodes");
        assert_eq!(postcard::from_bytes::<Vec<Link>>(&bytes).expect("decodes"), topology.links);
        assert_eq!(topology.check(), Ok(()));
    }

    fn parse_error(text: &str) -> String {
        Topology::parse(text).expect_err("the topology is invalid").to_string()
    }

    #[test]
    fn island_and_member_errors_have_hints() {
        let cases = [
            ("", "members: there are 0; list 1 to 255 [[members]]"),
            (
                r#"islands = [{ name = "n" }, { name = "n" }]"#,
                "islands `n`: name: appears twice; remove or rename one",
            ),
            (
                r#"islands = [{ name = "" }]"#,
                "islands ``: name: an island's name has 1 to 128 bytes; choose another name",
            ),
            (
                r#"islands = [{ name = "n" }, { name = "s" }]
                   members = [{ id = 0, island = "n" }]"#,
                "members 0: id: ids start at 1; choose another id",
            ),
            (
                r#"islands = [{ name = "n" }]
                   members = [{ id = 1, island = "n" }, { id = 1, island = "n" }]"#,
                "members 1: id: appears twice; renumber one of the two",
            ),
            (
                r#"islands = [{ name = "n" }]
                   members = [{ id = 1, island = "m" }]"#,
                "members 1: island: there is no island `m`; \
                 add an [[islands]] entry with name = \"m\", or correct it",
            ),
            (
                r#"islands = [{ name = "n" }]
                   members = [{ id = 1, island = "n", address = "a" },
                              { id = 2, island = "n", address = "a:7600" }]"#,
                "members 2: address: `a:7600` is another member's address too; give each member its own",
            ),
            (
                r#"islands = [{ name = "n" }]
                   members = [{ id = 1, island = "n" }, { id = 2, island = "n" }]"#,
                "members 1 and 2: cannot reach each other: no chain of links joins them; \
                 give member 1 or 2 an address",
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_error(text), expected, "for {text}");
        }
    }

    #[test]
    fn link_errors_have_hints() {
        let links = [
            (
                r#"{ from = "n", to = "x", dial = true }"#,
                "links `n` to `x`: to: there is no island `x`; \
                 add an [[islands]] entry with name = \"x\", or correct it",
            ),
            (
                r#"{ from = "n", to = "n", dial = false }"#,
                "links `n` to `n`: a link joins two islands; on one island all may dial each other; \
                 remove it",
            ),
            (
                r#"{ from = "n", to = "s", dial = true }, { from = "n", to = "s", dial = false }"#,
                "links `n` to `s`: appears twice; remove one of the two",
            ),
            (
                r#"{ from = "n", to = "s", dial = false }, { from = "s", to = "n", dial = false }"#,
                "islands `n`: this island is unreachable: members 1 and 2 cannot reach each \
                 other; set dial = true in a [[links]] entry from or to `n`",
            ),
            (
                r#"{ from = "s", to = "n", dial = false }"#,
                "islands `n`: this island is unreachable: members 1 and 2 cannot reach each \
                 other; give member 2 an address",
            ),
        ];
        let islands = r#"islands = [{ name = "n" }, { name = "s" }]"#;
        let members =
            r#"members = [{ id = 1, island = "n", address = "a" }, { id = 2, island = "s" }]"#;
        for (link, expected) in links {
            assert_eq!(parse_error(&format!("{islands}\n{members}\nlinks = [{link}]")), expected);
        }
    }

    /// Builds and validates a topology from a compact notation. `members` lists `id@island` words,
    /// where the prefix `-` omits the address and `!` disables relaying. `apart` lists
    /// `island|island` pairs that may not dial each other.
    fn build_topology(members: &str, apart: &str) -> Result<Topology, String> {
        let mut topology = Topology::default();
        for text in members.split_whitespace() {
            let (id, island) =
                text.trim_start_matches(['-', '!']).split_once('@').expect("id@island");
            let address = (!text.starts_with('-')).then(|| format!("10.0.0.{id}:7600"));
            let mut member = Member::new(id.parse().expect("a number"), island, address);
            member.relay = !text.starts_with('!');
            if !topology.islands.iter().any(|existing| existing.name == island) {
                topology.islands.push(Island { name: island.into() });
            }
            topology.members.push(member);
        }
        for text in apart.split_whitespace() {
            let (one, other) = text.split_once('|').expect("one|other");
            for (from, to) in [(one, other), (other, one)] {
                topology.links.push(Link { from: from.into(), to: to.into(), dial: false });
            }
        }
        topology.check().map(|()| topology).map_err(|error| error.to_string())
    }

    #[test]
    fn relays_make_members_reachable() {
        for (description, members, apart) in [
            ("a hub and spokes that only dial", "1@hub -2@a -3@b -4@c", ""),
            ("a chain of four islands", "1@a 2@b 3@c 4@d", "a|c a|d b|d"),
            ("a bridge between two groups", "1@a 2@a 3@m 4@b 5@b", "a|b"),
            (
                "spokes around a ring with one member that does not relay",
                "1@a 2@b !3@c 4@d",
                "a|c b|d",
            ),
            ("a pair that does not relay", "!1@a !2@b", ""),
        ] {
            assert_eq!(build_topology(members, apart).map(|_| ()), Ok(()), "{description}");
        }
    }

    #[test]
    fn unreachable_members_are_named_with_hint() {
        for (members, apart, expected) in [
            (
                "!1@hub -2@a -3@b",
                "",
                "members 2 and 3: cannot reach each other: every path between them leads through \
                 a member with relay = false (1); remove relay = false from one that joins them, \
                 or let one dial the other",
            ),
            (
                "1@a 2@b !3@c 4@d",
                "a|c a|d b|d",
                "members 1 and 4: cannot reach each other: every path between them leads through \
                 a member with relay = false (3); remove relay = false from one that joins them, \
                 or let one dial the other",
            ),
            (
                "1@a 2@b 3@c",
                "a|c b|c",
                "islands `c`: this island is unreachable: members 3 and 1 cannot reach each \
                 other; set dial = true in a [[links]] entry from or to `c`",
            ),
            (
                "-1@a -2@b -3@c",
                "",
                "islands `a`: this island is unreachable: members 1 and 2 cannot reach each \
                 other; give member 1 or 2 an address",
            ),
            (
                "1@a 2@b 3@c 4@d",
                "a|c a|d b|c b|d",
                "members 1 and 3: cannot reach each other: no chain of links joins them; \
                 set dial = true from `a` to `c` or back, or give them a relay",
            ),
            (
                "1@a -2@a -3@b",
                "a|b",
                "islands `b`: this island is unreachable: members 3 and 1 cannot reach each \
                 other; set dial = true in a [[links]] entry from or to `b`",
            ),
        ] {
            assert_eq!(build_topology(members, apart).expect_err(members), expected);
        }
    }

    #[test]
    fn relay_defaults_to_true() {
        let text = TWO_ISLANDS.replace("\"south\" },", "\"south\", relay = false },");
        let topology = Topology::parse(&text);
        let relays: Vec<_> =
            topology.expect("valid").members.iter().map(|member| member.relay).collect();
        assert_eq!(relays, [true, true, false]);
    }

    #[test]
    fn weight_defaults_to_one_and_is_bounded() {
        let text = |weight: &str| {
            format!("[[islands]]\nname = \"a\"\n[[members]]\nid = 1\nisland = \"a\"\n{weight}")
        };
        let weight =
            |line: &str| Topology::parse(&text(line)).map(|topology| topology.members[0].weight);
        assert_eq!(weight(""), Ok(1));
        assert_eq!(weight("weight = 0"), Ok(0));
        assert_eq!(weight("weight = 1000"), Ok(1000));
        let error = weight("weight = 1001").unwrap_err().to_string();
        assert_eq!(error, "members 1: weight: is 1001; use 0 to 1000");
    }

    #[test]
    fn witness_key_round_trips_and_is_checked() {
        let parse = |lines: &[&str]| {
            let member = |(id, line)| {
                format!("[[members]]\nid = {id}\nisland = \"a\"\naddress = \"h{id}\"\n{line}\n")
            };
            let members: String = (1..).zip(lines).map(member).collect();
            Topology::parse(&format!("[[islands]]\nname = \"a\"\n{members}"))
        };
        let topology = parse(&["witness = false", "", "witness = true"]).unwrap();
        assert_eq!(topology.witness().map(|member| member.id), Some(3));
        let text = toml::to_string(&topology).unwrap();
        assert_eq!((text.matches("witness").count(), text.contains("weight")), (1, false));
        assert_eq!(Topology::parse(&text), Ok(topology.clone()));
        assert_eq!(parse(&["", "", "witness = true\nweight = 0"]), Ok(topology));
        for (lines, expected) in [
            (&["", "witness = true", "witness = true"][..], "member 2 is the witness already"),
            (&["", "witness = true"], "needs at least two members that store the data"),
            (&["", "", "witness = true\nweight = 2"], "a witness owns no keys"),
            (&["", "", "weight = 65535"], "use 0 to 1000"),
        ] {
            let error = parse(lines).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn keys_must_be_unique_and_all_or_none() {
        let key = |byte| PublicKey([byte; 32]);
        let check_with_keys = |keys: [Option<PublicKey>; 3]| {
            let mut topology = Topology::parse(TWO_ISLANDS).expect("valid");
            topology.members.iter_mut().zip(keys).for_each(|(member, key)| member.key = key);
            topology.check().map_err(|error| error.to_string())
        };
        assert_eq!(check_with_keys([Some(key(1)), Some(key(2)), Some(key(3))]), Ok(()));
        assert_eq!(
            check_with_keys([Some(key(1)), Some(key(2)), Some(key(1))]).expect_err("twice"),
            "members 3: key: is member 1's key too; generate another with `holm keygen`, because \
             each member needs its own"
        );
        assert_eq!(
            check_with_keys([None, Some(key(2)), Some(key(3))]).expect_err("missing"),
            "members 1: key: is missing, but member 2 has one; add key = \"holm-public-…\", as \
             `holm keygen` prints it, or remove all keys"
        );
    }

    #[test]
    fn private_key_error_hides_key_text() {
        let private = holm_transport::PrivateKey::from([7; 32]).reveal();
        let text = format!("[[members]]\nid = 1\nisland = \"n\"\nkey = \"{}\"\n", *private);
        let error = Topology::parse(&text).expect_err("a private key");
        assert_eq!((error.line, error.key.as_str()), (Some(4), "key"));
        assert!(error.problem.contains("this is a private key"), "{error}");
        assert!(!error.to_string().contains(&private[20..]), "{error}");
    }

    #[test]
    fn syntax_errors_report_line() {
        let text = "[[islands]]\nname = \"n\"\ncolour = \"red\"\n";
        let error = Topology::parse(text).expect_err("an unknown key");
        assert_eq!((error.line, error.key.as_str()), (Some(3), "colour"));
        assert!(error.problem.contains("unknown field `colour`"), "{error}");
        let text =
            "[[islands]]\nname = \"n\"\n[[members]]\nid = 1\nisland = \"n\"\naddress = \"::1\"\n";
        let error = Topology::parse(text).expect_err("an ambiguous address");
        assert_eq!(error.line, Some(6));
        assert!(error.problem.contains("write an IPv6 address as [::1]:7600"), "{error}");
    }

    #[test]
    fn addresses_are_normalized_or_rejected() {
        for (text, expected) in [
            ("localhost", "localhost:7600"),
            ("10.1.2.3:80", "10.1.2.3:80"),
            ("[::1]", "[::1]:7600"),
            ("[::1]:9", "[::1]:9"),
            ("0", "0:7600"),
        ] {
            assert_eq!(with_port(text, MEMBER_PORT).as_deref(), Ok(expected));
        }
        for text in ["", ":80", "::1", "a:b", "a:70000", "a b:1", "[]:1"] {
            assert!(with_port(text, MEMBER_PORT).is_err(), "{text}");
        }
        for (text, cause) in [("7680", "such as 127.0.0.1:7680"), ("http://a:80", "is a URL")] {
            assert!(with_port(text, MEMBER_PORT).is_err_and(|error| error.contains(cause)));
        }
    }
}
