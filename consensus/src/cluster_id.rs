//! What the id of a cluster tells each node that sees it: when the cluster began, and whether its first nodes founded it empty.
//!
//! An id is a UUID that begins with the Unix time in milliseconds (RFC 9562, version 7). A cluster that was founded has the
//! version 8 instead. Releases before 0.7.0 drew ids of version 4, which tell neither.

use uuid::Uuid;

const TIME_BYTES: usize = 6;
/// The upper half of this byte is the version.
const VERSION_BYTE: usize = 6;
const ORDINARY: u8 = 7;
const FOUNDED: u8 = 8;

/// For a cluster that begins with data: one that is restored, recovered or taken over.
pub fn draw(now_ms: u64) -> String {
    let mut bytes = Uuid::new_v4().into_bytes();
    bytes[..TIME_BYTES].copy_from_slice(&now_ms.to_be_bytes()[8 - TIME_BYTES..]);
    with_version(bytes, ORDINARY)
}

/// Marks a new id as that of a cluster which empty nodes begin with their usual commands. They may have lost their disks.
pub fn mark_founded(id: &str) -> String {
    with_version(Uuid::try_parse(id).expect("a new id is a UUID").into_bytes(), FOUNDED)
}

fn with_version(mut bytes: [u8; 16], version: u8) -> String {
    bytes[VERSION_BYTE] = (version << 4) | (bytes[VERSION_BYTE] & 0x0f);
    Uuid::from_bytes(bytes).to_string()
}

pub fn was_founded(id: &str) -> bool {
    Uuid::try_parse(id).is_ok_and(|id| id.get_version_num() == usize::from(FOUNDED))
}

/// Whether `other` is known to have begun after `own`. A beginning in the future shows that a clock is wrong, and proves nothing.
pub fn is_younger(other: &str, own: &str, now_ms: u64) -> bool {
    (began_ms(own) + 1..=now_ms).contains(&began_ms(other))
}

/// An id without a time is older than all others.
fn began_ms(id: &str) -> u64 {
    let has_time = |id: &Uuid| [ORDINARY, FOUNDED].map(usize::from).contains(&id.get_version_num());
    Uuid::try_parse(id).ok().filter(has_time).map_or(0, |id| id.as_u64_pair().0 >> (64 - 8 * TIME_BYTES))
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::backup::descendant_id;

    use super::*;

    #[test]
    fn an_id_tells_how_and_when_its_cluster_began() {
        let (earlier_release, founded) = (Uuid::new_v4().to_string(), mark_founded(&draw(1_000)));
        let recovered = descendant_id(&founded, &draw(2_000));
        assert_eq!([&earlier_release, &founded, &recovered].map(|id| was_founded(id)), [false, true, false]);
        assert!(is_younger(&recovered, &founded, 2_000) && is_younger(&founded, &earlier_release, 2_000));
        assert!(!is_younger(&founded, &recovered, 2_000) && !is_younger(&earlier_release, &founded, 2_000));
        assert!(!is_younger(&founded, &founded, 2_000));
        assert!(!is_younger(&recovered, &founded, 1_999), "this node's clock is behind");
    }
}
