//! Tests of consensus through its public interface, with clusters in one process.

#![allow(clippy::unwrap_used)]
// The futures of these tests contain those of openraft, which are deeply nested.
#![recursion_limit = "256"]

mod catch_up;
mod disk_space;
mod distance;
mod early_ack;
mod following;
mod fresh_reads;
mod history_compaction;
mod leases;
mod membership;
mod node_certificates;
mod partitions;
mod reader_majority;
mod replica_check;
mod rough_peers;
mod sites;
mod slow_disks;
mod versions;
mod write_latency;
