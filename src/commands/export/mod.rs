//! `vaultdb export`, in constant memory: `command` reads the pages, and `format` writes their keys so that `import` reads them back.

mod command;
mod format;

pub use command::ExportArgs;
