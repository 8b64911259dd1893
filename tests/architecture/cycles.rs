//! Finds the cycles of a directed graph.

use std::collections::{BTreeMap, BTreeSet};

/// The groups of nodes that reach each other.
pub fn cycles(edges: &BTreeMap<usize, BTreeSet<usize>>) -> Vec<Vec<usize>> {
    let reachable = |from: usize| {
        let mut seen = BTreeSet::new();
        let mut next: Vec<usize> = edges.get(&from).into_iter().flatten().copied().collect();
        while let Some(node) = next.pop() {
            if seen.insert(node) {
                next.extend(edges.get(&node).into_iter().flatten());
            }
        }
        seen
    };
    let reached: BTreeMap<usize, BTreeSet<usize>> =
        edges.keys().map(|node| (*node, reachable(*node))).collect();
    let mut found: Vec<Vec<usize>> = Vec::new();
    for (node, targets) in reached.iter().filter(|(node, targets)| targets.contains(node)) {
        if !found.iter().any(|cycle| cycle.contains(node)) {
            found.push(targets.iter().filter(|other| reached[other].contains(node)).copied().collect());
        }
    }
    found
}
