//! Nodes and other programs as processes, and their ports, links and disks.

pub mod browser;
pub mod cluster;
pub mod commands;
pub mod etcdctl;
pub mod frozen;
pub mod links;
pub mod node;
pub mod page;
pub mod ports;
pub mod rclone;
pub mod seaweedfs;
pub mod small_disk;
pub mod snapshots;
pub mod status;
pub mod turn;
