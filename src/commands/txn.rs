//! `vaultdb txn`.

use std::fs::File;
use std::io::{self, BufReader, IsTerminal, Read};
use std::path::PathBuf;

use clap::Args;
use vaultdb_client::{Cluster, Txn};

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{print, remark, to_json};
use crate::failure::Failure;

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
    pub cluster: ClusterArgs,
}

impl TxnArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let txn =
            self.read().map_err(|error| Failure::Other(format!("cannot read the transaction: {error}")))?;
        print(to_json(&cluster.txn(&txn).await?) + "\n")
    }

    fn read(&self) -> io::Result<Txn> {
        let is_stdin = self.file.as_os_str() == "-";
        if is_stdin && io::stdin().is_terminal() {
            remark("type the transaction as JSON, then press Ctrl-D");
        }
        let input: Box<dyn Read> =
            if is_stdin { Box::new(io::stdin()) } else { Box::new(File::open(&self.file)?) };
        Ok(serde_json::from_reader(BufReader::new(input.take(JSON_BYTES_MAX)))?)
    }
}
