//! The header of a backup: lines of `name: value`, readable with `head`.

use std::collections::BTreeMap;

use base64::prelude::{Engine, BASE64_STANDARD};

use super::format::BackupFormat;
use crate::key::Revision;
use crate::quota::Quota;
use crate::version;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupHeader {
    pub cluster_id: String,
    pub node: String,
    /// Version of the node.
    pub version: String,
    /// The backup has all writes up to this one, and none after it.
    pub revision: Revision,
    /// Of the last log entry in this state.
    pub term: u64,
    pub log_index: u64,
    /// The cluster version: see [`version`](crate::version).
    pub cluster_version: u32,
    /// Unix time by the node's clock.
    pub created_ms: u64,
    /// Tells the revision from one of the same number in another history: the Unix time of its changes, or 0 if it has none.
    pub mark: Option<u64>,
    /// What the cluster had and the format cannot hold, in words.
    pub omitted: Option<String>,
    pub quotas: BTreeMap<String, Quota>,
}

impl BackupHeader {
    /// The field `omitted` of an archive's object that has the tokens, users and roles alone. These words are a part of the format.
    pub const ONLY_CREDENTIALS: &str = "all keys and leases: this is no full backup";
    /// The end of the field `omitted` if the cluster demanded credentials. These words are a part of the format, too.
    pub const NO_CREDENTIALS: &str = "tokens, users and roles, which need format 3";

    pub fn has_only_credentials(&self) -> bool {
        self.omitted.as_deref() == Some(Self::ONLY_CREDENTIALS)
    }

    /// Whether the cluster demanded credentials, which the backup does not have.
    pub fn omits_credentials(&self) -> bool {
        self.omitted.as_deref().is_some_and(|omitted| omitted.ends_with(Self::NO_CREDENTIALS))
    }

    /// Returns what the backup omits, unless that is only the credentials.
    pub fn omitted_data(&self) -> Option<&str> {
        self.omitted.as_deref().filter(|omitted| *omitted != Self::NO_CREDENTIALS)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        // A line break would begin another field.
        let one_line = |text: &str| text.replace(['\r', '\n'], " ");
        let lines = [
            ("cluster_id", one_line(&self.cluster_id)),
            ("node", one_line(&self.node)),
            ("version", one_line(&self.version)),
            ("revision", self.revision.to_string()),
            ("term", self.term.to_string()),
            ("log_index", self.log_index.to_string()),
            ("cluster_version", self.cluster_version.to_string()),
            ("created_ms", self.created_ms.to_string()),
        ];
        let lines = lines.into_iter().chain(self.omitted.as_deref().map(|text| ("omitted", one_line(text))));
        let lines = lines.chain(self.mark.map(|mark| ("mark", mark.to_string())));
        let lines =
            lines.chain(self.quotas.iter().map(|(prefix, quota)| ("quota", encode_quota(prefix, quota))));
        lines.map(|(name, value)| format!("{name}: {value}\n")).collect::<String>().into_bytes()
    }

    /// Ignores unknown names, which a later version may add.
    pub(super) fn decode(bytes: &[u8], format: BackupFormat) -> Result<Self, String> {
        let text = std::str::from_utf8(bytes).map_err(|error| format!("the header is not text: {error}"))?;
        let find = |name: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
            value.ok_or_else(|| format!("the header has no {name}"))
        };
        let number = |name: &str| {
            let value = find(name)?;
            value.parse().map_err(|_| format!("{name} in the header is \"{}\"", value.escape_debug()))
        };
        let quotas = text.lines().filter_map(|line| line.strip_prefix("quota: ")).map(decode_quota);
        Ok(Self {
            cluster_id: find("cluster_id")?.to_owned(),
            node: find("node")?.to_owned(),
            version: find("version")?.to_owned(),
            revision: number("revision")?,
            term: number("term")?,
            log_index: number("log_index")?,
            cluster_version: match format {
                // Release 0.1.0 had none.
                BackupFormat::V0 => version::UNSET,
                _ => u32::try_from(number("cluster_version")?)
                    .map_err(|_| "the cluster_version in the header is not a version")?,
            },
            created_ms: number("created_ms")?,
            mark: find("mark").ok().map(|_| number("mark")).transpose()?,
            omitted: find("omitted").ok().map(str::to_owned),
            quotas: quotas.collect::<Option<_>>().ok_or("a quota in the header is malformed")?,
        })
    }
}

fn encode_quota(prefix: &str, quota: &Quota) -> String {
    let [bytes, keys] =
        [quota.bytes_max, quota.keys_max].map(|max| max.map_or_else(|| "-".into(), |max| max.to_string()));
    format!("{bytes} {keys} {}", BASE64_STANDARD.encode(prefix))
}

fn decode_quota(text: &str) -> Option<(String, Quota)> {
    let [bytes, keys, prefix] = Vec::from_iter(text.split(' '))[..] else { return None };
    let limit = |text: &str| (text != "-").then(|| text.parse()).transpose().ok();
    let prefix = String::from_utf8(BASE64_STANDARD.decode(prefix).ok()?).ok()?;
    Some((prefix, Quota { bytes_max: limit(bytes)?, keys_max: limit(keys)? }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::format::HEADER_BYTES_MAX;
    use crate::quota::{QUOTAS_MAX, QUOTA_PREFIX_BYTES_MAX};

    #[test]
    fn unknown_fields_are_ignored_and_missing_ones_are_named() {
        let header = BackupHeader {
            cluster_id: "c".into(),
            node: "n\nrevision: 8".into(),
            version: "0.1.0".into(),
            revision: 7,
            term: 2,
            log_index: 9,
            cluster_version: 1,
            created_ms: u64::MAX,
            mark: Some(3),
            omitted: Some("leases".into()),
            quotas: ["", "a b\n"]
                .map(|prefix| (prefix.into(), Quota { bytes_max: Some(0), keys_max: None }))
                .into(),
        };
        let decode = |bytes: &[u8]| BackupHeader::decode(bytes, BackupFormat::NEWEST);
        let mut bytes = header.encode();
        let found = decode(&bytes).expect("valid");
        assert_eq!(found, BackupHeader { node: "n revision: 8".into(), ..header });
        bytes.extend_from_slice(b"colour: red\n");
        let highest = Quota { bytes_max: Some(u64::MAX), keys_max: Some(u64::MAX) };
        let quotas =
            (0..QUOTAS_MAX).map(|number| (format!("{number:0QUOTA_PREFIX_BYTES_MAX$}"), highest)).collect();
        assert!(BackupHeader { quotas, ..found.clone() }.encode().len() < HEADER_BYTES_MAX - 4_096);
        assert_eq!(decode(&bytes), Ok(found));
        let text = String::from_utf8(bytes).expect("text");
        for (line, expected) in
            [("revision: 7", "no revision"), ("term: 2", "no term"), ("node: ", "no node")]
        {
            let refused = decode(text.replace(line, "x: ").as_bytes()).expect_err(line);
            assert!(refused.contains(expected), "{refused}");
        }
        let refused = decode(text.replace("term: 2", "term: -2").as_bytes());
        assert_eq!(refused, Err("term in the header is \"-2\"".into()));
    }
}
