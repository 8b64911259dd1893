//! The parameters of a probe.

/// All values of one parameter. One without `=` has the empty value.
pub(super) fn values<'q>(query: &'q str, name: &'q str) -> impl Iterator<Item = &'q str> {
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.filter(move |(found, _)| *found == name).map(|(_, value)| value)
}
