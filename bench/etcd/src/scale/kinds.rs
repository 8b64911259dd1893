//! The kinds of objects, and how many there are.

use vaultdb_bench::digits;

pub struct Kind {
    pub prefix: &'static str,
    /// This and the next field are for 1,000 Kubernetes nodes.
    keys: usize,
    pub writes_per_s: f64,
    pub value_bytes: usize,
}

pub const LEASES: usize = 0;
pub const NODES: usize = 1;
pub const PODS: usize = 2;
pub const EVENTS: usize = 3;

pub const KINDS: [Kind; 4] = [
    Kind { prefix: "/registry/leases/kube-node-lease/", keys: 1_000, writes_per_s: 100.0, value_bytes: 869 },
    Kind { prefix: "/registry/minions/", keys: 1_000, writes_per_s: 3.9, value_bytes: 55_000 },
    Kind { prefix: "/registry/pods/default/", keys: 13_000, writes_per_s: 20.0, value_bytes: 10_000 },
    Kind { prefix: "/registry/events/default/", keys: 3_600, writes_per_s: 1.0, value_bytes: 1_000 },
];

impl Kind {
    pub fn count(&self, nodes: usize) -> usize {
        (self.keys * nodes).div_ceil(1_000)
    }

    pub fn key(&self, number: usize) -> Vec<u8> {
        [self.prefix.as_bytes(), b"object-", &digits(number as u64)].concat()
    }

    /// Returns the number that [`Kind::key`] has put into a key.
    pub fn number(key: &[u8]) -> Option<usize> {
        std::str::from_utf8(key).ok()?.rsplit('-').next()?.parse().ok()
    }
}
