//! Tests of the log and the store through their public interface, on real files.

#![allow(clippy::unwrap_used)]

mod archive_state;
mod authors;
mod common;
mod conditional_writes;
mod cost;
mod crash;
mod damage;
mod failing_disk;
mod folders;
mod follow_commands;
mod follow_model;
mod follow_staging;
mod formats;
mod history;
mod implicit_leases;
mod inline_values;
mod large_deletes;
mod leases;
mod log_durability;
mod log_end;
mod log_oracle;
mod log_salvage;
mod quotas;
mod range_compares;
mod range_heads;
mod replaced_values;
mod restore;
mod short_ranges;
mod snapshot_transfer;
mod snapshots;
mod state_hash;
mod store_model;
mod summaries;
mod usage;
mod value_batches;
mod views;
