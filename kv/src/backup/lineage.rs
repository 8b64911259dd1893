//! Which clusters descend from each other. A restored or recovered cluster keeps the end of its ancestor's id, so the ids alone tell.

/// The last two groups of a UUID, with 62 random bits. The groups before them are the cluster's number on the etcd port.
const FAMILY_CHARS: usize = 17;
const ID_CHARS: usize = 36;

fn family(id: &str) -> Option<&str> {
    id.get(ID_CHARS - FAMILY_CHARS..).filter(|_| id.len() == ID_CHARS)
}

/// Whether two clusters are the same, or have an ancestor in common.
pub fn are_related(a: &str, b: &str) -> bool {
    a == b || family(a).is_some_and(|known| Some(known) == family(b))
}

/// The id of a cluster that continues `ancestor`. `random_id` is a new UUID.
pub fn descendant_id(ancestor: &str, random_id: &str) -> String {
    let is_uuid = |family: &&str| family.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    match (family(ancestor).filter(is_uuid), random_id.get(..ID_CHARS - FAMILY_CHARS)) {
        (Some(family), Some(own)) => format!("{own}{family}"),
        _ => random_id.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendants_are_related_and_have_ids_of_their_own() {
        let [first, second, third] =
            ["1", "2", "3"].map(|digit| "xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx".replace('x', digit));
        let child = descendant_id(&first, &second);
        assert_eq!(child, "22222222-2222-4222-8111-111111111111");
        assert!(are_related(&first, &child) && are_related(&descendant_id(&child, &third), &first));
        assert!(!are_related(&first, &second) && !are_related("", "c") && are_related("c", "c"));
        assert_eq!(descendant_id("c", &second), second);
    }
}
