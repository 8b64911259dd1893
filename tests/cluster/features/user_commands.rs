//! `vaultdb user`, `vaultdb role`, and signing in with a password.

use std::fs;
use std::process::Command;

use serde_json::{json, Value};

use crate::support::commands::{client, fails, input, succeeds};
use crate::support::{Cluster, Plan, Request};

fn start() -> Cluster {
    Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) })
}

/// With the token of an admin in a variable.
fn command(cluster: &Cluster, line: &str, stdin: &str) -> Command {
    let mut command = client(cluster, &line.split(' ').collect::<Vec<_>>());
    command.current_dir(cluster.dir()).stdin(input(stdin));
    command
}

fn run(cluster: &Cluster, line: &str, stdin: &str) -> String {
    String::from_utf8(succeeds(&mut command(cluster, line, stdin))).unwrap()
}

#[test]
fn users_and_roles_are_managed() {
    let cluster = start();
    for (line, printed) in [
        ("role add a/b", "role a/b is added"),
        ("role grant a/b readwrite --prefix a/", r#"role a/b may read and write the prefix "a/""#),
        ("role grant a/b write --key b", r#"role a/b may write the key "b""#),
        ("role grant a/b read --start c --end e", r#"role a/b may read from "c" to before "e""#),
        ("role revoke a/b --prefix a/", r#"role a/b has lost its permission for the prefix "a/""#),
        ("role show a/b", r#"a/b: write the key "b", read from "c" to before "e""#),
        ("role grant a/b read --all", "role a/b may read all keys"),
        ("role revoke a/b --all", "role a/b has lost its permission for all keys"),
        ("role grant a/b read --prefix a* --literal", r#"role a/b may read the prefix "a*""#),
        ("role revoke a/b --prefix a*", r#"role a/b has lost its permission for the prefix "a*""#),
        ("user add ada --no-password", "user ada is added"),
        ("user grant ada a/b", "user ada has the role a/b"),
        ("user grant ada root", "user ada has the role root"),
        ("user", "ada: a/b, root; no password"),
        ("user revoke ada root", "user ada no longer has the role root"),
        ("role remove a/b", "role a/b is removed"),
        ("user show ada --output json", r#"{"name":"ada","roles":[],"has_password":false}"#),
        ("user remove ada", "user ada is removed"),
    ] {
        assert_eq!(run(&cluster, line, ""), format!("{printed}\n"), "{line}");
    }
    assert_eq!(run(&cluster, "user list", ""), "");
    for (line, stdin, code, named) in [
        ("user show ada", "", 1, "user_not_found"),
        ("user add ada", "\n", 2, "one line"),
        ("user add ada", "a\nb\n", 2, "one line"),
        ("user add ada --password-file -", "p", 2, "--new-password-file"),
        ("role grant r read", "", 2, "--prefix"),
        ("role grant r read --prefix=", "", 2, "--all"),
        ("role grant r read --start= --end b", "", 2, "--all"),
        ("role revoke r --prefix=", "", 2, "--all"),
        ("role grant r read --prefix app/*", "", 2, "--literal"),
        ("role grant r read --monitor", "", 2, "--monitor"),
        ("role revoke r --monitor", "", 1, "role_not_found"),
        ("role grant r --all", "", 2, "RIGHTS"),
        ("role grant r read --prefix a --end b", "", 2, "--end"),
    ] {
        fails(&mut command(&cluster, line, stdin), code, &[named]);
    }

    // More than one page.
    for i in 0..101 {
        let added =
            cluster.ask(0, &Request::post("/v1/roles", json!({ "name": format!("r+{i}") }).to_string()));
        assert_eq!(added.status, 200);
    }
    let listed: Value = serde_json::from_str(&run(&cluster, "role list --output json", "")).unwrap();
    assert_eq!(listed["roles"].as_array().unwrap().len(), 101);
}

#[test]
fn commands_sign_in_with_a_password() {
    let cluster = start();
    for line in
        ["role add app", "role grant app readwrite --prefix app/", "user add ada", "user grant ada app"]
    {
        run(&cluster, line, " first \r\n");
    }
    fs::write(cluster.dir().join("first"), " first ").unwrap();
    run(&cluster, "--user ada --password-file first put app/a -", "value");
    assert_eq!(run(&cluster, "get app/a --user ada --password-file -", " first \n"), "value");
    for (line, stdin, code, named) in [
        // The user wins over the admin's token.
        ("get other --user ada --password-file first", "", 1, "403 forbidden"),
        (
            "get app/a --user ada --password-file -",
            "first",
            1,
            "the password is wrong. Give valid credentials",
        ),
        ("get app/a --user ada", " first ", 2, "no terminal"),
        ("get app/a --user ada --token-file first", "", 2, "cannot be used with"),
    ] {
        fails(&mut command(&cluster, line, stdin), code, &[named]);
    }
    let mut plain = command(&cluster, "get app/a --user ada --password-file first", "");
    fails(plain.env_remove("VAULTDB_TLS_CA").env_remove("VAULTDB_TOKEN"), 2, &["only sent over TLS"]);

    let session = run(&cluster, "token user ada --password-file first", "");
    assert_eq!(run(&cluster, "get app/a --token-file -", &session), "value");
    fs::write(cluster.dir().join("second"), "second\n").unwrap();
    run(&cluster, "user passwd ada --new-password-file second", "");
    fails(&mut command(&cluster, "get app/a --token-file -", &session), 1, &["401"]);
    assert_eq!(run(&cluster, "get app/a --user ada --password-file -", "second"), "value");
}
