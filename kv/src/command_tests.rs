//! The encoding and the limits of commands.

use super::*;
use crate::access::Grants;
use crate::conditional_write::{Condition, IdempotencyKey};
use crate::lease::{LeaseChoice, LeaseTerms, Ttl};
use crate::limits::{BATCH_BYTES_MAX, BATCH_PAIRS_MAX};

#[test]
fn only_sets_grow() {
    let key = Key::new("k").expect("key");
    let conditional = |write| {
        Command::ConditionalWrite(Box::new(ConditionalWrite::new(write, vec![Condition::Present], None)))
    };
    assert!(Command::Set { pairs: vec![] }.grows());
    assert!(conditional(Write::Set { pairs: vec![] }).grows());
    assert!(!conditional(Write::Delete { key: key.clone() }).grows());
    assert!(!Command::Delete { key }.grows());
    assert!(!Command::AdvanceRevision { by: 1 }.grows());
}

/// Otherwise old logs would be unreadable.
#[test]
fn the_encoding_does_not_change() {
    let key = Key::new("k").expect("key");
    let set = Command::Set { pairs: vec![(key.clone(), Value::from_static(b"v"))] };
    assert_eq!(postcard::to_vec(&set).expect("encode"), [0, 1, 1, b'k', 1, b'v']);
    let delete = Command::Delete { key };
    assert_eq!(postcard::to_vec(&delete).expect("encode"), [1, 1, b'k']);
    let register = Command::RegisterNode {
        name: "n".into(),
        instance: None,
        addr: MemberAddr { raft: "r:1".into(), http: "h:1".into() },
    };
    assert_eq!(
        postcard::to_vec(&register).expect("encode"),
        [2, 1, b'n', 0, 3, b'r', b':', b'1', 3, b'h', b':', b'1']
    );
    let write = Write::Delete { key: Key::new("k").expect("key") };
    let conditions = vec![Condition::Revisions(vec![5]), Condition::Absent];
    let conditional = Command::ConditionalWrite(Box::new(ConditionalWrite::new(write, conditions, None)));
    assert_eq!(postcard::to_vec(&conditional).expect("encode"), [3, 1, 1, b'k', 2, 0, 1, 5, 3, 0]);
    let write = Write::Set { pairs: vec![] };
    let name = IdempotencyKey::new("id").expect("visible");
    let conditional = Command::ConditionalWrite(Box::new(ConditionalWrite::new(write, vec![], Some(name))));
    let bytes = postcard::to_vec(&conditional).expect("encode");
    assert_eq!(bytes[..7], [3, 0, 0, 0, 1, 2, b'i']);
    // 32 bytes of the fingerprint, then the leader's time.
    assert_eq!((bytes.len(), bytes[40]), (41, 0));
    let advance = Command::AdvanceRevision { by: 5 };
    assert_eq!(postcard::to_vec(&advance).expect("encode"), [4, 5]);
    let raise = Command::RaiseVersion { to: 2 };
    assert_eq!(postcard::to_vec(&raise).expect("encode"), [5, 2]);
    assert_eq!(postcard::to_vec(&Command::NoteTime { unix_ms: 7 }).expect("encode"), [13, 7]);
    assert_eq!(postcard::to_vec(&Command::ExpireHistory { revision: 7 }).expect("encode"), [15, 7]);
}

#[test]
fn the_encoding_of_tokens_does_not_change() {
    let grants = Grants { read: vec!["r".into()], admin: true, ..Grants::default() };
    let token = Token { name: "n".into(), hash: [7; 32], grants, expires_ms: Some(3) };
    let create = Command::CreateToken { token: token.into(), now_ms: 5 };
    let expected = [&[6, 1, b'n'], &[7; 32][..], &[1, 1, b'r', 0, 0, 1, 0, 1, 3, 5]].concat();
    assert_eq!(postcard::to_vec(&create).expect("encode"), expected);
    let revoke = Command::RevokeToken { name: "n".into() };
    assert_eq!(postcard::to_vec(&revoke).expect("encode"), [7, 1, b'n']);
    use TokenOutcome::{Created, NameTaken, NotFound, Revoked, TooMany};
    for (number, outcome) in (0..).zip([Created, NameTaken, TooMany, Revoked, NotFound]) {
        assert_eq!(postcard::to_vec(&ApplyResult::Token(outcome)).expect("encode"), [6, number]);
    }
}

#[test]
fn the_encoding_of_leases_does_not_change() {
    let id = LeaseId::new(3).expect("not 0");
    let terms = LeaseTerms { id, ttl: Ttl::MIN, owner: Some("o".into()) };
    let pairs = vec![(Key::new("k").expect("key"), Value::new())];
    let updates = vec![(LeaseStamp { log_index: 9, id }, LeaseUpdate::SaveRemaining(Some(Ttl::MIN)))];
    for (command, expected) in [
        (Write::GrantLease(terms.clone()).into(), &[3, 3, 6, 1, 1, 1, b'o', 0, 0][..]),
        (Write::GrantImplicitLease(terms).into(), &[3, 5, 6, 1, 1, 1, b'o', 0, 0]),
        (
            Write::SetLeased { pairs, lease: LeaseChoice::Existing(id) }.into(),
            &[3, 4, 1, 1, b'k', 0, 0, 6, 0, 0],
        ),
        (Command::RevokeLease { id }, &[11, 6]),
        (Command::UpdateLeases { term: 2, updates }, &[12, 2, 1, 9, 6, 1, 1, 1]),
    ] {
        assert_eq!(postcard::to_vec(&command).expect("encode"), expected);
        assert_eq!(postcard::from_bytes(expected), Ok(command));
    }
}

/// Bytes from another node never become a command that no client could have sent.
#[test]
fn invalid_commands_are_not_decoded() {
    fn encoded(command: impl Serialize) -> Vec<u8> {
        postcard::to_vec(&command).expect("encode")
    }
    let pair = |key: usize, value: usize| ("k".repeat(key), "v".repeat(value));
    let delete = |revisions: usize, conditions: usize, key: &str| {
        let condition = (0_u8, vec![5_u64; revisions]);
        let attempt = Some((key, [0_u8; 32], 0_u64));
        encoded((3_u8, (1_u8, "k"), vec![condition; conditions], attempt))
    };
    let register = |name: &str, instance: usize, raft: &str| {
        encoded((2_u8, name, Some("i".repeat(instance)), (raft, "")))
    };
    let create = |name: &str, read: (usize, usize), write: usize| {
        let (read, write) = (vec!["p".repeat(read.1); read.0], vec![""; write]);
        encoded((6_u8, name, [0_u8; 32], (read, write, false, false, false), None::<u64>, 0_u64))
    };
    let valid = [
        encoded((0_u8, vec![pair(1, 0); 128])),
        encoded((0_u8, vec![pair(4096, 16 << 20)])),
        encoded((1_u8, "k")),
        register("n", 72, "r:1"),
        register("n", 0, ""),
        delete(16, 2, "id"),
        encoded((4_u8, 1_u64 << 53)),
        create("n", (64, 128), 64),
    ];
    let invalid = [
        encoded((0_u8, Vec::<(String, String)>::new())),
        encoded((0_u8, vec![pair(1, 0); 129])),
        encoded((0_u8, vec![pair(0, 0)])),
        encoded((0_u8, vec![pair(4097, 0)])),
        encoded((0_u8, vec![pair(1, (16 << 20) + 1)])),
        encoded((0_u8, vec![pair(1, 1 << 21); 2])),
        // More items than there are bytes.
        encoded((0_u8, u64::MAX, "k")),
        encoded((1_u8, "")),
        register("a b", 1, "r:1"),
        register("n", 73, "r:1"),
        register("n", 1, "r"),
        delete(17, 2, "id"),
        delete(16, 3, "id"),
        delete(16, 2, "i d"),
        encoded((4_u8, (1_u64 << 53) + 1)),
        create("a b", (0, 0), 0),
        create("n", (65, 1), 0),
        create("n", (64, 129), 0),
        create("n", (0, 0), 65),
        encoded((7_u8, "a b")),
    ];
    for (bytes, is_valid) in valid.iter().map(|b| (b, true)).chain(invalid.iter().map(|b| (b, false))) {
        let decoded = postcard::from_bytes::<Command>(bytes);
        let start = &bytes[..bytes.len().min(16)];
        assert_eq!(decoded.is_ok(), is_valid, "{start:?} of {} bytes: {:?}", bytes.len(), decoded.err());
    }
}

fn pairs(count: usize, value_bytes: usize) -> Vec<(Key, Value)> {
    let value = Value::from(vec![b'v'; value_bytes]);
    (0..count).map(|i| (Key::new(format!("{i:04}")).expect("short key"), value.clone())).collect()
}

#[test]
fn limits_are_inclusive() {
    let limits = Limits::default();
    assert_eq!(limits.check_pairs(&pairs(0, 1)), Err(BadInput::EmptyBatch));
    assert_eq!(limits.check_pairs(&pairs(BATCH_PAIRS_MAX, 1)), Ok(()));
    assert_eq!(
        limits.check_pairs(&pairs(BATCH_PAIRS_MAX + 1, 1)),
        Err(BadInput::TooManyPairs { pairs: BATCH_PAIRS_MAX + 1 })
    );
    assert_eq!(limits.check_pairs(&pairs(1, VALUE_BYTES_MAX_DEFAULT)), Ok(()));
    assert_eq!(
        limits.check_pairs(&pairs(1, VALUE_BYTES_MAX_DEFAULT + 1)),
        Err(BadInput::ValueTooLarge { bytes: VALUE_BYTES_MAX_DEFAULT + 1, limit: VALUE_BYTES_MAX_DEFAULT })
    );
    let each = BATCH_BYTES_MAX / 4 - 4;
    assert_eq!(limits.check_pairs(&pairs(4, each)), Ok(()));
    assert_eq!(
        limits.check_pairs(&pairs(4, each + 1)),
        Err(BadInput::BatchTooLarge { bytes: BATCH_BYTES_MAX + 4 })
    );
}
