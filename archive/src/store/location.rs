//! Where an archive is.

use std::fmt;
use std::path::{Component, PathBuf};

use object_store::path::Path;

use super::transport::RetryPolicy;
use crate::error::ArchiveError;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    S3 { bucket: String, prefix: Path },
    Directory(PathBuf),
}

/// How an archive is opened.
#[derive(Debug, Clone, Copy, Default)]
pub struct Access {
    /// Creates a directory that is missing.
    pub creates: bool,
    /// Without keys in the environment, asks the cloud's metadata address for those of this machine or container.
    pub machine_credentials: bool,
    pub retry_policy: Option<RetryPolicy>,
}

impl Location {
    /// `s3://bucket/prefix`, `file:///directory`, or a path.
    ///
    /// # Errors
    /// [`ArchiveError::Setting`], which repeats nothing that may be a password.
    pub fn parse(text: &str) -> Result<Self, ArchiveError> {
        let reason = match text.split_once("://") {
            Some(("s3", rest)) => match parse_s3(rest) {
                Ok(location) => return Ok(location),
                Err(reason) => reason,
            },
            Some(("file", path)) if path.starts_with('/') => return Ok(Self::Directory(path.into())),
            Some(("file", _)) => "needs an absolute path after file://",
            Some(("http" | "https", _)) => "cannot be a server: put its address into AWS_ENDPOINT_URL",
            Some(_) => "has an unknown scheme",
            None if text.is_empty() => "is empty",
            None if text.to_lowercase().starts_with("s3:") => "needs two slashes after s3:",
            None => return Ok(Self::Directory(text.into())),
        };
        Err(ArchiveError::Setting(format!(
            "the location of the archive {reason}; expected s3://BUCKET/PREFIX or a directory"
        )))
    }

    /// Refuses `my-bucket/vault` if there is no folder `my-bucket`: backups would go to the very disk that they are to outlive.
    pub fn check_not_bucket(&self) -> Result<(), ArchiveError> {
        match (self, self.missing_bucket()) {
            (Self::Directory(path), Some(name)) if path.components().count() > 1 => {
                Err(ArchiveError::Setting(format!(
                    "there is no folder \"{name}\" here: for a bucket write s3://{self}, for a local path ./{self}"
                )))
            }
            _ => Ok(()),
        }
    }

    /// For a new directory that passes that check, but could be meant as a bucket, too: `my-bucket`.
    pub fn creation_notice(&self) -> Option<String> {
        let name = self.missing_bucket()?;
        Some(format!("the archive will be the new local directory ./{self}; for a bucket write s3://{name}"))
    }

    /// The beginning of a relative path, if it does not exist and could be the name of a bucket or its server.
    fn missing_bucket(&self) -> Option<&str> {
        let Self::Directory(path) = self else { return None };
        let Component::Normal(first) = path.components().next()? else { return None };
        let name = first.to_str().filter(|name| name.split(':').next().is_some_and(is_bucket_name))?;
        std::fs::symlink_metadata(name).is_err().then_some(name)
    }
}

fn parse_s3(text: &str) -> Result<Location, &'static str> {
    if text.contains(['@', '?']) {
        return Err("cannot have credentials or options: put them into the AWS_* environment variables");
    }
    let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
    if !is_bucket_name(bucket) {
        return Err("needs the name of a bucket, of letters, digits, dots and hyphens");
    }
    let prefix = Path::parse(prefix).map_err(|_| "has a prefix with //, . or .., or a control character")?;
    Ok(Location::S3 { bucket: bucket.to_owned(), prefix })
}

fn is_bucket_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed)
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, prefix } if prefix.as_ref().is_empty() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            Self::Directory(path) => path.display().fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests run in the folder of their crate, which has `src`.
    #[test]
    fn a_bucket_without_its_scheme_is_not_taken_for_a_new_directory() {
        let check = |path: &str| Location::Directory(path.into()).check_not_bucket();
        for path in ["my-bucket/x", "my.bucket/x/y/", "localhost:9000/bucket"] {
            assert!(check(path).is_err_and(|error| error.to_string().contains("./")), "{path}");
        }
        for path in ["src/x", "./my-bucket/x", "../my-bucket/x", "/my-bucket/x", ".hidden/x", "archive/"] {
            assert_eq!(check(path), Ok(()), "{path}");
            assert_eq!(Location::Directory(path.into()).creation_notice().is_some(), path == "archive/");
        }
    }

    #[test]
    fn locations_are_parsed_or_refused_with_a_reason() {
        for (text, expected) in [
            ("s3://b", Ok("s3://b")),
            ("s3://my.bucket/a/b c/", Ok("s3://my.bucket/a/b c")),
            ("file:///mnt/a", Ok("/mnt/a")),
            ("backups", Ok("backups")),
            ("", Err("is empty")),
            ("s3://", Err("name of a bucket")),
            ("s3://../a", Err("name of a bucket")),
            ("s3://localhost:9000/b", Err("name of a bucket")),
            ("s3://b/a/../c", Err("has a prefix")),
            ("s3://key:hunter/2@b", Err("AWS_*")),
            ("s3:/b", Err("two slashes")),
            ("https://key:hunter@host/b", Err("AWS_ENDPOINT_URL")),
            ("gs://b", Err("unknown scheme")),
            ("file://a", Err("absolute")),
        ] {
            match (Location::parse(text).map_err(|error| error.to_string()), expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found.to_string(), expected),
                (Err(found), Err(part)) => {
                    assert!(found.contains(part) && !found.contains("hunter"), "{found}")
                }
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
