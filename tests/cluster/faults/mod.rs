//! What a cluster guarantees while its processes, disks and links fail.

mod bootstrap_expect;
mod conditions;
mod connection_limit;
pub mod corruption;
mod cut_off;
mod early_ack;
mod failpoints;
mod handover;
mod injected;
mod locks;
mod log_kept;
mod name_server;
pub mod nemesis;
mod out_of_space;
mod overload;
mod own_data_fills_disk;
mod paused_leader;
pub mod recover;
mod restart_identity;
mod restart_reads;
mod rolling_restart;
mod second_cluster;
mod snapshot_install;
mod snapshot_transfer;
mod snapshots;
mod surroundings;
mod watch;
