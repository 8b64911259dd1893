//! The flags with which `import --from-etcd`, `follow start` and `etcd --dry-run` sign in to an etcd.
//!
//! Invariant: the password is never an argument, which other users of the machine could read.

use std::path::{Path, PathBuf};
use std::{env, io};

use clap::Args;
use vaultdb_kv::follow::Credentials;
use vaultdb_kv::text;

use crate::input_file::read_bytes;

const PASSWORD_VARIABLE: &str = "ETCDCTL_PASSWORD";

#[derive(Debug, Args)]
pub struct EtcdAccess {
    /// etcd: the certificate authority (CA) to trust, for an https URL
    #[arg(long, value_name = "FILE")]
    etcd_ca: Option<PathBuf>,
    /// etcd: a client certificate
    #[arg(long, value_name = "FILE", requires_all = ["etcd_ca", "etcd_key"])]
    etcd_cert: Option<PathBuf>,
    /// etcd: the key of the client certificate
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
    /// etcd: a user, whose password is in the environment variable ETCDCTL_PASSWORD
    #[arg(long, value_name = "NAME")]
    etcd_user: Option<String>,
}

impl EtcdAccess {
    pub fn is_tls(&self) -> bool {
        self.etcd_ca.is_some()
    }

    /// Reads the password and the files.
    ///
    /// # Errors
    /// One sentence that names the flag or the file.
    pub fn credentials(&self) -> Result<Credentials, String> {
        Ok(Credentials {
            user: self.etcd_user.clone(),
            password: self.etcd_user.is_some().then(read_password).transpose()?,
            ca: self.etcd_ca.as_deref().map(read_pem).transpose()?,
            cert: self.etcd_cert.as_deref().map(read_pem).transpose()?,
            key: self.etcd_key.as_deref().map(read_pem).transpose()?,
        })
    }
}

fn read_password() -> Result<String, String> {
    env::var(PASSWORD_VARIABLE)
        .map_err(|_| format!("flag --etcd-user: put the password into {PASSWORD_VARIABLE}"))
}

pub fn read_pem(file: &Path) -> Result<String, String> {
    let pem = read_bytes(file).and_then(|bytes| text::pem(&bytes).map_err(io::Error::other));
    pem.map_err(|error| format!("{}: {error}", file.display()))
}
