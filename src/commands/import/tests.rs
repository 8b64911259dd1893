//! What the readers make of files as people and programs write them.

use std::path::Path;

use clap::Parser;

use super::flags::FormatArgs;
use super::record::{BadLine, Record};
use super::records::Records;

#[derive(Parser)]
struct CommandLine {
    #[arg(default_value = "-")]
    file: String,
    #[command(flatten)]
    format: FormatArgs,
}

/// `key=value|key=value`, the format and the notes.
pub fn read(input: &[u8], args: &str) -> Result<(String, String, String), BadLine> {
    let CommandLine { file, format } =
        CommandLine::parse_from(["import"].into_iter().chain(args.split_whitespace()));
    let show = |Record { key, value, is_leased, .. }| {
        format!(
            "{}={}{}",
            key.as_bytes().escape_ascii(),
            value.escape_ascii(),
            if is_leased { " (leased)" } else { "" }
        )
    };
    let mut records = Records::new(input, Path::new(&file), &format)?;
    let pairs: Vec<String> = records.by_ref().map(|record| record.map(show)).collect::<Result<_, _>>()?;
    Ok((pairs.join("|"), records.format().to_string(), records.notes.texts().collect()))
}

/// The pairs, or the error.
pub fn parse_with(input: impl AsRef<[u8]>, args: &str) -> String {
    read(input.as_ref(), args).map_or_else(|error| error.to_string(), |(pairs, ..)| pairs)
}

pub fn parse(input: impl AsRef<[u8]>) -> String {
    parse_with(input, "")
}

/// Each with its format.
const SAME_PAIRS: [(&str, &str); 29] = [
    ("CSV", "a,\"1,5\"\nb,"),
    ("CSV", "key,value\r\na,\"1,5\"\r\nb,\r\n"),
    ("CSV", "key,value\ra,\"1,5\"\rb,\r"),
    ("CSV", "\"Key\";\"Value\"\n\"a\";\"1,5\"\n\"b\";\"\"\n"),
    ("CSV", "a;1,5\nb;\n"),
    ("TSV", "a\t1,5\nb\t\n"),
    ("CSV", "sep=|\r\na|1,5\r\nb|\r\n"),
    ("CSV", "\n,,\nName,Value,\na,\"1,5\",\n \nb,,\n,,\n"),
    ("CSV", "value,key\n\"1,5\",a\n,b\n"),
    ("CSV", "key , value\na   , \"1,5\" \nb   , \n"),
    ("CSV", "Setting name|Current Value\na|1,5\nb|\n"),
    ("CSV", "Schlüssel;Wert\na;1,5\nb;\n"),
    ("CSV", "#TYPE System.Collections.DictionaryEntry\n\"Name\",\"Key\",\"Value\"\n\"x\",\"a\",\"1,5\"\n\"y\",\"b\",\"\"\n"),
    ("CSV", "Our shop\nAutumn;;\n# saved on Friday; by Ada\n\nNote;configKey;configValue\nx;a;1,5\n# a remark\n;b;\n"),
    ("CSV", "key,value,ttl\na,\"1,5\",0\nb,,\n"),
    ("NDJSON", "{\"key\":\"a\",\"value\":\"1,5\",\"revision\":3}\r\n\n{\"key_base64\":\"Yg==\",\"value\":\"\"}"),
    ("NDJSON", "{\n \"key\": \"a\",\n \"value\": \"1,5\",\n \"ttl\": null\n}\n{\n \"key\": \"b\",\n \"value\": \"\"\n}\n"),
    ("JSON", r#"{"a":"1,5","b":""}"#),
    ("JSON", "{\n\t\"a\" : \"1\\u002c5\",\n\t\"b\": \"\"\n}\n"),
    ("JSON", r#"[{"Name":"a","Value":"1,5"}, {"Name":"b","Value":""}]"#),
    ("Consul's JSON", "[\n{\"key\":\"a\",\"flags\":0,\"value\":\"MSw1\"},\n{\"key\":\"b\",\"flags\":0,\"value\":\"\"}]"),
    ("Consul's JSON", "{\"Key\":\"a\",\"Flags\":0,\"Value\":\"MSw1\"}\n{\"Key\":\"b\",\"Flags\":0,\"Value\":null}"),
    ("etcd's JSON", r#"{"header":{"cluster_id":1},"kvs":[{"key":"YQ==","value":"MSw1"},{"key":"Yg=="}],"count":2}"#),
    ("etcd's JSON", "{\"key\":\"YQ==\",\"mod_revision\":2,\"value\":\"MSw1\"}\n{\"key\":\"Yg==\",\"mod_revision\":3}\n"),
    (".env", "a=1,5\nb=\n"),
    (".env", "# one, two\n\nexport a=\"1,5\" # why\n  b = ''\n"),
    (".env", "a='1,5'\rb=\r"),
    (".env", "a = 1,5 \nb= \n"),
    (".env", "a=1,5\n\u{feff}b=\n"),
];

#[test]
fn the_same_pairs_are_read_however_they_were_saved() {
    for (format, text) in SAME_PAIRS {
        let windows = text.replace("\r\n", "\n").replace('\n', "\r\n");
        let marked = format!("\u{feff}{text}");
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        let saved: [Vec<u8>; 5] = [
            text.into(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            marked.into(),
            windows.into(),
        ];
        for bytes in saved {
            assert_eq!(parse(&bytes), "a=1,5|b=", "{text:?}");
            assert_eq!(read(&bytes, "").expect("valid input").1, format, "{text:?}");
        }
    }
}

#[test]
fn fields_keep_every_character() {
    assert_eq!(
        parse_with("a,\"x\r\n\n\"\"y\"\"\"\n b , 007 \n", "--no-header --spaces keep"),
        r#"a=x\r\n\n\"y\"| b = 007 "#
    );
    assert_eq!(parse("{user}:1,{\"a\":1}\nb,5\" disk\n"), r#"{user}:1={\"a\":1}|b=5\" disk"#);
    assert_eq!(parse("a,b;c\n"), "a=b;c");
    assert_eq!(
        parse_with("name,Ada\nk,v\nkey1,value1\n'=a,'-1\n", "--no-header"),
        r"name=Ada|k=v|key1=value1|\'=a=\'-1"
    );
    assert_eq!(parse("key,value\nconfig,value\n"), "config=value");
    assert_eq!(parse("a=b,1\nc,2\n"), "a=b=1|c=2");
    assert_eq!(
        parse(r#"{"a":12.50,"b":1e3,"c":false,"d":123456789012345678901}"#),
        "a=12.50|b=1e3|c=false|d=123456789012345678901"
    );
    assert_eq!(parse("{\"key\":\"a\",\"value\":80}\n{\"key\":7,\"value\":true}"), "a=80|7=true");
    assert_eq!(
        parse("A=#fff\nB=x=y\nC=\"1\\n\\\"2\\q\"\nD='1\\n\r\n2'\n"),
        r#"A=#fff|B=x=y|C=1\n\"2\\q|D=1\\n\n2"#
    );
    for empty in ["", "{}", "[]", r#"{"header":{"cluster_id":1}}"#] {
        assert_eq!(parse(empty), "");
    }
}

#[test]
fn each_system_has_its_leases() {
    assert_eq!(parse(r#"{"key":"a","value":"1","lease":"7f"}"#), "a=1 (leased)");
    assert_eq!(
        parse(r#"{"kvs":[{"key":"YQ==","value":"MQ==","lease":7},{"key":"Yg==","lease":"0"}]}"#),
        "a=1 (leased)|b="
    );
    assert_eq!(parse(r#"[{"Key":"a","Flags":0,"Value":"MQ==","Session":"ad-f4"}]"#), "a=1 (leased)");
}

#[test]
fn flags_and_file_names_override_what_is_detected() {
    let cases: &[(&[u8], &str, &str)] = &[
        (b"a;1,5", "--delimiter ;", "a=1,5"),
        (b"a\t1,5", "--delimiter tab", "a=1,5"),
        (b"a,b\t1", "keys.tsv", "a,b=1"),
        (b"id,text\na,1", "--header", "a=1"),
        (b"key,value", "--no-header", "key=value"),
        (b"{{a}},1", "--format csv", "{{a}}=1"),
        (b"A=1,2", ".env.local", "A=1,2"),
        (b"A=1,2", "--format env", "A=1,2"),
        (b"A=1,2", "keys.csv", "A=1=2"),
        (b"A=1\nB=x=y", "--delimiter =", "A=1|B=x=y"),
        (b"a: 1,2", "--format csv", "a: 1=2"),
        (b"a,\x80\xfc", "--encoding cp1252", r"a=\xe2\x82\xac\xc3\xbc"),
        (b"Saved,Friday\nkey,value\na,1", "--skip-lines 1", "a=1"),
        (b"# a, b\nc,1", "--comments skip", "c=1"),
        (b"# a,b\nc,1", "--comments import", "# a=b|c=1"),
        (b"Hosts\nOwner;Host;IP\nAda;a;1", "--key-column host --value-column IP", "a=1"),
        (b"x,a,1", "--key-column 2 --value-column 3 --no-header", "a=1"),
        (b"1,a", "--key-column 2", "a=1"),
        (br#"[{"id":"a","key":"x","port":1}]"#, "--key-column id --value-column port", "a=1"),
        (br#"{"key":"a","value":"1","ttl":30}"#, "--ignore-ttl", "a=1"),
        (b"key,value,ttl\na,1,30", "--ignore-ttl", "a=1"),
        (br#"{"key":"a","value":"1"}"#, "--format json", "key=a|value=1"),
        (br#"{"key":"a","flags":0,"value":"blue"}"#, "--format ndjson", "a=blue"),
        (br#"[{"key":"a","value":"MQ=="}]"#, "--format consul", "a=1"),
        (br#"{"kvs":[{"key":"YQ=="}]}"#, "--format etcd", "a="),
        (br#"{"a":[1.0, {}]}"#, "--nested-as-text", "a=[1.0, {}]"),
    ];
    for (input, args, expected) in cases {
        assert_eq!(parse_with(input, args), *expected, "{args}");
    }
}

#[test]
fn what_is_neither_a_key_nor_a_value_is_left_out_with_a_note() {
    for (input, expected) in [
        ("Title,\nkey,value\na,1", "line 1: the text above the header in line 2 is left out"),
        ("key,value,owner\na,1,Ada", "line 1: further columns, such as \"owner\", are left out"),
        (r#"{"key":"a","value":"1","owner":"Ada"}"#, "line 1: further fields, such as \"owner\""),
    ] {
        let (.., notes) = read(input.as_bytes(), "").expect("valid input");
        assert!(notes.starts_with(expected), "{input}: {notes}");
    }
}

#[test]
fn errors_name_the_line() {
    let cases: &[(&[u8], &str)] = &[
        (b"a,\"1\r\n2\"\r\n\r\nb\r\n", "line 4: it has one column"),
        (b"a,1\nb,2,3\n", "line 2: it has more than two columns"),
        (b"key,value,note\na,1,5,x\n", "line 2: it has more than the 3 columns"),
        (b"note,key,value\nx,a\n", "line 2: it has only 2 of 3 columns"),
        (b"a,1\nb,\"2\nc,3\n", "line 2: a quote is not closed"),
        (b"a,\"1\"2\n", "line 1: text follows a closing quote"),
        (b"a,1\n,2\n", "line 2: a key must have at least one byte"),
        (b"a,1\nb,caf\xe9\n", "line 2: it is not UTF-8"),
        (b"\xff\xfea\0,\0\x00\xd8\n\0", "it is cut off, or is not UTF-16LE"),
        (b"a\0=\0b\0\n\0", "it is not UTF-8 text: name its encoding with --encoding"),
        (b"A=1\nB\n", "line 2: expected KEY=value"),
        (b"A=1\nB=\"2\nC=3\n", "line 2: a quote is not closed"),
        (b"A=\"C:\\temp\"\n", "line 1: in double quotes"),
        (b"[1]", "it is TOML or INI"),
        (b"[\n1]", "line 2: each record must be an object"),
        (b"\n{\"key\":\"a\",\"revision\":1}", "line 2: \"value\" is missing"),
        (br#"{"items":[],"next":null}"#, "line 1: \"key\" is missing"),
        (br#"{"key":"a","value_base64":"?"}"#, "line 1: \"value_base64\" is not base64"),
        (br#"{"key":"a","value":"","value_base64":""}"#, "line 1: both"),
        (br#"{"key":"a","value":"1","value":"2"}"#, "line 1: the field \"value\" appears twice"),
        (br#"{"error":"no leader"}"#, "line 1: the export is incomplete: no leader"),
        (b"{\"a\":1,\n\"b\":null}", "line 2: \"b\" is null"),
        (b"{\"a\":1,\n,}", "line 2: expected a name"),
        (b"{\n# why\n\"a\":1}", "line 2: comments in JSON begin with //"),
        (b"{\n/* why\n\"a\":1}", "line 2: a comment is not closed"),
        (b"{\"a\":01}", "line 1: \"01\" is not valid JSON"),
        (b"{\"a\":\"1\n}", "line 1: a quote is not closed"),
    ];
    for (input, expected) in cases {
        assert!(parse(input).starts_with(expected), "{expected}: {}", parse(input));
    }
}

#[test]
fn an_ambiguous_input_names_the_line_and_the_flag() {
    for (input, start, flag) in [
        ("a;1,5\n", "line 1: each of [',', ';'] could separate", "--delimiter"),
        ("Title,x\nkey,value\n", "line 2: this looks like a header", "--skip-lines 1"),
        ("id,text\na,1", "line 1: \"id\" and \"text\" could be names", "--no-header"),
        ("Host,Value\na,1", "line 1: \"Host\" and \"Value\" could be names", "--header"),
        ("id,name,value\n1,a,2", "line 1: choose two columns", "--key-column"),
        ("a,1\n# saved on Friday, 3 May\n", "line 2: this could be a comment", "--comments"),
        ("\nHOSTS=a,b\nPORTS=1,2\n", "line 2: this could be KEY=value", "--format env"),
        ("key,value,TTL (s)\na,1,\nb,2,30", "line 3: \"TTL (s)\" is \"30\"", "--ignore-ttl"),
        (r#"{"key":"a","value":"1","expires_at":"May"}"#, "line 1: \"expires_at\" is", "--ignore-ttl"),
        ("{\n\"key\":\"a\",\n\"value\":\"1\"}", "line 3: an object with", "--format json"),
        (r#"{"a":{"b":1}}"#, "line 1: \"a\" is an object", "--nested-as-text"),
        (r#"{"key":"a","flags":0,"value":"?"}"#, "line 1: \"value\" is not base64", "--format ndjson"),
        (
            "{\"key\":\"a\",\"value\":\"\"}\n{\"key\":\"YQ==\",\"mod_revision\":1}",
            "line 2: this record",
            "--format",
        ),
        (r#"{"kvs":[{"key":"YQ=="}]}"#, "no key has a value", "--format etcd"),
    ] {
        let error = parse(input);
        assert!(error.starts_with(start) && error.contains(flag), "{input}: {error}");
    }
}

#[test]
fn other_files_are_named() {
    let tar = [&[b'a'; 257][..], b"ustar\0"].concat();
    let cases: &[(&[u8], &str, &str)] = &[
        (b"db:\n  port: 1\n", "", "it is YAML: give --flatten"),
        (b"zones: [x, y]\n", "", "it is YAML: give --flatten"),
        (b"\"a\": 1\n? b", "values.yml", "it is YAML: give --flatten"),
        (b"# why\n[db]\nport = 1\n", "", "it is TOML or INI"),
        (b"<?xml version=\"1.0\"?>", "", "XML"),
        (b"PK\x03\x04....xl/workbook.xml", "--format csv", "it is a workbook: save it as CSV"),
        (b"PK\x03\x04....keys.csv", "", "it is a ZIP archive"),
        (b"\x1f\x8b\x08", "", "it is compressed with gzip"),
        (b"```csv\na,1\n```", "", "it is a code block"),
        (&tar, "", "it is a tar archive"),
        (b"VaultDB backup\n\x02", "", "it is a backup of VaultDB"),
    ];
    for (input, args, expected) in cases {
        assert!(parse_with(input, args).starts_with(expected), "{expected}: {}", parse_with(input, args));
    }
}

#[test]
fn a_line_that_is_cut_off_is_an_error() {
    let line = r#"{"key":"é","value":"\u0000,","revision":12}"#.as_bytes();
    for end in 1..line.len() {
        let error = parse(&line[..end]);
        assert!(error.starts_with("line 1: the input is cut off"), "{end}: {error}");
    }
}

#[test]
fn the_largest_value_is_read_in_each_format() {
    let value = "x".repeat(vaultdb_kv::limits::VALUE_BYTES_MAX_MAX);
    for frame in [
        "a,\"@\"\nb,1",
        "a='@'\nb=1",
        r#"{"a":"@","b":1}"#,
        r#"{"value":"@","key":"a"} {"key":"b","value":1}"#,
    ] {
        let text = frame.replace('@', &value);
        let records =
            Records::new(text.as_bytes(), Path::new("-"), &FormatArgs::default()).expect("valid input");
        let lengths: Vec<usize> = records.map(|record| record.expect("valid input").value.len()).collect();
        assert_eq!(lengths, [value.len(), 1], "{frame}");
    }
}

#[test]
fn no_input_makes_a_reader_panic() {
    const BYTES: &[u8] = b"\"'\\,;\t\r\n={}[]:#|$- \0\xff\xc3\xa9a1";
    const ARGS: [&str; 14] = [
        "",
        "--format csv",
        "--format env",
        "--format shell",
        "--format docker",
        "--format properties",
        "--format kubernetes",
        "--format vault",
        "--format json",
        "--format etcd",
        "--delimiter é",
        "--header --key-column 2",
        "--encoding shift_jis --skip-lines 1",
        "--value-column 3 --no-header",
    ];
    for seed in 0..10_000 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut bytes = SAME_PAIRS[rng.usize(..SAME_PAIRS.len())].1.as_bytes().to_vec();
        for _ in 0..rng.usize(1..6) {
            let start = rng.usize(..=bytes.len());
            let end = bytes.len().min(start + rng.usize(..4));
            let inserted: Vec<u8> = (0..rng.usize(..3)).map(|_| BYTES[rng.usize(..BYTES.len())]).collect();
            bytes.splice(start..end, inserted);
        }
        let args = ARGS[rng.usize(..ARGS.len())];
        assert!(std::panic::catch_unwind(|| parse_with(&bytes, args)).is_ok(), "seed {seed}");
    }
}

#[test]
fn json_may_have_comments_and_a_last_comma() {
    let settings = "// top\n{ /* a */ \"a\": {\"b\": \"//x\", /*/ **/ \"c\": [1/**/,],}, } // end";
    assert_eq!(parse_with(settings, "--flatten"), "a/b=//x|a/c/0=1");
    assert_eq!(parse("{\n// why\n\"a\": 1,\n}"), "a=1");
    assert_eq!(parse("// top\r{\"a\": 1, // why\r\"b\": 2\n}"), "a=1|b=2");
    assert_eq!(parse("/* top */ {\"a\": 1}"), "a=1");
    assert_eq!(parse_with("{ // the port\n \"port\": 80 }", "--flatten"), "port=80");
    assert_eq!(parse_with("/*: all\n", "--flatten"), "/*=all");
}

#[test]
fn several_documents_are_counted_and_can_be_chosen() {
    let profiles = "a: 1\n---\na: 2\n---\na: 3\n";
    assert!(parse_with(profiles, "--flatten").starts_with("line 3: the input has 3 documents"));
    assert!(parse_with(profiles, "--flatten --document all").contains("has another value in line 1"));
    assert_eq!(parse_with("---\n# off\n---\na: 1\n---\n", "--flatten"), "a=1");
    assert_eq!(parse_with(profiles, "--flatten --document 2"), "a=2");
    assert_eq!(parse_with("a: 1\n---\n# off\n---\na: 3\n---\na: 4\n", "--flatten --document 3"), "a=3");
    assert_eq!(parse_with(profiles, "--flatten --document 4"), "there is no document 4: the last is 3");
}

#[test]
fn a_no_break_space_is_named_where_yaml_needs_a_space() {
    for text in ["a:\n\u{a0}\u{a0}b: 1\n", "a:\u{a0}1\n", "a: 1\nb:\u{a0}2\nc: 3\n", "a:\n-\u{a0}1\n"] {
        let error = parse_with(text, "--flatten");
        assert!(error.contains("no-break space"), "{text:?}: {error}");
    }
    for text in ["price: 5\u{a0}km\n", "a: '\u{a0}1'\n", "a: |\n  \u{a0}b:\u{a0}1\n"] {
        assert!(read(text.as_bytes(), "--flatten").is_ok(), "{text:?}");
    }
}

#[test]
fn the_name_of_a_file_tells_a_comment_from_a_key() {
    assert!(!parse_with("// Generated file, do not edit\n", "a.json").contains("file="));
    assert_eq!(parse_with("/*,all\n/api/*/{{x}},one\n", "a.csv"), "/*=all|/api/*/{{x}}=one");
}
