//! The field of a backup's header that names the state machine, from version 2 on.
//!
//! ```text
//! is a database u8 │ length u32 │ name │ from version 3: length u32 │ types
//! ```

use crate::messages::identity::MachineName;
use bytes::{Buf, BufMut, Bytes};
use holm_state::types::Types;

pub(super) fn encode(machine: &MachineName) -> Vec<u8> {
    let mut field = vec![u8::from(machine.is_database)];
    let types = machine.types.as_ref().map(Types::encode);
    for part in [Some(machine.name.as_bytes()), types.as_deref()].into_iter().flatten() {
        field.put_u32_le(u32::try_from(part.len()).expect("the name and the types are short"));
        field.put_slice(part);
    }
    field
}

/// Takes the field from the start of `rest`.
pub(super) fn decode(rest: &mut Bytes, has_types: bool) -> Option<MachineName> {
    let is_database = match rest.try_get_u8().ok()? {
        0 => false,
        1 => true,
        _ => return None,
    };

    let name = String::from_utf8(take_part(rest)?.to_vec()).ok()?;
    let types = if has_types { Some(Types::decode(&take_part(rest)?)?) } else { None };
    Some(MachineName { name, is_database, types })
}

fn take_part(rest: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(rest.try_get_u32_le().ok()?).ok()?;
    (length <= rest.len()).then(|| rest.split_to(length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::backup::tests::backup;
    use crate::storage::backup::{Backup, BackupHeader, HEADER_BYTES, PREFIX_BYTES};

    #[test]
    fn only_a_name_needs_version_2() {
        assert!(backup().file().starts_with(b"HOLMBACK\x01\0\0\0"));

        let BackupHeader { cluster, source, meta, .. } = backup().header;
        let machine = MachineName { name: "shop".into(), is_database: true, types: None };
        let named = Backup::encode(cluster, Some(machine), source, meta, b"the state");

        let file = named.file().clone();
        assert!(file.starts_with(b"HOLMBACK\x02\0\0\0"));
        assert!(file[PREFIX_BYTES + HEADER_BYTES..].starts_with(b"harbour\x01\x04\0\0\0shop"));
        assert_eq!(Backup::read(file), Ok(named));
    }
}
