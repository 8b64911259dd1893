//! The settings that belong to the cluster, and how the flags of its nodes take part in them (ADR 40).
//!
//! Invariant: once the cluster has a value, only an operator or the flags of all members change it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::decode;
use crate::etcd_member::{EtcdMember, MemberEvent};
use crate::member::decode_node_name;
use crate::quota::{Quota, Quotas};
use crate::version;

/// The longest list of recipients fits: 16 post-quantum keys.
pub const TEXT_BYTES_MAX: usize = 32 * 1024;
/// Far more than a cluster has.
const MEMBERS_MAX: usize = 1_024;
/// Of a value in a message or a status.
const BRIEF_CHARS_MAX: usize = 160;

/// Encoded by position: add new ones at the end, with a new cluster version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Setting {
    BackupTo,
    BackupRecipient,
    BackupInterval,
    BackupChangesInterval,
    BackupRetention,
    HistoryRetention,
    HistoryRevisionsMin,
    HistoryBytesMax,
}

impl Setting {
    pub const ALL: [Self; 8] = [
        Self::BackupTo,
        Self::BackupRecipient,
        Self::BackupInterval,
        Self::BackupChangesInterval,
        Self::BackupRetention,
        Self::HistoryRetention,
        Self::HistoryRevisionsMin,
        Self::HistoryBytesMax,
    ];

    /// As in the configuration of a node.
    pub fn name(self) -> &'static str {
        match self {
            Self::BackupTo => "backup_to",
            Self::BackupRecipient => "backup_recipient",
            Self::BackupInterval => "backup_interval",
            Self::BackupChangesInterval => "backup_changes_interval",
            Self::BackupRetention => "backup_retention",
            Self::HistoryRetention => "history_retention",
            Self::HistoryRevisionsMin => "history_revisions_min",
            Self::HistoryBytesMax => "history_bytes_max",
        }
    }

    /// # Errors
    /// A sentence that lists the names. It does not repeat the text, which may be a misplaced secret.
    pub fn named(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|setting| setting.name() == name);
        found.ok_or_else(|| {
            format!("the settings of the cluster are {}", Self::ALL.map(Self::name).join(", "))
        })
    }
}

/// Is shown as text that can be set again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingValue {
    Off,
    Text(#[serde(deserialize_with = "decode_text")] Arc<str>),
    Millis(u64),
    Bytes(u64),
    Count(u64),
}

impl SettingValue {
    pub fn text(&self) -> Option<&Arc<str>> {
        match self {
            Self::Text(text) => Some(text),
            Self::Off | Self::Millis(_) | Self::Bytes(_) | Self::Count(_) => None,
        }
    }

    pub fn number(&self) -> Option<u64> {
        match self {
            Self::Millis(number) | Self::Bytes(number) | Self::Count(number) => Some(*number),
            Self::Off | Self::Text(_) => None,
        }
    }

    /// Cut off if it is long, as a post-quantum key is.
    pub fn brief(&self) -> String {
        let text = self.to_string();
        match text.char_indices().nth(BRIEF_CHARS_MAX) {
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text,
        }
    }
}

impl fmt::Display for SettingValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (number, units): (u64, &[(u64, &str)]) = match self {
            Self::Off => return f.write_str("off"),
            Self::Text(text) => return f.write_str(text),
            Self::Millis(ms) => {
                (*ms, &[(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")])
            }
            Self::Bytes(bytes) => (*bytes, &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")]),
            Self::Count(count) => (*count, &[]),
        };
        match units.iter().find(|(scale, _)| number >= *scale && number.is_multiple_of(*scale)) {
            Some((scale, unit)) => write!(f, "{}{unit}", number / scale),
            None => write!(f, "{number}"),
        }
    }
}

fn decode_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<str>, D::Error> {
    match String::deserialize(deserializer)? {
        text if text.len() <= TEXT_BYTES_MAX => Ok(text.into()),
        text => Err(D::Error::invalid_length(text.len(), &"a shorter setting")),
    }
}

pub type SettingValues = BTreeMap<Setting, SettingValue>;

/// Who gave the cluster a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// A flag, a variable or the file of a node.
    Flag,
    Operator,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsChange {
    /// By an operator. `None` leaves a setting to the flags again.
    Set(BTreeMap<Setting, Option<SettingValue>>),
    /// By a node: what it was started with.
    Announce {
        #[serde(deserialize_with = "decode_node_name")]
        node: String,
        flags: SettingValues,
        /// The names of all members. The state machine does not decode the membership.
        #[serde(deserialize_with = "decode::list::<MEMBERS_MAX, _, _>")]
        members: Vec<String>,
    },
    /// What etcd's clients are told about a node.
    DescribeMember {
        #[serde(deserialize_with = "decode_node_name")]
        node: String,
        event: MemberEvent,
        member: EtcdMember,
    },
    /// `None` removes the quota.
    SetQuota { prefix: String, quota: Option<Quota>, now_ms: u64 },
    /// By the leader: it has seen a full backup of the cluster here. From the cluster version [`version::ARCHIVE_STATE`] on.
    NoteArchive {
        #[serde(deserialize_with = "decode_text")]
        location: Arc<str>,
    },
}

impl SettingsChange {
    /// Approximate size, for the limits of queues.
    pub fn payload_bytes(&self) -> usize {
        let bytes = |value: &SettingValue| size_of_val(value) + value.text().map_or(0, |text| text.len());
        match self {
            Self::Set(values) => values.values().flatten().map(bytes).sum(),
            Self::Announce { flags, members, .. } => {
                flags.values().map(bytes).chain(members.iter().map(String::len)).sum()
            }
            Self::DescribeMember { member, .. } => member.bytes(),
            Self::SetQuota { prefix, .. } => prefix.len(),
            Self::NoteArchive { location } => location.len(),
        }
    }
}

/// What the cluster remembers of the archive that `backup_to` names (ADR 35).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ArchiveState {
    /// The cluster may write its first backup there.
    #[default]
    New,
    /// The archive has had a backup. If it has none, it has vanished.
    Begun,
    /// The cluster was restored from an archive, and `backup_to` has had no value since.
    Restored,
}

/// Part of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Settings {
    values: BTreeMap<Setting, (SettingValue, Origin)>,
    /// By the names of the members that have any.
    flags: BTreeMap<String, SettingValues>,
    /// The members that have announced their flags since the cluster has its archive.
    announced: BTreeSet<String>,
    /// By the names of the nodes. Like their registrations, these stay after a removal.
    etcd_members: BTreeMap<String, EtcdMember>,
    /// They are stored apart, since release 0.5.0 does not know them.
    #[serde(skip)]
    pub quotas: Quotas,
    /// It is stored apart, since release 0.9.0 does not know it.
    #[serde(skip)]
    pub archive_state: ArchiveState,
}

impl Settings {
    pub fn etcd_member(&self, node: &str) -> Option<&EtcdMember> {
        self.etcd_members.get(node)
    }

    pub fn get(&self, setting: Setting) -> Option<&(SettingValue, Origin)> {
        self.values.get(&setting)
    }

    /// Whether the node has announced its flags since the cluster has its archive. Earlier ones may be from before a restart.
    pub fn has_flags_of(&self, node: &str) -> bool {
        self.announced.contains(node)
    }

    /// As the node last announced it.
    pub fn flag_of(&self, node: &str, setting: Setting) -> Option<&SettingValue> {
        self.flags.get(node)?.get(&setting)
    }

    /// The members whose flag the cluster does not follow.
    pub fn differing_flags(&self, setting: Setting) -> impl Iterator<Item = (&str, &SettingValue)> {
        let value = self.get(setting).map(|(value, _)| value);
        let flags = self.flags.iter().filter_map(move |(node, flags)| Some((&**node, flags.get(&setting)?)));
        flags.filter(move |(_, flag)| Some(*flag) != value)
    }

    pub fn archive(&self) -> Option<Arc<str>> {
        self.get(Setting::BackupTo)?.0.text().cloned()
    }

    /// A cluster that cannot record it yet must assume that it has begun its archive.
    pub fn has_begun_archive(&self, cluster_version: u32) -> bool {
        self.archive_state == ArchiveState::Begun
            || (cluster_version < version::ARCHIVE_STATE && self.archive().is_some())
    }

    pub fn apply(&mut self, change: &SettingsChange) {
        let archive = self.archive();
        match change {
            SettingsChange::DescribeMember { node, event, member } => {
                let known = self.etcd_members.remove(node).unwrap_or_default();
                self.etcd_members.insert(node.clone(), event.apply(known, member.clone()));
            }
            SettingsChange::SetQuota { prefix, quota, now_ms } => self.quotas.set(prefix, *quota, *now_ms),
            SettingsChange::NoteArchive { location } => {
                if archive.as_ref() == Some(location) {
                    self.archive_state = ArchiveState::Begun;
                }
            }
            SettingsChange::Set(values) => {
                // An operator who names the same archive again allows a new beginning.
                if matches!(values.get(&Setting::BackupTo), Some(Some(_))) {
                    self.archive_state = ArchiveState::New;
                }
                for (setting, value) in values {
                    match value {
                        Some(value) => self.values.insert(*setting, (value.clone(), Origin::Operator)),
                        None => self.values.remove(setting),
                    };
                }
            }
            SettingsChange::Announce { node, flags, members } => {
                self.flags.insert(node.clone(), flags.clone());
                self.announced.insert(node.clone());
                self.flags.retain(|node, flags| members.contains(node) && !flags.is_empty());
                self.announced.retain(|node| members.contains(node));
                for (setting, flag) in flags {
                    let is_unanimous = members.iter().all(|node| self.flag_of(node, *setting) == Some(flag));
                    match self.values.get_mut(setting) {
                        Some((value, Origin::Flag)) if is_unanimous => *value = flag.clone(),
                        Some(_) | None => {}
                    }
                }
            }
        }
        // In the same entry as a reset, so that no moment is without the recipients that a flag names.
        for (setting, flag) in self.flags.values().flatten() {
            self.values.entry(*setting).or_insert_with(|| (flag.clone(), Origin::Flag));
        }
        if archive.is_none() || archive != self.archive() {
            self.announced.clear();
        }
        let is_outdated = match self.archive_state {
            ArchiveState::New => false,
            ArchiveState::Begun => archive != self.archive(),
            ArchiveState::Restored => self.get(Setting::BackupTo).is_some(),
        };
        if is_outdated {
            self.archive_state = ArchiveState::New;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;

    const SETTING: Setting = Setting::HistoryRevisionsMin;

    /// `members`: one letter for each.
    fn starts(node: &str, flag: Option<u64>, members: &str) -> SettingsChange {
        let flags = flag.map(|flag| (SETTING, SettingValue::Count(flag))).into_iter().collect();
        SettingsChange::Announce {
            node: node.into(),
            flags,
            members: members.chars().map(String::from).collect(),
        }
    }

    fn set(value: Option<u64>) -> SettingsChange {
        SettingsChange::Set([(SETTING, value.map(SettingValue::Count))].into())
    }

    #[test]
    fn only_an_operator_or_all_members_change_a_value() {
        let mut settings = Settings::default();
        for (change, value, differing, what) in [
            (starts("a", None, "ab"), None, "", "no flag"),
            (starts("b", Some(1), "ab"), Some(1), "", "the first flag"),
            (starts("a", Some(2), "ab"), Some(1), "a", "another flag"),
            (starts("b", None, "ab"), Some(1), "a", "the first flag is gone"),
            (starts("b", Some(2), "ab"), Some(2), "", "all members agree"),
            (starts("a", Some(3), "ab"), Some(2), "a", "a member has not restarted"),
            (starts("a", Some(3), "a"), Some(3), "", "it was removed"),
            (starts("c", None, "c"), Some(3), "", "all members were replaced"),
            (set(Some(4)), Some(4), "", "an operator"),
            (starts("c", Some(5), "c"), Some(4), "c", "flags do not override an operator"),
            (set(None), Some(5), "", "back to the flags"),
            (starts("c", None, "c"), Some(5), "", "the last flag is gone"),
            (set(None), None, "", "back to the default"),
        ] {
            settings.apply(&change);
            assert_eq!(settings.get(SETTING).and_then(|(value, _)| value.number()), value, "{what}");
            assert_eq!(
                settings.differing_flags(SETTING).map(|(node, _)| node).collect::<String>(),
                differing,
                "{what}"
            );
        }
        assert_eq!(settings, Settings::default());
    }

    #[test]
    fn only_an_operator_or_another_location_allows_a_new_archive() {
        use ArchiveState::{Begun, New, Restored};
        let text = |location: &str| SettingValue::Text(location.into());
        let flag = |value| SettingsChange::Announce {
            node: "a".into(),
            flags: [(Setting::BackupTo, value)].into(),
            members: vec!["a".into()],
        };
        let operator = |value| SettingsChange::Set([(Setting::BackupTo, value)].into());
        let note = |location: &str| SettingsChange::NoteArchive { location: location.into() };
        let mut settings = Settings { archive_state: Restored, ..Settings::default() };
        for (change, expected, what) in [
            (starts("a", Some(1), "a"), Restored, "another flag"),
            (operator(None), Restored, "a reset is no decision"),
            (flag(SettingValue::Off), New, "off is one"),
            (flag(text("/a")), New, "the first archive"),
            (note("/b"), New, "a late note of another archive"),
            (note("/a"), Begun, "the first backup"),
            (flag(text("/a")), Begun, "a restart"),
            (set(Some(2)), Begun, "another setting"),
            (operator(None), Begun, "a reset to the same flag"),
            (flag(text("/b")), New, "another archive"),
            (note("/b"), Begun, "its first backup"),
            (operator(Some(text("/b"))), New, "an operator"),
        ] {
            settings.apply(&change);
            assert_eq!(settings.archive_state, expected, "{what}");
        }
        assert!(settings.has_begun_archive(version::ARCHIVE_STATE - 1));
        assert!(!settings.has_begun_archive(version::ARCHIVE_STATE));
    }

    #[test]
    fn values_are_shown_exactly() {
        use SettingValue::{Bytes, Millis};
        let shown =
            [Millis(0), Millis(1_500), Millis(90_000), Millis(604_800_000), Bytes(3 << 20), Bytes(1_025)];
        assert_eq!(shown.map(|value| value.to_string()), ["0", "1500ms", "90s", "7d", "3MiB", "1025"]);
    }

    #[test]
    fn the_encoding_does_not_change_and_has_a_limit() {
        let encode = |change: SettingsChange| {
            postcard::to_vec(&Command::ChangeSettings(change.into())).expect("encode")
        };
        assert_eq!(encode(set(Some(9))), [17, 0, 1, 6, 1, 4, 9]);
        assert_eq!(encode(starts("a", Some(9), "a")), [17, 1, 1, b'a', 1, 6, 4, 9, 1, 1, b'a']);
        for (bytes, is_valid) in [(TEXT_BYTES_MAX, true), (TEXT_BYTES_MAX + 1, false)] {
            let value = Some(SettingValue::Text("a".repeat(bytes).into()));
            let encoded = encode(SettingsChange::Set([(Setting::BackupTo, value)].into()));
            assert_eq!(postcard::from_bytes::<Command>(&encoded).is_ok(), is_valid);
        }
    }
}
