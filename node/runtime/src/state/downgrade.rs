//! Encodes a proposal for a cluster whose state version is below that of this build.

use super::command_list::CommandListBuilder;
use super::envelope::Body;
use holm_state::codec::{self, Downgrade, Layout};
use holm_state::hash::digest_if_unordered;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A proposal as an older build would have made it.
pub(crate) struct OlderProposal {
    pub(crate) body: Body,
    /// The digest for an idempotency key, if the commands have a hash map or a hash set.
    pub(crate) unordered_digest: Option<u64>,
    /// Whether the bytes would be other commands if an upgrade overtook them on the way to the log.
    pub(crate) is_ambiguous: bool,
}

/// Converts `body`, whose commands have the type `C` and all of its fields, to `layout`.
pub(crate) fn downgrade<C: Serialize + DeserializeOwned>(
    body: &Body,
    layout: Layout,
) -> Downgrade<OlderProposal> {
    // The entry that opens a session has no command.
    let Ok(commands) = body.commands().map(codec::decode).collect::<Result<Vec<C>, _>>() else {
        return Downgrade::Unchanged;
    };

    let mut parts = Vec::new();
    let mut is_changed = false;
    let mut is_ambiguous = false;
    for (command, whole) in commands.iter().zip(body.commands()) {
        match layout.downgrade(command) {
            Downgrade::Unchanged => parts.push(whole.to_vec()),
            Downgrade::Encoded(reduced) => {
                is_changed = true;
                is_ambiguous |= layout.is_ambiguous::<C>(&reduced);
                parts.push(reduced);
            }
            Downgrade::Lossy => return Downgrade::Lossy,
        }
    }
    if !is_changed {
        return Downgrade::Unchanged;
    }

    let unordered_digest = layout.run(|| match body {
        Body::Batch(_) => digest_if_unordered(&commands),
        _ => digest_if_unordered(&commands[0]),
    });
    let body = replace_commands(body, &parts);
    Downgrade::Encoded(OlderProposal { body, unordered_digest, is_ambiguous })
}

fn replace_commands(body: &Body, commands: &[Vec<u8>]) -> Body {
    match body {
        Body::Command(_) => Body::Command(commands.concat().into()),
        Body::Fenced(fence, _) => Body::Fenced(fence.clone(), commands.concat().into()),
        Body::Batch(_) => {
            let mut list = CommandListBuilder::default();
            for command in commands {
                list.push(command);
            }
            Body::Batch(list.finish())
        }
        Body::System(_) => unreachable!("it has no command of the application"),
    }
}
