//! docs/reference/settings.md lists every setting with its real default and range, and config/vaultdb.toml is generated from it.

#![allow(clippy::unwrap_used)]

use std::fs;

use crate::raw::Raw;
use crate::schema::{Config, Setting, SETTINGS};

const PAGE: &str = include_str!("../../docs/reference/settings.md");
const SAMPLE_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/vaultdb.toml");
const LINE_BYTES_MAX: usize = 130;

const SAMPLE_HEAD: &str = r#"# All settings of VaultDB with their defaults, generated from docs/reference/settings.md. Use a copy with --config FILE.
#
# Flags override environment variables such as VAULTDB_CACHE_BYTES, which override this file. Unknown keys are errors.
# Sizes are numbers of bytes or strings such as "64MiB". Times are numbers of milliseconds or strings such as "10m".
"#;

/// The lines of the settings whose default is not a fixed value.
const EXAMPLES: &str = r#"
peers = []
#id = "node0"
#data_dir = "/var/lib/vaultdb"
#advertise_haddr = "node0.example.org:11000"
#advertise_raddr = "node0.example.org:12000"
#etcd_addr = "localhost:2379"
#advertise_etcd_addr = "node0.example.org:2379"
#allowed_hosts = ["vaultdb.example.org"]
#join = ["node0.example.org:11000", ":11000"]
#founding_wait_ms = 8000
#restore_from = "s3://bucket/prefix"
#restore_identity = "/etc/vaultdb/backup.key"
#restore_to = "2026-12-24T14:05:00Z"
#restore_cluster = "0b1c2d3e-4f50-4162-8374-8596a7b8c9d0"
#cluster_secret_file = "/etc/vaultdb/cluster-secret"
#join_token = "vdbj_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA.AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
#tls_ca = "/etc/vaultdb/ca.pem"
#tls_cert = "/etc/vaultdb/cert.pem"
#tls_key = "/etc/vaultdb/key.pem"
#tls_client_ca = "/etc/vaultdb/client-ca.pem"
#jwt_keys = "/etc/vaultdb/jwks.json"
#jwt_issuer = "https://kubernetes.default.svc.cluster.local"
#jwt_audience = "vaultdb"
#jwt_other_issuers = ["label=east,keys=/etc/vaultdb/east.json,issuer=https://east.example.org,audience=vaultdb"]
#audit_log = "/var/log/vaultdb/audit.log"
#zone = "east"
#backup_to = "s3://bucket/prefix"
#backup_recipient = ["age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"]
#cache_bytes = "256MiB"
#block_cache_bytes = "1GiB"
#write_buffer_bytes = "32MiB"
#wal_cache_bytes = "32MiB"
#requests_in_flight_max = 4096
#connections_max = 10000
"#;

struct Row {
    key: &'static str,
    default: &'static str,
    /// The range has the form `LOW–HIGH`, or is empty.
    range: &'static str,
    meaning: &'static str,
}

impl Row {
    fn parse(line: &'static str) -> Option<Self> {
        let cells: Vec<_> = line.strip_prefix("| `")?.split('|').map(str::trim).collect();
        let (key, default, range, meaning) = match cells[..] {
            [key, default, range, meaning, ""] => (key, default, range, meaning),
            [key, default, meaning, ""] => (key, default, "", meaning),
            _ => panic!("not the row of a setting: {line}"),
        };
        Some(Self { key: key.trim_matches('`'), default, range, meaning })
    }

    fn fixed_default(&self) -> Option<&str> {
        self.default.strip_prefix('`')?.strip_suffix('`')
    }

    fn to_toml(&self) -> String {
        let Self { key, default, range, meaning } = *self;
        let mut text = format!("{meaning}.");
        if !range.is_empty() {
            text += &format!(" Range: {}.", range.replace('–', " to "));
        }
        let Some(value) = self.fixed_default() else {
            let example =
                EXAMPLES.lines().find(|line| line.trim_start_matches('#').starts_with(&format!("{key} = ")));
            let example = example.unwrap_or_else(|| panic!("{key} needs a line in EXAMPLES"));
            let default =
                if default == "required" { "Required".into() } else { format!("Default: {default}") };
            return format!("{}{example}\n", comment(&format!("{text} {default}.")));
        };
        let is_bare = value.parse::<u64>().is_ok() || value.parse::<bool>().is_ok();
        let line = if is_bare { format!("{key} = {value}\n") } else { format!("{key} = \"{value}\"\n") };
        // A value in the file would count as this node's flag for the whole cluster.
        if vaultdb_kv::settings::Setting::named(key).is_ok() {
            return format!("{}#{line}", comment(&format!("{text} Prefer \"vaultdb config set\".")));
        }
        comment(&text) + &line
    }
}

/// Turns Markdown into the lines of a comment, without the targets of links.
fn comment(markdown: &str) -> String {
    let mut text = markdown.replace(['`', '['], "");
    while let Some((before, link)) = text.split_once("](") {
        text = format!("{before}{}", link.split_once(')').unwrap().1);
    }
    let mut lines = String::new();
    let mut line = "#".to_owned();
    for word in text.split_whitespace() {
        if line.len() + word.len() >= LINE_BYTES_MAX {
            lines += &format!("{line}\n");
            line.truncate(1);
        }
        line += &format!(" {word}");
    }
    format!("{lines}{line}\n")
}

fn sample() -> String {
    let mut paragraphs = vec![SAMPLE_HEAD.to_owned()];
    for section in PAGE.split("\n## ").filter(|section| section.contains("\n| `")) {
        paragraphs.push(format!("# --- {} ---\n", section.lines().next().unwrap()));
        paragraphs.extend(section.lines().filter_map(Row::parse).map(|row| row.to_toml()));
    }
    paragraphs.join("\n")
}

#[test]
fn the_sample_file_is_generated_from_the_page() {
    if std::env::var_os("UPDATE_SAMPLE").is_some() {
        fs::write(SAMPLE_PATH, sample()).unwrap();
    }
    let is_current = fs::read_to_string(SAMPLE_PATH).unwrap() == sample();
    assert!(
        is_current,
        "config/vaultdb.toml is stale: run `UPDATE_SAMPLE=1 cargo test -p vaultdb-config sample_file`"
    );
}

fn with(setting: &Setting, value: &str) -> Result<Config, String> {
    let mut config = Config::default();
    (setting.set)(&mut config, &Raw::Text(value.trim_matches('`').into()))?;
    Ok(config)
}

/// Returns the configurations at both ends of a range that is written as `LOW to HIGH`.
fn ends(setting: &Setting, range: &str) -> Vec<Result<Config, String>> {
    range.split_whitespace().step_by(2).take(2).map(|end| with(setting, end)).collect()
}

#[test]
fn the_page_has_every_setting_with_its_default_and_range() {
    let rows: Vec<_> = PAGE.lines().filter_map(Row::parse).collect();
    assert_eq!(rows.len(), SETTINGS.len());
    for setting in SETTINGS {
        let key = setting.key;
        let row = rows.iter().find(|row| row.key == key).unwrap_or_else(|| panic!("{key} is missing"));
        if let Some(default) = row.fixed_default() {
            assert_eq!(with(setting, default), Ok(Config::default()), "the default of {key}");
        }
        // The error for an invalid number states the range.
        let error = with(setting, "-1").err().unwrap_or_default();
        let range = error.split_once(" from ").map_or("", |(_, range)| range);
        let listed = row.range.replace('–', " to ");
        assert_eq!(ends(setting, &listed), ends(setting, range), "the range of {key} is {range}");
    }
}
