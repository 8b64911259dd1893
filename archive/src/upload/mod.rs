//! Keeps the archive up to date. Every node runs this, and only the leader writes.
//!
//! 1. `own_line.rs` finds this cluster's line of history, and `tip.rs` how far it reaches. `evidence.rs` tells both what is its own.
//!    The round stops here if the encryption would end, or if `presence.rs` finds that the archive has vanished.
//! 2. `changes.rs` uploads the next segment from the history. That is the only buffer, so writes never wait.
//!    Before it, `credentials.rs` uploads the tokens and users if they have changed.
//! 3. `full.rs` uploads a full backup meanwhile, if one is due or the history no longer reaches back to the archive.
//! 4. `retention.rs` deletes what has expired.
//!
//! `uploader.rs` decides when. Invariant: only the archive tells how far it reaches, so any step may be cut off.

mod changes;
mod credentials;
mod evidence;
mod full;
mod own_line;
mod presence;
mod retention;
mod target;
mod tip;
mod uploader;

pub use target::UploadOptions;
pub use uploader::upload;
