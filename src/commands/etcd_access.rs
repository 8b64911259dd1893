//! The flags with which `import --from-etcd` and `follow start` sign in to an etcd.
//!
//! Invariant: the password is never an argument, which other users of the machine could read.

use std::path::PathBuf;
use std::{env, io};

use clap::Args;
use vaultdb_kv::text;

use crate::input_file::read_bytes;

const PASSWORD_VARIABLE: &str = "ETCDCTL_PASSWORD";

#[derive(Debug, Args)]
pub struct EtcdAccess {
    /// etcd: the authority to trust, for an https URL
    #[arg(long, value_name = "FILE")]
    etcd_ca: Option<PathBuf>,
    /// etcd: a client certificate
    #[arg(long, value_name = "FILE", requires_all = ["etcd_ca", "etcd_key"])]
    etcd_cert: Option<PathBuf>,
    /// etcd: the key of the client certificate
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
    /// etcd: a user, whose password is in the variable ETCDCTL_PASSWORD
    #[arg(long, value_name = "NAME")]
    etcd_user: Option<String>,
}

impl EtcdAccess {
    pub fn is_tls(&self) -> bool {
        self.etcd_ca.is_some()
    }

    /// The name and the password.
    ///
    /// # Errors
    /// One sentence that names the flag.
    pub fn login(&self) -> Result<Option<(String, String)>, String> {
        let missing = |_| format!("flag --etcd-user: put the password into {PASSWORD_VARIABLE}");
        let with_password = |name: &String| Ok((name.clone(), env::var(PASSWORD_VARIABLE).map_err(missing)?));
        self.etcd_user.as_ref().map(with_password).transpose()
    }

    /// The authority, the certificate and its key, in PEM.
    ///
    /// # Errors
    /// One sentence that names the file.
    pub fn read_files(&self) -> Result<[Option<String>; 3], String> {
        let read = |file: &PathBuf| {
            let pem = read_bytes(file).and_then(|bytes| text::pem(&bytes).map_err(io::Error::other));
            pem.map_err(|error| format!("{}: {error}", file.display()))
        };
        let [ca, cert, key] =
            [&self.etcd_ca, &self.etcd_cert, &self.etcd_key].map(|file| file.as_ref().map(read).transpose());
        Ok([ca?, cert?, key?])
    }
}
