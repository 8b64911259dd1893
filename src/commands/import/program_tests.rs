//! The files of other programs give the values that those programs read.

use super::tests::{parse, parse_with, read};

/// The input, the arguments, and what is expected.
type Case<'a> = (&'a str, &'a str, &'a str);

const CONFIG_MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: shop}\n";
const VAULT: &str = r#"{"request_id":"7","lease_id":"","lease_duration":0,"data":@,"warnings":null}"#;

fn assert_pairs(cases: &[Case<'_>]) {
    for (input, args, expected) in cases {
        assert_eq!(parse_with(input, args), *expected, "{input}");
        assert_eq!(parse_with(input.replace('\n', "\r\n"), args), *expected, "with CRLF: {input}");
    }
}

fn assert_refused(cases: &[Case<'_>]) {
    for (input, args, expected) in cases {
        let error = read(input.as_bytes(), args).expect_err(input).to_string();
        assert!(error.contains(expected), "{input}: {error}");
    }
}

#[test]
fn properties_are_read_as_java_does() {
    let file = "app.properties";
    assert_pairs(&[
        (
            "url=jdbc\\:h2\\:mem\nnote=room #4 \nname=\"x\"",
            file,
            r#"url=jdbc:h2:mem|note=room #4 |name=\"x\""#,
        ),
        ("a=K\\u00F6ln\nb=Köln\nc=\\ud83d\\ude00", file, r"a=K\xc3\xb6ln|b=K\xc3\xb6ln|c=\xf0\x9f\x98\x80"),
        ("a=one,\\\n   #two\\\n\nb=x\\\\\nc=\\t\\q\\", file, r"a=one,#two|b=x\\|c=\tq"),
        ("! why\\\n a : 1\n# why\nb 2\nc\nd\\ e\\=f = = 3", file, "a=1|b=2|c=|d e=f== 3"),
        ("peers[0]=x,y\npeers[1]=z,w\n", file, "peers[0]=x,y|peers[1]=z,w"),
        ("a: 1", "--format properties", "a=1"),
    ]);
    assert!(parse_with(b"a=K\xf6ln", file).contains("--encoding"));
    assert_eq!(parse_with(b"a=K\xf6ln", "a.properties --encoding iso-8859-1"), r"a=K\xc3\xb6ln");
    assert_refused(&[
        ("a=1\nb=C:\\users", file, "line 2: \\u needs four"),
        ("a=\\ud83d", file, "lacks its other half"),
        ("a=1\rb=2\n", file, "several kinds of line breaks"),
        ("url=jdbc\\:h2", "", "--format properties or --format env"),
        ("peers[0]=x,y\npeers[1]=z,w", "", "--format properties or --format csv"),
    ]);
}

#[test]
fn docker_keeps_all_after_the_equals_sign() {
    let (text, pairs) = ("# why\n A=\"x\" # y \nB= $C\\", r#"A=\"x\" # y |B= $C\\"#);
    assert_pairs(&[(text, "--format docker", pairs), (text, "env.list", pairs)]);
    assert_refused(&[
        ("A=1\nB=\"x\"", "docker.env", "--format docker or --format env"),
        ("A=1\nHOME", "env.list", "line 2: expected KEY=value"),
        ("export A=1", "env.list", "no space"),
    ]);
}

#[test]
fn assignments_are_read_as_a_shell_does() {
    assert_pairs(&[
        ("export X=1 Y=2\nZ=a b", "prod.env", "X=1|Y=2|Z=a b"),
        ("export X='a b' \\\n  Y=\"c\nd\" # why", "", r"X=a b|Y=c\nd"),
        ("export X=1; export Y=2", "", "X=1|Y=2"),
        (
            "export X=Server=db;Port=1\nDSN=host=db port=1",
            "--format env",
            "X=Server=db;Port=1|DSN=host=db port=1",
        ),
        ("A=a\\ b'c'\"\\n\\$\"#d B=\nexport A B", "vars.sh", r"A=a bc\\n$#d|B="),
        ("#!/bin/sh\nA=${B:-x y};C=1\\\n2", "--keep-variables", "A=${B:-x y}|C=12"),
    ]);
    for command in ["A=1 make", "A=$(id)", "A=\"`id`\"", "A=1|cat", "set -a"] {
        assert_refused(&[(command, "--format shell", "line 1: expected NAME=value")]);
    }
    assert_refused(&[("A=1\nB='x\ny", "vars.sh", "line 2: a quote is not closed")]);
}

#[test]
fn config_maps_and_secrets_give_their_data() {
    let one = format!("{CONFIG_MAP}data:\n  a: |\n    x\n    y\n  b: 1.10 # why\nbinaryData:\n  c: /w==\n");
    let secret = "apiVersion: v1\ndata: {a: MQ==, b: MQ==}\nstringData: {b: '2'}\nkind: Secret\n";
    let mixed = format!("---\nkind: Service\nx: &x 1\ny: *x\n---\n{secret}---\n");
    let item = |name| format!(r#"{{"metadata":{{"name":"{name}"}},"data":{{"a":"{name}"}}}}"#);
    let list =
        format!(r#"{{"apiVersion":"v1","items":[{},{}],"kind":"ConfigMapList"}}"#, item("x"), item("y"));
    assert_pairs(&[
        (&one, "", r"a=x\ny\n|b=1.10|c=\xff"),
        (&mixed, "--format kubernetes", "a=1|b=2"),
        (&list, "--with-names", "x/a=x|y/a=y"),
        ("apiVersion: v1\nitems:\n- data:\n    a: \"1\"\n  kind: ConfigMap\nkind: List\n", "", "a=1"),
        (r#"{"apiVersion":"v1","kind":"Secret"}"#, "", "apiVersion=v1|kind=Secret"),
    ]);
    assert_refused(&[(&mixed, "all.yaml", "line 2: the kind \"Service\" cannot be imported: give --format")]);
    let long = "x".repeat(100_000);
    let late_kind = format!(r#"{{"apiVersion":"v1","data":{{"a":"{long}"}},"kind":"ConfigMap"}}"#);
    assert!(parse(late_kind) == format!("a={long}"));
    assert_refused(&[(&list, "", "--with-names"), ("apiVersion: v1\nkind: Pod", "", "not \"Pod\"")]);
}

#[test]
fn yaml_that_is_unclear_or_too_large_is_refused() {
    for (rest, expected) in [
        ("data:\n  a:\n    b: 1", "line 6: expected text"),
        ("data:\n  a: ~", "line 5: expected text"),
        ("binaryData: {a: '?'}", "line 4: expected base64"),
        ("data: &x {b: *x}", "contains itself"),
        (&format!("a: &a {}\nb: [{}]", "x".repeat(1 << 20), "*a,".repeat(40)), "aliases repeat"),
        ("data: {a: !!binary MQ==}", "tags"),
        ("data: {a: 'x", "not valid YAML"),
        ("data:\n  a: [\n  ]", "indent each line of a value"),
        ("data:\n  a: x\0y", "zero byte"),
        (&format!("x: {}{}", "[".repeat(200), "]".repeat(200)), "100 levels"),
        (&format!("x:\n{}", "-\n".repeat(250_000)), "250000 values"),
        (&format!("x: [[{}]]", "a,".repeat(300_000)), "punctuation marks"),
    ] {
        let error = parse(format!("{CONFIG_MAP}{rest}"));
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn an_answer_of_vault_gives_its_secret() {
    let v1 = |secret: &str| VAULT.replace('@', secret);
    let v2 =
        |secret| v1(&format!("{{\n\"data\":{secret},\"metadata\":{{\"created_time\":\"\",\"version\":1}}}}"));
    assert_pairs(&[
        (&v1(r#"{"data":"1","metadata":1.50}"#), "", "data=1|metadata=1.50"),
        (&v2(r#"{"key":"1","value":"2"}"#), "", "key=1|value=2"),
        (&v2(r#"{"a":[1, 2]}"#), "--nested-as-text", "a=[1, 2]"),
    ]);
    assert_refused(&[
        (&v2(r#"{"a":[1]}"#), "", "line 2: \"a\" is an object or an array"),
        (&v2("null"), "", "deleted"),
        (&v1("{}").repeat(2), "", "one secret at a time"),
        (&v1("{}").replace(r#""lease_id":"""#, r#""lease_id":"db/7""#), "", "--ignore-ttl"),
    ]);
}

#[test]
fn a_markdown_table_gives_its_rows() {
    assert_pairs(&[
        ("| key | value |\n|---|---|\n| a | 1,5 |\n| - | - |\n", "", "a=1,5|-=-"),
        ("# Shop\n\nAyar | Durum\n:-- | --:\n`a` | \"x\" \\| y\n", "", r#"a=\"x\" | y"#),
        ("A 5\" disk\n| key | value |\n| --- | --- |\n| a | 1 |\n", "", "a=1"),
    ]);
    assert_eq!(parse("a,\"k|v\n-|-\n\""), r"a=k|v\n-|-\n");
}

#[test]
fn a_first_row_of_words_is_never_taken_silently() {
    for text in [
        "option,active\nsearch,false",
        "ayar,durum\narama,false",
        "col1,col2\na,b",
        "设置,端口\nweb,80\ndb,5432\ndns,53",
        "Kaupunki;Maa (2024)\noslo;no\nbern;ch\nrom;it",
    ] {
        assert_refused(&[(text, "", "--header to skip this line, or --no-header")]);
    }
    assert_pairs(&[
        ("option,active\nsearch,false", "--header", "search=false"),
        ("color,blue", "", "color=blue"),
        ("app/color,blue\napp/debug,true", "", "app/color=blue|app/debug=true"),
        ("port,5432\nhost,pantry", "", "port=5432|host=pantry"),
    ]);
}

#[test]
fn nested_documents_are_flattened_with_their_values_as_written() {
    let pairs = "db/hosts/0=a|db/hosts/1=b c|db/ratio=1.10|on=true";
    assert_pairs(&[
        ("on: true\ndb:\n  ratio: 1.10\n  hosts: [a, 'b c']\n", "--flatten", pairs),
        (r#"{"db":{"ratio":1.10,"hosts":["a","b c"]},"on":true}"#, "--flatten", pairs),
        ("on = true\n[db]\nratio = 1.10\nhosts = ['a', \"b c\"]\n", "--flatten", pairs),
        ("a: no\nb: 0123\nc: 1e3\nd: ''\ne: 12:30", "--flatten", "a=no|b=0123|c=1e3|d=|e=12:30"),
        ("[[s]]\na = 0xff\nb = 1979-05-27 07:32:00Z", "--flatten", "s/0/a=0xff|s/0/b=1979-05-27 07:32:00Z"),
        ("x: &x {a: 1, b: 2}\ny:\n  b: 3\n  <<: *x", "--flatten", "x/a=1|x/b=2|y/a=1|y/b=3"),
    ]);
    assert_refused(&[
        ("a/b: 1\na:\n  b: 2", "--flatten", "line 3: \"a/b\" has another value in line 1"),
        ("a = 1\nb = two", "--flatten", "line 2: it is not valid TOML"),
        ("a,b", "--flatten", "expected names with values"),
        ("a: !secret b", "--flatten", "tags"),
        ("a: 1", "--format yaml", "needs --flatten"),
    ]);
}
