//! `vaultdb txn`.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use vaultdb_client::{Cluster, Txn};
use vaultdb_kv::text::to_utf8;

use crate::advice::with_advice;
use crate::commands::client_args::ClusterArgs;
use crate::commands::note::NoteArgs;
use crate::commands::output::{print, remark, to_json};
use crate::escape::escape_line;
use crate::failure::Failure;
use crate::input_file::{is_standard_stream, locate, take_stdin};

/// More than any node accepts.
const JSON_BYTES_MAX: u64 = 64 << 20;
const EXAMPLE: &str = r#"Example:
  echo '{"if":[{"key":"a","value":"1"}],"then":[{"set":{"key":"a","value":"2"}}]}' | vaultdb txn

The exit code is 0 whichever branch ran: see "succeeded" in the result."#;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub struct TxnArgs {
    /// The transaction as JSON; - reads it from standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    pub note: NoteArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl TxnArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let txn = self.read().map_err(|error| self.unreadable(&error))?;
        print(to_json(&cluster.txn(&txn).await?) + "\n")
    }

    fn unreadable(&self, error: &io::Error) -> Failure {
        let source = if is_standard_stream(&self.file) { Path::new("standard input") } else { &self.file };
        let message = format!("cannot read the transaction from {}: {error}", source.display());
        let is_malformed = matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof);
        let advice = is_malformed.then_some("`vaultdb txn --help` shows an example of its JSON");
        // The error may quote a name from the file.
        Failure::Other(escape_line(&with_advice(message, advice)))
    }

    fn read(&self) -> io::Result<Txn> {
        let is_stdin = is_standard_stream(&self.file);
        if is_stdin && io::stdin().is_terminal() {
            remark("type the transaction as JSON, then press Ctrl-D");
        }
        let input: Box<dyn Read> =
            if is_stdin { Box::new(take_stdin()?) } else { Box::new(File::open(locate(&self.file)?)?) };
        let mut json = Vec::new();
        if input.take(JSON_BYTES_MAX + 1).read_to_end(&mut json)? as u64 > JSON_BYTES_MAX {
            return Err(io::Error::other(format!("it has more than {JSON_BYTES_MAX} bytes")));
        }
        Ok(serde_json::from_slice(&to_utf8(&json).map_err(|error| io::Error::other(error.to_string()))?)?)
    }
}
