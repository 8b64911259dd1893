//! The header by which a following cluster learns that its source is a VaultDB, and which clusters that follows.
//!
//! A request that has the header gets it back, with the ids of those clusters. etcd ignores it.

use hyper::header::HeaderValue;

pub(crate) const HEADER: &str = "vaultdb-upstream";
/// Proxies may drop a header without a value.
const NONE: &str = "none";

pub(crate) fn encode(cluster_ids: &[u64]) -> HeaderValue {
    if cluster_ids.is_empty() {
        return HeaderValue::from_static(NONE);
    }
    let ids: Vec<_> = cluster_ids.iter().map(|id| format!("{id:x}")).collect();
    ids.join(",").parse().expect("digits and commas are valid in a header")
}

pub(crate) fn decode(value: &HeaderValue) -> Option<Vec<u64>> {
    match value.to_str().ok()? {
        NONE => Some(Vec::new()),
        ids => ids.split(',').map(|id| u64::from_str_radix(id, 16).ok()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_survive_the_header() {
        for ids in [vec![], vec![0], vec![u64::MAX, 77]] {
            assert_eq!(decode(&encode(&ids)), Some(ids));
        }
        assert_eq!(decode(&HeaderValue::from_static("4d,x")), None);
    }
}
