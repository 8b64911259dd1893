//! Tests of real node processes on loopback, which are used over HTTP, killed, paused and disconnected.
//!
//! `support` starts the nodes, one cluster at a time.

#![allow(clippy::unwrap_used)]

mod backup;
mod bench;
mod bootstrap_expect;
mod cli;
mod client_commands;
mod client_libraries;
mod conditions;
mod corruption;
mod cut_off;
mod dashboard;
mod dashboard_keys;
mod dashboard_leases;
mod dashboard_outage;
mod dashboard_sign_in;
mod dev;
mod early_ack;
mod etcd_port;
mod examples;
mod failpoints;
mod faults;
mod foreign_pages;
mod handover;
mod harness;
mod history;
mod http_contract;
mod http_routes;
mod import_export;
mod join;
mod kill_all;
mod kill_two;
mod linearizability;
mod listing;
mod lock_command;
mod locks;
mod log_kept;
mod members;
mod monitoring_files;
mod moving;
mod nemesis;
mod operations;
mod out_of_space;
mod overload;
mod partition;
mod paused_leader;
mod read_levels;
mod recover;
mod restart_identity;
mod restart_reads;
mod revisions;
mod rolling_restart;
mod security;
mod security_docs;
mod seed_walk;
mod snapshot_install;
mod snapshot_transfer;
mod snapshots;
mod support;
mod transactions;
mod undo_by_time;
mod upgrade;
mod watch;
mod wiped_node;
