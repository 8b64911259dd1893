//! The tests of `make test`: joins, kills, partitions, restores, TLS and the data of earlier releases.
//!
//! They are quick, and need no root, no network, and no program that a plain system lacks.

pub mod backup;
mod certificates;
pub mod frozen_data;
mod frozen_etcd_data;
mod join;
mod kill_all;
mod kill_two;
mod partition;
mod security;
mod transactions;
mod wiped_node;
