//! Tells a backup file from an archive, and reads the private keys of one.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use vaultdb_archive::read::{RestoreError, Source};
use vaultdb_archive::{Access, Identities, Location, RetryPolicy};
use vaultdb_etcd_data::is_data_directory;

use crate::commands::output::remark;
use crate::input_file::{is_standard_stream, locate, read_text};

#[derive(Debug)]
pub enum Place {
    /// May be `-`.
    File(PathBuf),
    Archive(Location),
}

impl Place {
    /// `archive_flags`: the flags that a file does not take, each with whether it was given.
    pub fn parse(argument: &Path, archive_flags: &[(&str, bool)]) -> Result<Self, String> {
        let path = locate(argument).map_err(|error| format!("argument <FILE>: {error}"))?;
        let is_url = |text: &&str| text.contains("://") || text.to_lowercase().starts_with("s3:");
        if let Some(url) = path.to_str().filter(is_url).filter(|_| !path.exists()) {
            return Location::parse(url).map(Self::Archive).map_err(|error| error.to_string());
        }
        Location::Directory(path.clone()).check_not_bucket().map_err(|error| error.to_string())?;
        if !is_standard_stream(&path) && (path.is_dir() || argument.as_os_str().as_bytes().ends_with(b"/")) {
            return Ok(Self::Archive(Location::Directory(path)));
        }
        match archive_flags.iter().find(|(_, is_given)| *is_given) {
            Some((flag, _)) => Err(Self::no_archive(flag, &path)),
            None => Ok(Self::File(path)),
        }
    }

    /// Like [`Place::parse`], but a data directory of etcd counts as a file.
    pub fn parse_source(argument: &Path, archive_flags: &[(&str, bool)]) -> Result<Self, String> {
        match Self::parse(argument, archive_flags)? {
            Self::Archive(Location::Directory(dir)) if is_data_directory(&dir) => {
                match archive_flags.iter().find(|(_, is_given)| *is_given) {
                    Some((flag, _)) => Err(format!("{flag} needs an archive, not a data directory of etcd")),
                    None => Ok(Self::File(dir)),
                }
            }
            place => Ok(place),
        }
    }

    pub fn no_archive(what: &str, file: &Path) -> String {
        format!(
            "{what} needs an archive, but \"{}\" is a file or does not exist: give s3://BUCKET/PREFIX or a directory",
            file.display()
        )
    }
}

/// A command waits for a store that is busy, and says so.
pub fn archive_access(creates: bool, machine_credentials: bool) -> Access {
    Access { creates, machine_credentials, retry_policy: Some(RetryPolicy::telling(remark)) }
}

/// Begins `read` again without an object that is damaged, as long as others lead to the same moment.
pub async fn avoid_damage<T>(
    source: &mut Source,
    read: impl AsyncFn(&mut Source) -> Result<T, RestoreError>,
) -> Result<T, RestoreError> {
    loop {
        match read(source).await {
            Err(RestoreError::Unreadable { object, cause }) => {
                let damage = cause.to_string();
                source.avoid(&object, cause)?;
                remark(&format!("{damage}. Other objects lead to the same moment: trying those"));
            }
            done => return done,
        }
    }
}

/// None without a file.
pub fn read_identities(file: Option<&Path>) -> Result<Identities, String> {
    let Some(file) = file else { return Ok(Identities::default()) };
    if file.to_string_lossy().to_uppercase().contains("AGE-SECRET-KEY-") {
        return Err("flag --identity: give the name of the file that has the key, not the key".into());
    }
    let text = read_text(file).map_err(|error| error.to_string());
    let identities = text.and_then(|text| Identities::parse(&text).map_err(|error| error.to_string()));
    identities.map_err(|reason| format!("flag --identity: {}: {reason}", file.display()))
}
