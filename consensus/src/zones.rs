//! Says whether the cluster would survive the loss of each zone.
//!
//! Invariant: in doubt the answer is no. A voter that is down does not count, nor one whose zone is not known: it may be in any.

use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZoneStatus {
    pub name: String,
    /// The voters in this zone, reachable or not.
    pub voters: usize,
    /// The voters that this node reaches, and that are known to be in another zone.
    pub voters_left: usize,
    /// A majority of all voters.
    pub voters_needed: usize,
}

impl ZoneStatus {
    pub fn survives_loss(&self) -> bool {
        self.voters_left >= self.voters_needed
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Placement<'a> {
    pub zone: Option<&'a str>,
    pub is_voter: bool,
    pub is_reachable: bool,
}

pub fn zones_of(members: &[Placement<'_>]) -> Vec<ZoneStatus> {
    let voters = || members.iter().filter(|member| member.is_voter);
    let describe = |name: &str| ZoneStatus {
        name: name.to_owned(),
        voters: voters().filter(|voter| voter.zone == Some(name)).count(),
        voters_left: voters()
            .filter(|voter| voter.is_reachable && voter.zone.is_some_and(|zone| zone != name))
            .count(),
        voters_needed: vaultdb_kv::majority(voters().count()),
    };
    let names: BTreeSet<&str> = members.iter().filter_map(|member| member.zone).collect();
    names.into_iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member is its zone, or `-` for none, followed by `!` if it is down and `l` if it is a learner.
    fn member(text: &str) -> Placement<'_> {
        let (zone, marks) = text.split_at(1);
        Placement { zone: (zone != "-").then_some(zone), is_voter: marks != "l", is_reachable: marks != "!" }
    }

    fn zones(members: &str) -> Vec<ZoneStatus> {
        zones_of(&members.split(' ').map(member).collect::<Vec<_>>())
    }

    #[test]
    fn a_zone_may_be_lost_if_a_majority_is_known_to_run_elsewhere() {
        for (members, may_be_lost) in [
            ("a a b b c", "abc"),
            ("a a b b", ""),
            ("a a b", "b"),
            ("a", ""),
            ("a! a b b c", "ac"),
            ("a! a! b b c", "a"),
            ("a a b b c!", "c"),
            ("a a b b -", ""),
            ("a b c d -", "abcd"),
            ("a a b b cl", "c"),
            ("a a b bl bl", "b"),
        ] {
            let survived = zones(members).into_iter().filter(ZoneStatus::survives_loss);
            assert_eq!(survived.map(|zone| zone.name).collect::<String>(), may_be_lost, "{members}");
        }
    }

    #[test]
    fn voters_are_counted_for_each_named_zone() {
        let zone = |name: &str, voters, voters_left| ZoneStatus {
            name: name.into(),
            voters,
            voters_left,
            voters_needed: 3,
        };
        assert_eq!(zones("b a a! - cl"), [zone("a", 2, 1), zone("b", 1, 1), zone("c", 0, 2)]);
        assert_eq!(zones("- - -"), []);
    }
}
