#![allow(clippy::unwrap_used)]

use std::ffi::OsString;
use std::path::PathBuf;

use vaultdb_kv::Consistency;

use super::*;
use crate::layers::ENV_PREFIX;
use crate::schema::SETTINGS;

const SAMPLE: &str = include_str!("../vaultdb.toml");

fn keys() -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().map(|setting| setting.key)
}

fn flag(key: &'static str, value: &str) -> FlagValue {
    FlagValue { key, shown: key, value: value.into() }
}

fn required() -> Vec<FlagValue> {
    vec![flag("id", "n"), flag("data_dir", "/d")]
}

fn env(pairs: &[(&str, &str)]) -> Vec<(OsString, OsString)> {
    pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
}

fn from_file(text: &str) -> Result<Config, ConfigError> {
    load(Sources { file: Some(FileText { path: "v.toml", text }), flags: required(), ..Sources::default() })
}

fn from_env(pairs: &[(&str, &str)]) -> Result<Config, ConfigError> {
    load(Sources { env: env(pairs), flags: required(), ..Sources::default() })
}

/// The sample file has every setting with its default.
#[test]
fn sample_equals_defaults() {
    let expected = Config { id: "n".into(), data_dir: "/d".into(), ..Config::default() };
    assert_eq!(from_file(SAMPLE).unwrap(), expected);
    for key in keys() {
        let listed = SAMPLE
            .lines()
            .any(|line| line.trim_start_matches('#').split_once(" = ").is_some_and(|(name, _)| name == key));
        assert!(listed, "{key} is not in the sample");
    }
}

/// Lines that are commented out in the sample are valid, too. A node that joins cannot also restore.
#[test]
fn sample_examples_are_valid() {
    let load_without = |left_out: &str, env| {
        let is_example =
            |rest: &&str| rest.starts_with(|c: char| c.is_ascii_lowercase()) && !rest.starts_with(left_out);
        let lines = SAMPLE.lines().map(|line| line.strip_prefix('#').filter(is_example).unwrap_or(line));
        let text = lines.collect::<Vec<_>>().join("\n");
        load(Sources { file: Some(FileText { path: "v.toml", text: &text }), env, ..Sources::default() })
            .unwrap()
    };
    let config = load_without("restore_", Vec::new());
    assert_eq!(config.id, "node0");
    assert_eq!(config.data_dir, PathBuf::from("/var/lib/vaultdb"));
    assert_eq!(config.advertise_raddr, "node0.example.org:12000");
    assert_eq!(config.join, ["node0.example.org:11000", "localhost:11000"]);
    let config = load_without("join", env(&[("VAULTDB_BOOTSTRAP_EXPECT", "2"), ("VAULTDB_PEERS", "b:1")]));
    assert_eq!(config.restore_from, Some("s3://bucket/prefix".into()));
}

#[test]
fn flags_override_environment_overrides_file_overrides_default() {
    let file = FileText { path: "v.toml", text: "haddr = \"f:1\"\nraddr = \"f:2\"\nhttp_workers = 3" };
    let mut flags = required();
    flags.push(flag("haddr", "flag:1"));
    let env = env(&[("VAULTDB_HADDR", "e:1"), ("VAULTDB_RADDR", "e:2"), ("PATH", "/bin")]);
    let config = load(Sources { file: Some(file), env, flags, ..Sources::default() }).unwrap();
    assert_eq!(config.haddr, "flag:1");
    assert_eq!(config.raddr, "e:2");
    assert_eq!(config.http_workers, 3);
    assert_eq!(config.raft.timing.heartbeat_interval_ms, 50);
}

#[test]
fn advertised_addresses_default_to_the_bound_ones() {
    let config = from_env(&[("VAULTDB_HADDR", "h:1"), ("VAULTDB_ADVERTISE_RADDR", "r:2")]).unwrap();
    assert_eq!((config.advertise_haddr.as_str(), config.advertise_raddr.as_str()), ("h:1", "r:2"));
}

/// Every setting has a variable, and an error names the variable and its value, unless that is secret.
#[test]
fn every_setting_by_variable() {
    for key in keys() {
        let name = format!("{ENV_PREFIX}{}", key.to_ascii_uppercase());
        // Only a path may have a control character other than the end of a line.
        let result = load(Sources { env: env(&[(&name, "b a\nd\u{7}")]), ..Sources::default() });
        let paths = [
            "data_dir",
            "audit_log",
            "cluster_secret_file",
            "tls_ca",
            "tls_cert",
            "tls_key",
            "tls_client_ca",
            "jwt_keys",
            "backup_to",
            "restore_from",
            "restore_identity",
        ];
        if paths.contains(&key) {
            continue;
        }
        let line = result.unwrap_err().to_string();
        assert!(line.starts_with(&format!("variable {name}: ")), "{line}");
        assert_eq!(line.contains(r"b a\nd"), !["join_token", "backup_recipient"].contains(&key), "{line}");
        assert!(!line.contains('\n'), "{line}");
    }
}

/// A distinguished name has commas, and none of its parts may count as an issuer.
#[test]
fn only_lines_and_arrays_separate_the_names_of_an_issuer() {
    let names = |value: &str| {
        let text = format!("jwt_keys = 'keys'\njwt_audience = 'db'\njwt_issuer = {value}");
        from_file(&text).unwrap().jwt_issuer
    };
    assert_eq!(names("'CN=a,O=b'"), ["CN=a,O=b"]);
    assert_eq!(names("7"), ["7"]);
    assert_eq!(names("['a,b', 'c']"), ["a,b", "c"]);
    assert_eq!(names(r#""a,b\r\nc\n""#), ["a,b", "c"]);
}

#[test]
fn unknown_names_are_refused() {
    assert_eq!(
        from_file("hadr = 1").unwrap_err().to_string(),
        "unknown key hadr in v.toml: did you mean haddr?"
    );
    assert_eq!(
        from_file("[http]\nworkers = 1").unwrap_err().to_string(),
        "unknown key http in v.toml: see docs/reference/settings.md for all keys"
    );
    assert_eq!(
        from_env(&[("VAULTDB_HADR", "x")]).unwrap_err().to_string(),
        "unknown environment variable VAULTDB_HADR: did you mean VAULTDB_HADDR?"
    );
    assert!(from_env(&[("VAULTDB_haddr", "h:1")]).is_err());
}

#[test]
fn a_variable_that_is_near_no_setting_is_only_reported() {
    for name in ["VAULTDB_VERSION", "VAULTDB_"] {
        let warned = warnings(&from_env(&[(name, "secret")]).unwrap());
        assert_eq!(warned, [format!("the environment variable {name} is not a setting, and is ignored")]);
    }
}

#[test]
fn values_may_have_space_and_line_ends_around_them() {
    let clean = [("VAULTDB_HADDR", "h:1"), ("VAULTDB_INMEM", "true"), ("VAULTDB_HTTP_WORKERS", "2")];
    for (name, value) in clean.into_iter().chain([("VAULTDB_CACHE_BYTES", "2MiB"), ("VAULTDB_LOG", "warn")]) {
        let typed = format!("\u{feff} {value}\r\n");
        assert_eq!(from_env(&[(name, &typed)]).unwrap(), from_env(&[(name, value)]).unwrap());
    }
}

#[test]
fn variables_of_container_platforms_are_ignored() {
    let links = [("VAULTDB_SERVICE_HOST", "10.0.0.1"), ("VAULTDB_PORT_11000_TCP", "tcp://10.0.0.1:11000")];
    assert!(from_env(&links).is_ok());
    assert!(from_env(&[("VAULTDB_CONFIG", "v.toml"), ("VAULTDB_LOG", "debug")]).is_ok());
}

/// A shell that is set up for client commands can start a node.
#[test]
fn variables_of_client_commands_are_ignored() {
    let client = [("VAULTDB_ENDPOINTS", "a:1,b:1"), ("VAULTDB_TOKEN", "vdb_x"), ("VAULTDB_TLS_CA", "ca.pem")];
    assert!(from_env(&client).is_ok());
}

#[test]
fn secure_and_insecure_settings_exclude_each_other() {
    let join_token =
        SAMPLE.lines().find_map(|line| line.strip_prefix("#join_token = ")).unwrap().trim_matches('"');
    let own_certificate = [("VAULTDB_TLS_CA", "a"), ("VAULTDB_TLS_CERT", "c"), ("VAULTDB_TLS_KEY", "k")];
    for secure in
        [&[("VAULTDB_CLUSTER_SECRET_FILE", "s")][..], &[("VAULTDB_JOIN_TOKEN", join_token)], &own_certificate]
    {
        assert!(from_env(secure).is_ok(), "{secure:?}");
        let line = from_env(&[secure, &[("VAULTDB_INSECURE", "1")]].concat()).unwrap_err().to_string();
        assert!(line.starts_with("variable VAULTDB_INSECURE: cannot be combined with "), "{line}");
    }
    for missing in 0..own_certificate.len() {
        let mut incomplete = own_certificate.to_vec();
        incomplete.remove(missing);
        assert!(
            from_env(&incomplete).unwrap_err().to_string().contains("must be set together"),
            "{incomplete:?}"
        );
    }
    assert!(from_file("tls_ca = \"a\"").is_err());
}

#[test]
fn client_certificates_need_an_authority_and_security() {
    let authority = ("VAULTDB_TLS_CLIENT_CA", "ca.pem");
    let all = ("VAULTDB_CLIENT_CERT_GRANTS", "all");
    let of_commands = [("VAULTDB_CLIENT_CERT", "cert.pem"), ("VAULTDB_CLIENT_KEY", "key.pem")];
    assert_eq!(from_env(&of_commands).unwrap(), from_env(&[]).unwrap());
    assert_eq!(from_env(&[authority]).unwrap().client_cert_grants, vaultdb_kv::ClientCertGrants::User);
    assert_eq!(from_env(&[authority, all]).unwrap().client_cert_grants, vaultdb_kv::ClientCertGrants::All);
    for refused in [&[all][..], &[authority, ("VAULTDB_INSECURE", "true")]] {
        assert!(from_env(refused).unwrap_err().to_string().contains("tls_client_ca"), "{refused:?}");
    }
}

#[test]
fn secrets_are_not_shown() {
    let config = from_file(&SAMPLE.replace("#join_token", "join_token")).unwrap();
    assert!(config.join_token.is_some() && !format!("{config:?}").contains("AAAA"), "{config:?}");
}

#[test]
fn only_loopback_addresses_are_private() {
    for name in ["VAULTDB_HADDR", "VAULTDB_RADDR", "VAULTDB_ADVERTISE_HADDR", "VAULTDB_ADVERTISE_RADDR"] {
        let found = |address| public_address(&from_env(&[(name, address)]).unwrap()).map(str::to_owned);
        for private in ["localhost:1", "127.0.0.1:1", "127.8.9.1:1", "[::1]:1"] {
            assert_eq!(found(private), None, "{name}");
        }
        for public in ["0.0.0.0:1", "10.0.0.1:1", "[::]:1", "node0:1", "localhost.org:1", "127.0.0.1.org:1"] {
            assert_eq!(found(public).as_deref(), Some(public), "{name}");
        }
    }
}

#[test]
fn file_errors_are_one_line() {
    let error = from_file("haddr = \"h:1\"\nraddr = [").unwrap_err();
    assert!(matches!(error, ConfigError::Syntax { line: 2, .. }), "{error:?}");
    let cases = [
        ("http_workers = \"three\"", "key http_workers in v.toml: \"three\" is not a whole number"),
        ("http_workers = -1", "key http_workers in v.toml: \"-1\" is not a whole number from 0 to 256"),
        ("inmem = 1", "key inmem in v.toml: \"1\" is not true or false"),
        ("join = [1]", "key join in v.toml: \"[1]\" is not a list of strings"),
        ("id = 7", "key id in v.toml: \"7\" is not a string"),
        ("cache_bytes = \"1 meg\"", "key cache_bytes in v.toml: \"1 meg\" is not a size from"),
        ("\"a\\nb\" = 1", r"unknown key a\nb in v.toml"),
    ];
    for (text, expected) in cases {
        let line = from_file(text).unwrap_err().to_string();
        assert!(line.starts_with(expected), "{line}");
        assert!(!line.contains('\n'), "{line}");
    }
}

#[test]
fn mistakes_in_overridden_values_are_reported() {
    let mut flags = required();
    flags.push(flag("haddr", "h:1"));
    let error = load(Sources { env: env(&[("VAULTDB_HADDR", "h")]), flags, ..Sources::default() });
    assert_eq!(
        error.unwrap_err().to_string(),
        "variable VAULTDB_HADDR: \"h\" is not an address of the form host:port"
    );
}

#[test]
fn join_lists() {
    let join = |text: &str| from_env(&[("VAULTDB_JOIN", text)]).map(|config| config.join);
    assert_eq!(join(":11000").unwrap(), ["localhost:11000"]);
    assert_eq!(join("a:1, :2").unwrap(), ["a:1", "localhost:2"]);
    assert_eq!(from_file("join = []").unwrap().join, Vec::<String>::new());
    for bad in ["", "a:1,", ":", ":0", ":x", "http://a:1", "a"] {
        assert!(join(bad).is_err(), "{bad}");
    }
}

#[test]
fn host_names() {
    let allowed =
        |text: &str| from_env(&[("VAULTDB_ALLOWED_HOSTS", text)]).map(|config| config.allowed_hosts);
    assert_eq!(allowed("db.example.org, db").unwrap(), ["db.example.org", "db"]);
    assert_eq!(from_file("allowed_hosts = []").unwrap().allowed_hosts, Vec::<String>::new());
    for bad in ["", "a,", "a:80", "http://a", "a/b"] {
        assert!(allowed(bad).is_err(), "{bad}");
    }
}

/// Nodes that do not know all others could form two clusters.
#[test]
fn forming_a_cluster() {
    let form = |expect: &str, peers: &str| {
        let env = [("VAULTDB_BOOTSTRAP_EXPECT", expect), ("VAULTDB_PEERS", peers)];
        from_env(&env).map(|config| config.peers)
    };
    assert_eq!(form("3", "a:1,:2").unwrap(), ["a:1", "localhost:2"]);
    assert_eq!(form("3", "a:1,b:1,c:1").unwrap().len(), 3);
    assert!(from_env(&[("VAULTDB_BOOTSTRAP_EXPECT", "1")]).is_ok());
    for (expect, peers) in [("3", "a:1"), ("3", "a:1,b:1,c:1,d:1"), ("0", "a:1"), ("16", "a:1"), ("3", "a")] {
        assert!(form(expect, peers).is_err(), "{expect} {peers}");
    }
    let line = form("3", "a:1").unwrap_err().to_string();
    assert!(line.starts_with("variable VAULTDB_PEERS: bootstrap_expect is 3, but peers"), "{line}");
    let join = ("VAULTDB_JOIN", "a:1");
    let line = from_env(&[join, ("VAULTDB_BOOTSTRAP_EXPECT", "1")]).unwrap_err().to_string();
    assert!(line.contains("cannot be combined"), "{line}");
}

/// With port 0 no other node would know the address.
#[test]
fn port_zero_is_refused() {
    for name in ["VAULTDB_HADDR", "VAULTDB_RADDR", "VAULTDB_ADVERTISE_HADDR", "VAULTDB_ADVERTISE_RADDR"] {
        assert!(from_env(&[(name, "localhost:0")]).is_err(), "{name}");
    }
}

#[test]
fn required_settings() {
    let missing = |flags| load(Sources { flags, ..Sources::default() }).unwrap_err().to_string();
    assert!(missing(vec![flag("data_dir", "/d")]).contains("-id"));
    assert!(missing(vec![flag("id", "n")]).contains("<data-dir>"));
    let inmem = load(Sources { flags: vec![flag("id", "n"), flag("inmem", "true")], ..Sources::default() });
    assert!(inmem.unwrap().inmem);
}

#[test]
fn rules_between_settings() {
    let line = from_env(&[("VAULTDB_ELECTION_TIMEOUT_MS_MIN", "249")]).unwrap_err().to_string();
    assert_eq!(
        line,
        "variable VAULTDB_ELECTION_TIMEOUT_MS_MIN: 249 is less than 5 times heartbeat_interval_ms, which is 50"
    );
    let line = from_env(&[("VAULTDB_HEARTBEAT_INTERVAL_MS", "51")]).unwrap_err().to_string();
    assert!(line.starts_with("election_timeout_ms_min (default): 250 is less than"), "{line}");
    assert!(from_env(&[("VAULTDB_ELECTION_TIMEOUT_MS_MIN", "250")]).is_ok());
    let line = from_env(&[("VAULTDB_ELECTION_TIMEOUT_MS_MAX", "250")]).unwrap_err().to_string();
    assert!(line.contains("250 is not greater than election_timeout_ms_min"), "{line}");
    let line = from_env(&[("VAULTDB_RADDR", "localhost:11000")]).unwrap_err().to_string();
    assert_eq!(
        line,
        "variable VAULTDB_RADDR: \"localhost:11000\" is already the HTTP address: use another port"
    );
}

/// Every component is degraded before it has failed.
#[test]
fn thresholds_are_in_order() {
    let line = from_env(&[("VAULTDB_HEALTH_PROBE_FAILED_MS", "250ms")]).unwrap_err().to_string();
    assert_eq!(
        line,
        "variable VAULTDB_HEALTH_PROBE_FAILED_MS: 250 is not greater than health_probe_degraded_ms, which is 250"
    );
    for (name, value) in [
        ("VAULTDB_HEALTH_PROBE_INTERVAL_MS", "700"),
        ("VAULTDB_HEALTH_STORE_READ_DEGRADED_MS", "10s"),
        ("VAULTDB_HEALTH_STORE_WRITE_DEGRADED_MS", "10s"),
        ("VAULTDB_HEALTH_FSYNC_DEGRADED_MS", "2s"),
    ] {
        let line = from_env(&[(name, value)]).unwrap_err().to_string();
        assert!(line.starts_with(&format!("variable {name}: ")), "{line}");
    }
}

#[test]
fn values_are_read() {
    let config = from_env(&[
        ("VAULTDB_READ_CONSISTENCY", "stale"),
        ("VAULTDB_INMEM", "1"),
        ("VAULTDB_CACHE_BYTES", "2MiB"),
        ("VAULTDB_LOG", "warn,openraft=off"),
        ("VAULTDB_HTTP_WORKERS", "2"),
    ])
    .unwrap();
    assert_eq!(config.read_consistency, Consistency::Stale);
    assert!(config.inmem);
    assert_eq!(config.cache_bytes, Some(2 << 20));
    assert_eq!(config.log, "warn,openraft=off");
    assert_eq!(config.http_workers, 2);
    for bad in ["inof", "", "openraft=", "=info", "info,,warn"] {
        assert!(from_env(&[("VAULTDB_LOG", bad)]).is_err(), "{bad}");
    }
}

#[test]
fn probable_mistakes_are_reported() {
    assert!(warnings(&from_env(&[]).unwrap()).is_empty());
    let warned = from_env(&[("VAULTDB_RADDR", "0.0.0.0:12000"), ("VAULTDB_JOIN", ":11000")]).unwrap();
    assert_eq!(warnings(&warned).len(), 2, "{:?}", warnings(&warned));
    let insecure = warnings(&from_env(&[("VAULTDB_INSECURE", "true")]).unwrap());
    assert!(insecure.len() == 1 && insecure[0].contains("can read and change all data"), "{insecure:?}");
}

#[test]
fn address_without_a_host_is_on_localhost() {
    let config = from_env(&[("VAULTDB_HADDR", ":11009"), ("VAULTDB_RADDR", ":12009")]).unwrap();
    assert_eq!([config.advertise_haddr, config.raddr], ["localhost:11009", "localhost:12009"]);
}

#[test]
fn every_time_accepts_a_unit() {
    for setting in SETTINGS.iter().filter(|setting| setting.key.contains("_ms")) {
        let result = (setting.set)(&mut Config::default(), &raw::Raw::Text("2s".into()));
        assert_eq!(result, Ok(()), "{}", setting.key);
    }
}

#[test]
fn the_etcd_port_counts_as_an_address_of_the_node() {
    let bind = "VAULTDB_ETCD_ADDR";
    let advertise = "VAULTDB_ADVERTISE_ETCD_ADDR";
    let local = from_env(&[(bind, ":2379")]).unwrap();
    assert_eq!(
        (local.advertise_etcd_addr.as_deref(), public_address(&local)),
        (Some("localhost:2379"), None)
    );
    for (public, other) in [(bind, advertise), (advertise, bind)] {
        let config = from_env(&[(public, "10.0.0.1:2379"), (other, ":2379")]).unwrap();
        assert_eq!(public_address(&config), Some("10.0.0.1:2379"));
    }
    assert!(from_env(&[(bind, ":11000")]).is_err() && from_env(&[(advertise, ":2379")]).is_err());
}

#[test]
fn a_text_reads_the_same_from_every_source() {
    let texts =
        ["off", "Off\r", "true", "0", "3", "90s", "64MiB", "/a", "h:1", "h:1, h:2", "age1a", "stale", ""];
    for (key, text) in keys().flat_map(|key| texts.map(|text| (key, text))) {
        // Recipients need an archive.
        let mut others = required();
        others.push(flag("backup_to", "/archive"));
        others.retain(|other| other.key != key);
        let read = |file, env, own: &[FlagValue]| {
            load(Sources { file, env, flags: [&others[..], own].concat(), ..Sources::default() }).ok()
        };
        let line = format!("{key} = {text:?}");
        let variable = format!("{ENV_PREFIX}{}", key.to_uppercase());

        let expected = read(None, Vec::new(), &[flag(key, text)]);
        assert_eq!(read(Some(FileText { path: "v.toml", text: &line }), Vec::new(), &[]), expected, "{line}");
        // That variable may be meant for client commands, so it needs no tls_cert.
        if key != "tls_ca" {
            assert_eq!(read(None, env(&[(&variable, text)]), &[]), expected, "{line}");
        }
        if let Ok(setting) = vaultdb_kv::settings::Setting::named(key) {
            let expected = expected.map(|config| cluster_setting(&config, setting));
            assert_eq!(parse_cluster_setting(setting, text).ok(), expected, "{line}");
        }
    }
}

#[test]
fn off_names_no_file() {
    let config = from_file("backup_to = 'off'\nbackup_recipient = 'age1a'\naudit_log = 'none'").unwrap();
    assert_eq!((config.backup_to, config.audit_log), (None, None));
    assert_eq!(from_file("backup_to = './off'").unwrap().backup_to, Some("./off".into()));
}
