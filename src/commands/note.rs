//! The flag with which a command attaches a note to its writes.

use clap::Args;
use vaultdb_client::Cluster;
use vaultdb_kv::Note;

#[derive(Debug, Args)]
pub struct NoteArgs {
    /// Attach a note of up to 200 bytes, such as a commit; history and log show it
    #[arg(long, short = 'm', value_name = "NOTE", value_parser = Note::new)]
    message: Option<Note>,
}

impl NoteArgs {
    pub fn attach(&self, cluster: Cluster) -> Cluster {
        match &self.message {
            Some(note) => cluster.with_note(note.as_str()).expect("the flag was parsed as a note"),
            None => cluster,
        }
    }
}
