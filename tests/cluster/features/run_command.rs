//! The commands that run beside a program: `run`, `lease keep-alive` and `lock --holder`, also through an outage.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::support::commands::{client, fails, input, output_of, succeeds, Running};
use crate::support::{eventually, Cluster, Plan};

const LIMIT: Duration = Duration::from_secs(90);

#[test]
fn keys_become_variables_but_do_not_choose_the_program() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "app/db/host", "a 'b'\n$c");
    cluster.must_put(0, "app/path", "/no/such");
    let script = r#"echo "[$DB_HOST]" >&2; exit 9"#;
    let run = |flags: &[&str]| {
        client(&cluster, &[&["run", "app/", "--upcase"], flags, &["--", "sh", "-c", script]].concat())
    };
    fails(&mut run(&[]), 1, &["sh is not started", "give --allow PATH"]);
    fails(&mut run(&["--allow", "PATH"]), 127, &["cannot start sh"]);
    output_of(&cluster, "del app/path");
    for flags in [&[][..], &["--restart"]] {
        fails(&mut run(flags), 9, &["[a 'b'\n$c]"]);
    }
    cluster.must_put(0, "app/large", &"x".repeat(1 << 20));
    fails(&mut run(&[]), 1, &["more than 1 MiB"]);
}

#[test]
fn no_program_starts_without_all_its_keys() {
    let cluster = Cluster::start(1);
    let run = |words: &[&str]| client(&cluster, &[&["run"], words, &["--", "printenv", "app_N"]].concat());
    cluster.must_put(0, "app/N", "1");
    assert_eq!(succeeds(&mut run(&["--all"])), b"1\n");
    for (key, value) in [("folder/", ""), ("twice/a-b", "1"), ("twice/a/b", "2"), ("zero/a", "\0")] {
        cluster.must_put(0, key, value);
    }
    for (prefix, code, reason) in [
        ("", 2, "--all"),
        ("pap/", 1, "no key has the prefix pap/"),
        ("folder/", 1, "no key has the prefix folder/"),
        ("twice/", 1, "both set a_b"),
        ("zero/", 1, "zero byte"),
    ] {
        fails(&mut run(&[prefix]), code, &[reason]);
        fails(&mut run(&[prefix, "--restart"]), code, &[reason]);
    }
}

#[test]
fn a_program_is_not_restarted_without_all_its_keys() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "app/N", "1");
    let errors = cluster.dir().join("errors");
    let mut command =
        client(&cluster, &["run", "app", "--restart", "--", "sh", "-c", "echo $N; exec sleep 600"]);
    command.stderr(File::create(&errors).unwrap());
    let run = Running::start(command);
    assert_eq!(run.line(), "1");
    for (number, key, reason) in [("2", "app/PATH", "--allow PATH"), ("3", "apple/N", "also covers apple/")] {
        // Both keys change in one write, so a restart without the second would print "wrong".
        succeeds(client(&cluster, &["import"]).stdin(input(format!("app/N=wrong\n{key}=1"))));
        eventually("the change is refused", LIMIT, || {
            let text = fs::read_to_string(&errors).unwrap();
            text.contains(reason).then_some(()).ok_or(text)
        });
        cluster.must_put(0, "app/N", number);
        output_of(&cluster, &format!("del {key}"));
        assert_eq!(run.line(), number);
    }
}

#[test]
fn a_program_is_restarted_only_for_other_values_even_if_it_ignores_the_signal() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "app/N", "1");
    let script = r#"[ "$N" = 2 ] && trap '' TERM; echo "$N $$"; exec sleep 600"#;
    let mut run = Running::start(client(
        &cluster,
        &["run", "app/", "--restart", "--grace", "1s", "--", "sh", "-c", script],
    ));
    let mut last = run.line();
    for value in ["2", "3"] {
        cluster.must_put(0, "app/N", &last[..1]);
        cluster.must_put(0, "app/N", value);
        let earlier = std::mem::replace(&mut last, run.line());
        assert!(
            last.starts_with(value) && !fs::exists(format!("/proc/{}", &earlier[2..])).unwrap(),
            "{earlier}, {last}"
        );
    }
    assert_eq!(run.terminate(), Some(143));
}

#[test]
fn commands_outlast_an_outage_that_ends_their_history_unless_they_have_a_timeout() {
    let mut cluster = Cluster::start(1);
    cluster.must_put(0, "app/N", "1");
    let lease = output_of(&cluster, "lease grant 20s");
    let errors = cluster.dir().join("errors");
    let start = |args: &[&str]| {
        let mut command = client(&cluster, args);
        command.stderr(File::options().create(true).append(true).open(&errors).unwrap());
        Running::start(command)
    };
    let run = start(&["run", "app/", "--restart", "--", "sh", "-c", "echo $N; exec sleep 600"]);
    let watch = start(&["watch", "app/", "--initial", "--", "sh", "-c", "echo $VAULT_EVENT"]);
    let mut limited = start(&["watch", "app/", "--initial", "--timeout", "3s", "--", "echo"]);
    let mut renewing = start(&["lease", "keep-alive", &lease]);
    assert_eq!([run.line(), watch.line(), limited.line()], ["1", "start", ""]);

    cluster.kill9(0);
    assert_eq!(limited.exit_code(), Some(1));
    eventually("the others have outlasted the timeout of a request", LIMIT, || {
        let text = fs::read_to_string(&errors).unwrap();
        (text.matches("waiting for the cluster").count() == 3).then_some(()).ok_or(text)
    });
    let missed = watch.while_suspended(|| {
        cluster.restart(0);
        cluster.wait_formed();
        cluster.must_put(0, "app/N", "2");
        output_of(&cluster, &format!("compact {}", cluster.must_put(0, "other", "")))
    });
    assert_eq!([run.line(), watch.line()], ["2", "start"], "{missed}");
    assert!(output_of(&cluster, &format!("lease revoke {lease}")).ends_with("is revoked"));
    assert_eq!(renewing.exit_code(), Some(1));
}

#[test]
fn a_program_inherits_the_token_of_the_environment_and_not_that_of_the_flag() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let revision = cluster.must_put(0, "app/N", "1");
    let token = output_of(&cluster, "token create wide --read app/ --write app/");
    let watch = format!("watch app/ --since {revision} --count 1");
    // A script without `#!` is started in another way.
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("script");
    assert!(Command::new("sh")
        .args(["-c", r#"echo env >"$0"; chmod +x "$0""#])
        .arg(&script)
        .status()
        .unwrap()
        .success());
    for words in ["run app/", "run app/ --restart", "lock app/lock", &watch] {
        for program in [Path::new("env"), &script] {
            let mut command = client(&cluster, &["--token", &token]);
            command.args(words.split(' ')).arg("--").arg(program).env("VAULTDB_TOKEN", "vdb_own");
            let environment = String::from_utf8(succeeds(&mut command)).unwrap();
            assert!(!environment.contains(&token), "{words} {program:?}");
            assert!(environment.contains("VAULTDB_TOKEN=vdb_own\n"), "{words} {program:?}");
        }
    }
}

#[test]
fn others_can_read_who_holds_a_lock() {
    let cluster = Cluster::start(1);
    let mut holder = Running::start(client(
        &cluster,
        &["lock", "job", "--holder", "web:80", "--", "sh", "-c", "echo; exec sleep 600"],
    ));
    holder.line();
    assert_eq!(output_of(&cluster, "lock job --holder"), "web:80");
    holder.terminate();
    fails(&mut client(&cluster, &["lock", "job", "--holder"]), 3, &["nobody holds"]);
}
