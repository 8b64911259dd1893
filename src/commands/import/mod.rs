//! `vaultdb import`, in constant memory.
//!
//! 1. `records` recognizes the format, and reads `lines` with `ndjson` or `csv`.
//! 2. `command` checks a whole file first, then reads it again in chunks. A pipe is read once.
//! 3. `upload` writes a chunk. The next one begins when it is complete, so the last value of a key wins.
//! 4. `checkpoint` notes how much is complete, so that an interrupted import can resume.
//!
//! With `--from-etcd`, `from_etcd` reads the chunks through `etcd_gateway` instead, and there are no checkpoints.

mod checkpoint;
mod command;
mod csv;
mod etcd_gateway;
mod from_etcd;
mod lines;
mod ndjson;
mod record;
mod records;
mod upload;

pub use command::ImportArgs;
