//! The examples in the `--help` of all commands work, one after the other. They run in a network namespace, where their ports are free.

use std::time::Duration;

use crate::support::commands::succeeds;
use crate::support::page::{as_page, can_isolate, walk_isolated};
use crate::support::{vaultdb, Cluster, Plan};

/// Time limit for all examples.
const WALK_LIMIT: Duration = Duration::from_secs(120);
/// Stand-ins for the programs that the examples start.
const SETUP: &str = r#"
mkdir bin
printf '#!/bin/sh\ntest "$COLOR" = blue\n' >server
printf '#!/bin/sh\ntouch reloaded\n' >bin/systemctl
chmod +x server bin/systemctl || exit
PATH="$PWD/bin:$PATH"
"#;

/// The indented lines under the heading that begins with `title`.
fn lines_under<'a>(help: &'a str, title: &'a str) -> impl Iterator<Item = &'a str> {
    let rest = help.lines().skip_while(move |line| !line.starts_with(title)).skip(1);
    rest.map_while(|line| line.strip_prefix("  "))
}

fn help_of(topic: &[&str]) -> String {
    String::from_utf8(succeeds(vaultdb().arg("help").args(topic))).unwrap()
}

/// The examples of a command, and then those of its subcommands.
fn examples_of(command: &[&str]) -> Vec<String> {
    let help = help_of(command);
    let lines = lines_under(&help, "Example").filter(|line| !line.starts_with('#'));
    let mut examples: Vec<String> = lines.map(str::to_owned).collect();
    let names = lines_under(&help, "Commands").filter_map(|line| line.split(' ').next());
    for name in names.filter(|name| !["", "help"].contains(name)) {
        examples.extend(examples_of(&[command, &[name]].concat()));
    }
    examples
}

/// The examples of a node come first, because the others need its cluster.
fn all_examples() -> Vec<String> {
    let overview = help_of(&[]);
    let commands = lines_under(&overview, "Commands").flat_map(|group| group.split_whitespace().skip(1));
    ["node"].into_iter().chain(commands).flat_map(|topic| examples_of(&[topic])).collect()
}

/// Adds what an example takes for granted, and makes it end soon. Only a failure prints something.
fn as_step(example: &str) -> String {
    let script = match example.split(' ').nth(1) {
        // The walk starts a node in the background, and waits until it is ready.
        Some("-id") => return example.to_owned(),
        // At their full length, the benchmarks would saturate the machine for a minute.
        Some("bench") => example.replace(" --duration 30s", "") + " --duration 1s --warmup 0s --keys 100",
        Some("run") => format!("vaultdb put common/color red && vaultdb put shop/color blue && {example}"),
        Some("watch") => {
            format!("{example} & until [ -e reloaded ]; do vaultdb put nginx/a 1; sleep 0.1; done; kill $!")
        }
        _ => example.to_owned(),
    };
    format!("{{ {script}; }} >>examples.log 2>&1")
}

#[test]
fn every_example_of_the_help_works() {
    let examples = all_examples();
    for command in ["-id", "bench", "lease", "put --", "run", "txn", "watch"] {
        let command = format!("vaultdb {command}");
        assert!(examples.iter().any(|example| example.contains(&command)), "no {command} in {examples:#?}");
    }
    if !can_isolate("the examples of --help") {
        return;
    }
    // The script starts the nodes. This gives them a directory and a turn.
    let cluster = Cluster::prepare(&Plan::nodes(0));
    let steps: Vec<String> = examples.iter().map(|example| as_step(example)).collect();
    walk_isolated(&cluster.dir(), SETUP, &as_page(&steps.join("\n")), WALK_LIMIT);
}
