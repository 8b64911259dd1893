//! Keys from an archive, a backup file or a snapshot of etcd, for `--from`. `source` reads them into a `spool`, and `undo` writes
//! them back into a cluster. `trail` reads who has changed them.

mod source;
mod spool;
mod trail;
mod undo;

pub use source::{parse_origin, parse_target, ArchiveArgs, FromArgs, Origin, SavedState, SOURCE_HELP};
pub use spool::{SortedKeys, Spool};
pub use trail::{LogFilter, TrailArgs};
pub use undo::{is_skipped, SavedUndo};
