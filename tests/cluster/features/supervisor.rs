//! What `run`, `lock` and `watch` owe to the processes of their programs.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::{kill_process, Pid, Signal};

use crate::support::commands::{client, input, output_of, succeeds, variables, Running};
use crate::support::{can_run, eventually, skip, Cluster};

const LIMIT: Duration = Duration::from_secs(60);
/// A start script without `exec`. Its server takes until the file `go` exists to shut down.
const WRAPPED: &str = r#"sh -c 'trap "echo stopping; until [ -e go ]; do sleep 0.05; done; rm go; echo stopped; exit" TERM
echo "started $N"; while :; do sleep 0.05; done'; true"#;

fn start(cluster: &Cluster, words: &str, script: &str) -> Running {
    let mut command = client(cluster, &[]);
    command
        .args(words.split(' '))
        .args(["--", "sh", "-c", script])
        .current_dir(cluster.dir())
        .env_remove("N");
    Running::start(command)
}

fn let_stop(cluster: &Cluster, program: &Running) {
    assert_eq!(program.line(), "stopping");
    fs::write(cluster.dir().join("go"), "").unwrap();
    assert_eq!(program.line(), "stopped");
}

#[test]
fn a_server_behind_a_start_script_finishes_before_the_next_run_and_before_its_lock_is_free() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "app/N", "1");
    let run = start(&cluster, "run app/ --restart --splay 10ms", WRAPPED);
    assert_eq!(run.line(), "started 1");
    cluster.must_put(0, "app/N", "2");
    let_stop(&cluster, &run);
    assert_eq!(run.line(), "started 2");

    let [lock, watch] =
        ["lock job --holder me", "watch app/ --initial"].map(|words| start(&cluster, words, WRAPPED));
    assert_eq!([lock.line(), watch.line()], ["started ", "started "]);
    for mut command in [run, watch, lock] {
        command.signal(Signal::TERM);
        assert_eq!(output_of(&cluster, "lock job --holder"), "me");
        let_stop(&cluster, &command);
        assert_eq!(command.exit_code(), Some(143));
    }
}

#[test]
fn background_jobs_that_ignore_an_interrupt_get_sigterm() {
    let cluster = Cluster::start(1);
    let mut lock = start(&cluster, "lock job", &format!("({WRAPPED}) & wait"));
    assert_eq!(lock.line(), "started ");
    lock.signal(Signal::INT);
    let_stop(&cluster, &lock);
    assert_eq!(lock.exit_code(), Some(130));
}

/// Each script prints the id of a job in a process group of its own. The last job is an orphan that ignores SIGTERM.
const JOBS_IN_OTHER_GROUPS: [&str; 3] = [
    "env -i timeout 600 sh -c 'echo $$; exec sleep 600'; true",
    "exec bash -c 'set -m; sleep 600 & echo $!; wait'",
    "bash -c 'set -m; trap \"\" TERM; sleep 600 & echo $!'; sleep 600",
];

fn is_running(id: &str) -> bool {
    // The command line of a zombie is empty.
    fs::read(format!("/proc/{id}/cmdline")).is_ok_and(|line| !line.is_empty())
}

#[test]
fn a_job_in_another_group_ends_before_the_next_run_and_before_its_lock_is_free() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "app/N", "1");
    for script in JOBS_IN_OTHER_GROUPS {
        let mut lock = start(&cluster, "lock job --grace 1s", script);
        let job = lock.line();
        lock.terminate();
        assert!(!is_running(&job), "{script}");

        let run = start(&cluster, "run app/ --restart --grace 1s", script);
        let first = run.line();
        cluster.must_put(0, "app/N", &first);
        let second = run.line();
        assert!(!is_running(&first), "{script}");
        run.signal(Signal::KILL);
        eventually("the watchdog has killed the job", LIMIT, || {
            (!is_running(&second)).then_some(()).ok_or(script.to_owned())
        });
    }
}

#[test]
fn a_daemon_and_what_an_earlier_run_has_left_are_not_stopped() {
    let cluster = Cluster::start(1);
    let script = r#"job='echo $$; exec sleep 60'
if [ "$VAULT_EVENT" = start ]; then timeout 60 sh -c "$job" & else setsid sh -c "$job" & wait; fi"#;
    let mut watch = start(&cluster, "watch app/ --initial", script);
    let earlier = watch.line();
    cluster.must_put(0, "app/N", "1");
    let daemon = watch.line();
    assert_eq!(watch.terminate(), Some(143));
    for id in [earlier, daemon] {
        eventually("the process runs", LIMIT, || is_running(&id).then_some(()).ok_or(id.clone()));
        kill_process(Pid::from_raw(id.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    }
}

#[test]
fn sigkill_follows_a_signal_from_outside_only_with_a_grace() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "app/N", "1");
    let [unlimited, limited @ ..] =
        ["lock a", "lock b --grace 1s", "run app/ --restart --grace 1s", "watch app/ --initial"].map(
            |words| {
                let command = start(&cluster, words, "trap '' TERM; echo $$; exec sleep 600");
                let job = command.line();
                command.signal(Signal::TERM);
                (command, job)
            },
        );
    assert_eq!(limited.map(|(mut command, _)| command.exit_code()), [137, 137, 143].map(Some));
    assert!(is_running(&unlimited.1));
}

#[test]
fn a_change_during_a_shutdown_neither_signals_the_program_again_nor_restarts_it() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "app/N", "1");
    let script =
        r#"trap 'echo stopping' TERM; trap 'exit 7' USR1; echo started; while :; do sleep 0.05; done"#;
    let mut command = client(&cluster, &["run", "app", "--yes", "--restart", "--", "sh", "-c", script]);
    let errors = cluster.dir().join("errors");
    command.stderr(fs::File::create(&errors).unwrap());
    let mut run = Running::start(command);
    assert_eq!(run.line(), "started");
    run.signal(Signal::TERM);
    assert_eq!(run.line(), "stopping");
    // Both keys change in one write, so the warning about the second shows that the first has been read.
    let mut import = client(&cluster, &["import", "--format", "env"]);
    succeeds(import.stdin(input("app/N=2\napple/N=2\n")));
    wait_for_text(&errors, "also covers apple/");
    run.signal(Signal::USR1);
    assert_eq!(run.exit_code(), Some(7));
    assert_eq!(run.lines.iter().count(), 0);
}

fn wait_for_text(file: &Path, wanted: &str) {
    eventually(wanted, LIMIT, || {
        let text = fs::read_to_string(file).unwrap();
        text.contains(wanted).then_some(()).ok_or(text)
    });
}

/// Runs a client command through a program that changes what it inherits.
fn wrapped(cluster: &Cluster, wrapper: &[&str], words: &str, job: &[&str]) -> Command {
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(client(cluster, &[]).get_program());
    command.args(words.split(' ')).arg("--").args(job).envs(variables(cluster));
    command
}

/// Whether the wrapper works on this machine. If not, the test is reported as skipped.
fn can_wrap(wrapper: &[&str], need: &str) -> bool {
    let trial = Command::new(wrapper[0]).args(&wrapper[1..]).arg("true").output();
    let works = trial.is_ok_and(|trial| trial.status.success());
    if !works {
        skip(&format!("a test with {}", wrapper[0]), need);
    }
    works
}

#[test]
fn signals_that_the_parent_has_blocked_or_ignored_still_end_a_run() {
    let wrappers = [["env", "--block-signal"], ["env", "--ignore-signal=CHLD,TERM,HUP"]];
    if !can_wrap(&wrappers[0], "it needs GNU coreutils 8.31") {
        return;
    }
    let cluster = Cluster::start(1);
    cluster.must_put(0, "app/N", "1");
    for words in ["lock job --wait 0s", "run app/ --restart", "watch app/ --since 1 --count 1"] {
        for wrapper in &wrappers {
            let job = ["sh", "-c", "trap 'exit 7' TERM; echo started; while :; do sleep 0.05; done"];
            let mut stopped = Running::start(wrapped(&cluster, wrapper, words, &job));
            assert_eq!(stopped.line(), "started");
            assert_eq!(stopped.terminate(), Some(7), "{wrapper:?} {words}");

            // A shell would change the mask before it could be read.
            let job = ["grep", "-E", "^Sig(Blk|Ign)", "/proc/self/status"];
            let mut ended = Running::start(wrapped(&cluster, wrapper, words, &job));
            let [blocked, ignored] = [ended.line(), ended.line()]
                .map(|line| u64::from_str_radix(&line["SigBlk:\t".len()..], 16).unwrap());
            let is_ignored = |signal: Signal| ignored & (1 << (signal.as_raw() - 1)) != 0;
            assert_eq!(blocked, 0);
            assert!(!is_ignored(Signal::TERM) && !is_ignored(Signal::CHILD));
            assert!(is_ignored(Signal::HUP) || !wrapper[1].contains("HUP"));
            assert_eq!(ended.exit_code(), Some(0), "{wrapper:?} {words}");
        }
    }
}

#[test]
fn the_job_of_another_user_keeps_its_lock_and_the_loss_is_reported_while_it_runs() {
    let without_kill = ["setpriv", "--bounding-set=-kill"];
    let as_nobody = ["setpriv", "--reuid=65534"];
    if !can_wrap(&[without_kill, as_nobody].concat(), "only root can run a job as a second user") {
        return;
    }
    let cluster = Cluster::start(1);
    // The job ends with its input. It never reaps `sleep`, whose zombie accepts the signals for their group.
    let script =
        format!("(sleep 600 & exec {} sh -c 'echo $VAULT_LEASE; exec cat'); true", as_nobody.join(" "));
    for is_lost in [false, true] {
        let (reader, mut writer) = io::pipe().unwrap();
        let errors = cluster.dir().join("errors");
        let mut command =
            wrapped(&cluster, &without_kill, "lock job --holder me --grace 100ms", &["sh", "-c", &script]);
        command.stdin(reader).stderr(fs::File::create(&errors).unwrap());
        let mut lock = Running::start(command);
        let lease = lock.line();
        lock.signal(Signal::TERM);
        wait_for_text(&errors, "belongs to another user");
        assert_eq!(output_of(&cluster, "lock job --holder"), "me");
        if is_lost {
            output_of(&cluster, &format!("lease revoke {lease}"));
            wait_for_text(&errors, "lost the lock");
        }
        writeln!(writer, "working").unwrap();
        assert_eq!(lock.line(), "working");
        drop(writer);
        assert_eq!(lock.exit_code(), Some(if is_lost { 125 } else { 143 }));
    }
}

#[test]
fn a_script_needs_no_first_line() {
    let cluster = Cluster::start(1);
    let write = r#"echo 'echo "$1${VAULT_FENCE:+ locked}"; cat' >script; chmod +x script"#;
    succeeds(Command::new("sh").args(["-c", write]).current_dir(cluster.dir()));
    cluster.must_put(0, "app/N", "1");
    let output = |words: &str| {
        let mut command = client(&cluster, &[]);
        command.args(words.split(' ')).args(["--", "./script", "a b"]).current_dir(cluster.dir());
        String::from_utf8(succeeds(&mut command)).unwrap()
    };
    assert_eq!(
        ["run app/", "run app/ --restart", "lock job"].map(output),
        ["a b\n", "a b\n", "a b locked\n"]
    );
    assert!(output("watch app/ --since 1 --count 1").starts_with("a b\n{\"key\":\"app/N\""));
}

#[test]
fn a_reload_signal_reaches_the_program_but_not_its_workers() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "app/N", "1");
    let script = r#"sleep 600 & for name in HUP USR1 USR2 WINCH; do trap "echo $name" $name; done
echo started; while kill -0 $!; do wait $!; done"#;
    for words in ["run app/ --restart", "lock job"] {
        let mut command = start(&cluster, words, script);
        assert_eq!(command.line(), "started");
        for (signal, name) in
            [(Signal::HUP, "HUP"), (Signal::USR1, "USR1"), (Signal::USR2, "USR2"), (Signal::WINCH, "WINCH")]
        {
            command.signal(signal);
            assert_eq!(command.line(), name);
        }
        assert_eq!(command.terminate(), Some(143));
    }
}

#[test]
fn a_program_keeps_running_when_all_its_keys_are_gone() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "app/N", "1");
    let mut command =
        client(&cluster, &["run", "app/", "--restart", "--", "sh", "-c", "echo $N; exec sleep 600"]);
    let errors = cluster.dir().join("errors");
    command.stderr(fs::File::create(&errors).unwrap());
    let run = Running::start(command);
    assert_eq!(run.line(), "1");
    output_of(&cluster, "mv --prefix app/ old/");
    wait_for_text(&errors, "keeps its environment variables");
    cluster.must_put(0, "app/N", "2");
    assert_eq!(run.line(), "2");
}

/// Returns `None` where processes cannot get a namespace of their own.
pub fn as_first_process(cluster: &Cluster, args: &[&str]) -> Option<Command> {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        command
    };
    if !can_run(&["unshare"]) || !unshare().arg("true").output().unwrap().status.success() {
        skip("a first process", "unshare cannot make a PID namespace here");
        return None;
    }
    let mut command = unshare();
    command.arg(client(cluster, &[]).get_program()).args(args).envs(variables(cluster));
    Some(command)
}

fn children(parent: Pid) -> Vec<Pid> {
    let list = fs::read_to_string(format!("/proc/{0}/task/{0}/children", parent.as_raw_nonzero())).unwrap();
    list.split_whitespace().map(|id| Pid::from_raw(id.parse().unwrap()).unwrap()).collect()
}

#[test]
fn as_the_first_process_it_reaps_orphans_and_obeys_sigterm_while_it_waits() {
    let mut cluster = Cluster::start(1);
    let orphan = "(sleep 0.1; echo orphan) &";
    let Some(command) = as_first_process(&cluster, &["watch", "app/", "--initial", "--", "sh", "-c", orphan])
    else {
        return;
    };
    let watch = Running::start(command);
    assert_eq!(watch.line(), "orphan");
    eventually("no zombie is left", LIMIT, || {
        let left = children(children(watch.pid())[0]);
        left.is_empty().then_some(()).ok_or(format!("{left:?}"))
    });

    cluster.kill9(0);
    for words in [&["run", "app/"][..], &["run", "app/", "--restart"], &["watch", "app/"]] {
        let mut command = as_first_process(&cluster, &[words, &["--", "true"]].concat()).unwrap();
        let errors = cluster.dir().join("errors");
        command.stderr(fs::File::create(&errors).unwrap());
        let mut waiting = Running::start(command);
        wait_for_text(&errors, "waiting for the cluster");
        kill_process(children(waiting.pid())[0], Signal::TERM).unwrap();
        assert_eq!(waiting.exit_code(), Some(143), "{words:?}");
    }
}
