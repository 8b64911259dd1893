//! An input that could be meant in two ways, or that is incomplete, is read only with a flag that says how.

use super::tests::{parse_with, read};

/// Without more than `args`, the error names the line and the flag of each reading. With that flag, the pairs are read.
#[track_caller]
fn assert_doubted(input: &str, args: &str, line: u64, readings: &[(&str, &str)]) {
    let error = read(input.as_bytes(), args).expect_err(input).to_string();
    assert!(error.starts_with(&format!("line {line}: ")), "{error}");
    for (flag, pairs) in readings {
        assert!(error.contains(flag), "{flag}: {error}");
        assert_eq!(parse_with(input, &format!("{args} {flag}")), *pairs, "{flag}");
    }
}

/// The input is read without an error or a note.
#[track_caller]
fn assert_clear(input: &str, args: &str, expected: &str) {
    let (pairs, _, notes) = read(input.as_bytes(), args).expect(input);
    assert_eq!((&*pairs, &*notes), (expected, ""));
}

#[test]
fn a_line_that_programs_read_differently_needs_its_format() {
    for file in ["", ".env", ".env.docker"] {
        let readings = [("--format env", "A=1|B=abc"), ("--format docker", "A=1|B=abc #def")];
        assert_doubted("A=1\nB=abc #def", file, 2, &readings);
    }
    assert_doubted("A = abc #def", ".env", 1, &[("--format env", "A=abc")]);
    assert_doubted("A=1 B=2", ".env", 1, &[("--format env", "A=1 B=2"), ("--format shell", "A=1|B=2")]);
    assert_doubted(r"A=C:\x", "", 1, &[("--format env", r"A=C:\\x"), ("--format properties", "A=C:x")]);
    assert_doubted(r"A=a\ b", ".env", 1, &[("--format env", r"A=a\\ b"), ("--format shell", "A=a b")]);
    assert_doubted(
        r#"export A="x\ny""#,
        "",
        1,
        &[("--format env", r"A=x\ny"), ("--format shell", r"A=x\\ny")],
    );
    assert_clear("A=one two \nB= 5$\nC=\"x\" # why\nD=#fff", "", "A=one two|B=5$|C=x|D=#fff");
    assert_clear("export A=x # why", "", "A=x");
}

#[test]
fn a_variable_is_stored_only_on_request() {
    for args in [".env", "--format env", "vars.sh", "app.properties"] {
        assert_doubted("A=1\nB=db/${A}", args, 2, &[("--keep-variables", "A=1|B=db/${A}")]);
    }
    assert_doubted("A=\"\\$1\n$B\"", ".env", 2, &[("--keep-variables", r"A=$1\n$B")]);
    assert_doubted("A=~/x", "vars.sh", 1, &[("--keep-variables", "A=~/x")]);
    assert_clear("A='$B'\nC=\"\\$D\"", ".env", "A=$B|C=$D");
    assert_clear("A=$B", "env.list", "A=$B");
}

#[test]
fn a_row_that_may_be_no_data_needs_a_flag() {
    for (first, pair) in [("flag,state", "flag=state"), ("a/b,value", "a/b=value")] {
        let readings = [("--header", "a=1"), ("--no-header", &format!("{pair}|a=1"))];
        assert_doubted(&format!("{first}\na,1"), "", 1, &readings);
    }
    assert_doubted("Our shop,\na,1", "", 1, &[("--skip-lines 1", "a=1"), ("--no-header", "Our shop=|a=1")]);
    assert_doubted("a,1\n#b,2", "", 2, &[("--comments skip", "a=1"), ("--comments import", "a=1|#b=2")]);
    assert_clear("Name,Value\n\"#b\",2", "", "#b=2");
}

#[test]
fn spaces_around_a_cell_need_quotes_a_header_with_spaces_or_a_flag() {
    assert_doubted("a, 1", "", 1, &[("--spaces trim", "a=1"), ("--spaces keep", "a= 1")]);
    assert_doubted("key,value\na ,1", "", 2, &[("--spaces trim", "a=1"), ("--spaces keep", "a =1")]);
    assert_clear("a,\" 1\"", "", "a= 1");
    assert_clear("key, value\na, 1", "", "a=1");
    assert_clear("key, value\na, 1", "--spaces keep", "a= 1");
    assert_eq!(parse_with("key,value,note\na,1, why", ""), "a=1");
}

#[test]
fn further_documents_and_names_without_a_value_need_a_flag() {
    assert_doubted("a: 1\n---\nb: 2", "--flatten", 3, &[("--document all", "a=1|b=2")]);
    assert_doubted("{\"a\":1}\n{\"b\":2}", "--flatten", 2, &[("--document all", "a=1|b=2")]);
    assert_doubted("a: 1\nb: ~", "--flatten", 2, &[("--nulls skip", "a=1"), ("--nulls empty", "a=1|b=")]);
    assert_clear("a: 1\nb: {}\nc: []", "--flatten", "a=1");
}

#[test]
fn values_that_may_be_base64_need_their_format() {
    let readings =
        [("--format consul", "YQ===one"), ("--format etcd", "a=one"), ("--format ndjson", "YQ===b25l")];
    assert_doubted(r#"[{"key":"YQ==","value":"b25l"}]"#, "", 1, &readings);
    let binary = "{\"key\":\"a\",\"value\":\"\"}\n{\"key\":\"b\",\"value\":\"/w==\"}";
    assert_doubted(binary, "", 2, &[("--format consul", r"a=|b=\xff")]);
    assert_doubted(r#"[{"key":"a","flags":7,"value":"b25l"}]"#, "", 1, &[("--format consul", "a=one")]);
    for (records, pairs) in [
        (
            r#"{"key":"a","value":"blue"},{"key":"b","value":"8080"},{"key":"c","value":"true"}"#,
            "a=blue|b=8080|c=true",
        ),
        (r#"{"key":"a","value":"b25l"},{"key":"b","value":"one"}"#, "a=b25l|b=one"),
        (r#"{"key":"a","value":"b25l","revision":2}"#, "a=b25l"),
        (
            r#"{"key":"a","value":"b25l","base64":true},{"key":"b","value":"b25l","base64":false}"#,
            "a=one|b=b25l",
        ),
        (r#"{"key":"a","value":"b25l","encoding":"base64"}"#, "a=one"),
    ] {
        assert_clear(&format!("[{records}]"), "", pairs);
    }
}

#[test]
fn a_part_is_read_only_as_a_part() {
    let list = r#"{"apiVersion":"v1","kind":"ConfigMapList","metadata":{"continue":"@"},"items":[{"data":{"a":"1"}}]}"#;
    for part in [
        r#"{"kvs":[{"key":"YQ==","value":"MQ=="}],"more":true}"#,
        &list.replace('@', "next"),
        "{\"key\":\"a\",\"value\":\"1\",\"export_start\":true}\n",
        "key,value,escaped,export_end\na,1,,\n",
        "# export_start\na=1\n",
    ] {
        assert_doubted(part, "", 1, &[("--partial", "a=1")]);
    }
    assert_doubted(
        "# export_start\na=1\n# export_start\nb=2\n# export_end",
        "",
        1,
        &[("--partial", "a=1|b=2")],
    );
    for format in ["env", "shell", "docker", "properties"] {
        let format = format!("--format {format}");
        assert_doubted("# export_start\na=1\n", &format, 1, &[("--partial", "a=1")]);
        assert_doubted("a=1\n# export_end\n", &format, 2, &[("--partial", "a=1")]);
    }
    assert_doubted(r#"{"key":"a","value":"1","export_end":true}"#, "", 1, &[("--partial", "a=1")]);
    assert_clear(&list.replace('@', ""), "", "a=1");
    assert_clear("key;value;escaped;export_end\nb;2;;TRUE\na;1;;\n", "", "b=2|a=1");
}

#[test]
fn an_export_without_marks_is_whole() {
    for export in ["{\"key\":\"a\",\"value\":\"1\",\"revision\":2}\n", "key,value,escaped\na,1,\n", "a=1\n"] {
        assert_clear(export, "", "a=1");
    }
}
