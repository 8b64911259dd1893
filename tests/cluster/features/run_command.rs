//! The commands that run beside a program: `run`, `lease keep-alive` and `lock --holder`, also through an outage.

use std::fs::{self, File};
use std::time::Duration;

use crate::support::commands::{client, fails, output_of, Running};
use crate::support::{eventually, Cluster};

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
    for flags in [&[][..], &["--restart"]] {
        fails(&mut run(flags), 9, &["[a 'b'\n$c]", "give --allow PATH"]);
    }
    fails(&mut run(&["--allow", "PATH"]), 127, &["cannot start sh"]);
    cluster.must_put(0, "app/large", &"x".repeat(1 << 20));
    fails(&mut run(&[]), 1, &["more than 1 MiB"]);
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
