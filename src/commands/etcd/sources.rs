//! Reads etcd's flags as etcd does: arguments override `ETCD_*` variables, and a YAML file replaces both.

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::Path;

use super::flags::{invalid, parse_switch, Flag, Flags};
use crate::commands::import::{from_yaml, Content, Node};
use crate::failure::Failure;
use crate::input_file::read_text;

/// etcd reads exactly these keys in the sections `client-transport-security` and `peer-transport-security`.
const SECTION_KEYS: [&str; 10] = [
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
    "trusted-ca-file",
    "auto-tls",
    "allowed-cn",
    "allowed-hostname",
    "skip-client-san-verification",
];

/// The flags that begin like this decide who gets in, and never had the prefix `experimental-` in etcd.
const NEVER_EXPERIMENTAL: [&str; 7] =
    ["advertise-", "auth-", "cipher-", "enable-grpc-", "host-", "listen-", "tls-"];

/// A flag, its value, and how messages name it.
type Given = (Option<Flag>, String, String);

pub fn read_flags(args: &[OsString], env: &[(OsString, OsString)]) -> Result<Flags, Failure> {
    let mut given = from_environment(env);
    given.extend(from_arguments(args)?);
    let file = given.iter().rfind(|(flag, ..)| flag.is_some_and(|flag| flag.name == "config-file"));
    let mut flags = Flags::default();
    if let Some((_, path, _)) = file.filter(|(_, path, _)| !path.is_empty()) {
        if given.len() > 1 {
            flags.notices.push(format!("{path} replaces all other flags and ETCD_* variables"));
        }
        given = from_file(path, &mut flags.disputed_keys)?;
    }
    drop_unused_auto_tls(&mut given);
    let mut refusals = Vec::new();
    for (flag, value, place) in given {
        match flag {
            Some(flag) => {
                refusals.extend(flags.set(flag, &value, &place).err().map(|error| error.to_string()))
            }
            // The scripts of images have variables of their own, and etcd ignores unknown keys in its file.
            None => flags.notices.push(format!("{place} is not a flag of etcd, and is ignored")),
        }
    }
    refusals.is_empty().then_some(flags).ok_or_else(|| Failure::usage(refusals.join("; ")))
}

/// etcd makes no certificate of its own for a port that is given one.
fn drop_unused_auto_tls(given: &mut Vec<Given>) {
    let names = |entry: &Given, name: &str| entry.0.is_some_and(|flag| flag.name == name);
    for (switch, certificate) in [("auto-tls", "cert-file"), ("peer-auto-tls", "peer-cert-file")] {
        let last = given.iter().rfind(|entry| names(entry, certificate));
        if last.is_some_and(|(_, path, _)| !path.is_empty()) {
            given.retain(|entry| !names(entry, switch));
        }
    }
}

fn from_environment(env: &[(OsString, OsString)]) -> Vec<Given> {
    let variable = |(name, value): &(OsString, OsString)| {
        let name = name.to_str()?;
        let flag = Flag::named(&name.strip_prefix("ETCD_")?.to_ascii_lowercase().replace('_', "-"));
        Some((flag, value.to_string_lossy().into_owned(), format!("variable {name}")))
    };
    env.iter().filter_map(variable).collect()
}

/// As in Go, a flag has one dash or two, and a switch takes a value only after `=`.
fn from_arguments(args: &[OsString]) -> Result<Vec<Given>, Failure> {
    let text = |arg: &OsString| {
        arg.to_str().map(str::to_owned).ok_or_else(|| Failure::usage("an argument is not UTF-8"))
    };
    let mut args = args.iter().map(text);
    let mut given = Vec::new();
    while let Some(arg) = args.next().transpose()? {
        let Some(word) = arg.strip_prefix("--").or(arg.strip_prefix('-')) else {
            return Err(unexpected(&arg));
        };
        let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
        let flag =
            Flag::named(name).ok_or_else(|| invalid(name, "etcd has no such flag (see etcd --help)"))?;
        let value = match value {
            Some(value) => value.to_owned(),
            None if flag.is_switch => "true".to_owned(),
            None => args.next().ok_or_else(|| invalid(name, "it needs a value"))??,
        };
        given.push((Some(flag), value, format!("flag --{name}")));
    }
    Ok(given)
}

fn unexpected(argument: &str) -> Failure {
    Failure::usage(match argument {
        "grpc-proxy" | "gateway" => format!(
            "VaultDB has no {argument}, because every node serves all requests: give clients the addresses of all nodes, or \
             use a TCP load balancer such as HAProxy"
        ),
        _ => format!("unexpected argument \"{argument}\": etcd takes only flags"),
    })
}

/// Adds a message to `disputed` for each key that etcd may read in another way.
fn from_file(path: &str, disputed: &mut Vec<String>) -> Result<Vec<Given>, Failure> {
    let failed = |reason: &dyn std::fmt::Display| invalid("config-file", format!("{path}: {reason}"));
    let text = read_text(Path::new(path)).map_err(|error| failed(&error))?;
    let root = from_yaml(&text, 0).map_err(|error| failed(&error))?.into_iter().next();
    let entries = match root.map(|root| root.content) {
        Some(Content::Map(entries)) => entries,
        // The file has only comments.
        None | Some(Content::Null) => Vec::new(),
        Some(_) => return Err(failed(&"it is not a YAML mapping of flags to values")),
    };
    disputed.extend(repeated_keys(&entries, path));
    if let Some(line) = line_of_merge_key(&text) {
        disputed.push(format!(
            "{path}, line {line}: etcd may merge the keys of `<<` in another order: write them out"
        ));
    }
    let mut given = Vec::new();
    for (key, node) in entries {
        // etcd ignores the case of a key.
        let key = key.to_ascii_lowercase();
        let (section, entries) = match node.content {
            Content::Map(inner) if key.ends_with("-transport-security") => (key, inner),
            Content::Null if key.ends_with("-transport-security") => continue,
            // The other keys of this section only say how to reach the service.
            Content::Map(inner) if key == "discovery-config" => {
                let token = inner.into_iter().filter(|(key, _)| key == "token");
                (String::new(), token.map(|(_, node)| ("discovery-token".to_owned(), node)).collect())
            }
            _ => (String::new(), vec![(key, node)]),
        };
        disputed.extend(repeated_keys(&entries, path));
        for (key, node) in entries {
            let place = format!("{key} in {path}, line {}", node.line);
            let key = key.to_ascii_lowercase();
            let flag = Flag::named(&flag_name(&section, &key));
            let value = plain_value(&node).or(flag.is_none().then(String::new));
            let value = value.ok_or_else(|| Failure::usage(format!("{place}: it needs a plain value")))?;
            if flag.is_some() && !is_read_by_etcd(&section, &key) {
                // Such a key must not turn off what the right one has turned on.
                if value.is_empty() || parse_switch(&value) == Some(false) {
                    continue;
                }
                disputed.push(format!(
                    "{place}: etcd ignores this key there, but VaultDB may obey it: remove it"
                ));
            }
            let dispute = if flag.is_some() { dispute_list(&node) } else { dispute_unknown_key(&key) };
            disputed.extend(dispute.map(|reason| format!("{place}: {reason}")));
            given.push((flag, value, place));
        }
    }
    Ok(given)
}

/// etcd also takes the names of its fields in Go, such as `ClientTLSInfo`.
fn dispute_unknown_key(key: &str) -> Option<&'static str> {
    let may_be_field = key.chars().all(|letter| letter.is_ascii_alphanumeric());
    may_be_field.then_some("etcd may obey this key, but VaultDB would ignore it: use flags, or remove it")
}

/// A list becomes the value of a flag, which cannot hold every item.
fn dispute_list(node: &Node) -> Option<&'static str> {
    let Content::List(items) = &node.content else { return None };
    let is_changed = |item: &str| item.is_empty() || item.contains(',') || item.trim() != item;
    let has_changed_item = items.iter().filter_map(Node::text).any(is_changed);
    has_changed_item
        .then_some("VaultDB supports no item that is empty, has a comma, or begins or ends with a space")
}

/// The parser has resolved the merge keys, so only the text shows them.
fn line_of_merge_key(text: &str) -> Option<usize> {
    let ends_a_key = |rest: &str| rest.trim_start_matches([' ', '\t', '"', '\'']).starts_with(':');
    let merges = |line: &str| !line.trim_start().starts_with('#') && line.split("<<").skip(1).any(ends_a_key);
    text.lines().position(merges).map(|index| index + 1)
}

/// Which of two different values etcd takes depends on how their keys are spelled.
fn repeated_keys(entries: &[(String, Node)], path: &str) -> Vec<String> {
    let mut seen = HashMap::new();
    let repeated = entries.iter().filter(|(key, node)| {
        let earlier = seen.insert(key.to_ascii_lowercase(), node.text());
        // A section or a list has no text to compare, so it counts as different.
        earlier.is_some_and(|earlier| earlier.is_none() || earlier != node.text())
    });
    repeated
        .map(|(key, node)| format!("{key} in {path}, line {}: it is given twice: keep one", node.line))
        .collect()
}

/// etcd reads the flags for certificates only in the two sections, and those for revocation lists nowhere.
fn is_read_by_etcd(section: &str, key: &str) -> bool {
    let experiment = key.strip_prefix("experimental-");
    if experiment.is_some_and(|name| NEVER_EXPERIMENTAL.iter().any(|start| name.starts_with(start))) {
        return false;
    }
    match section {
        // At the top level, these flags have a prefix such as `peer-`.
        "" => !SECTION_KEYS.iter().chain(&["crl-file"]).any(|of_tls| key.ends_with(of_tls)),
        "client-transport-security" | "peer-transport-security" => SECTION_KEYS.contains(&key),
        _ => false,
    }
}

fn flag_name(section: &str, key: &str) -> String {
    match (section.strip_suffix("-transport-security"), key) {
        (Some(side), "allowed-cn" | "allowed-hostname") => format!("{side}-cert-{key}"),
        (Some(side), "crl-file") => format!("{side}-{key}"),
        (Some("peer"), _) => format!("peer-{key}"),
        _ => key.to_owned(),
    }
}

/// A list is joined by commas, as in a flag.
fn plain_value(node: &Node) -> Option<String> {
    match &node.content {
        Content::Null => Some(String::new()),
        Content::Text(text) => Some(text.clone()),
        Content::List(items) => Some(items.iter().map(Node::text).collect::<Option<Vec<_>>>()?.join(",")),
        _ => None,
    }
}
