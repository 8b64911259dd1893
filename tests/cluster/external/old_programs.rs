//! Programs that were written for the last release keep working: its recorded requests and commands, and users of its clients.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::commands::{succeeds, variables};
use crate::support::{access, can_run, Cluster, Plan, Turn};

#[path = "../../releases/clients/program.rs"]
mod program;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn python(script: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg("-B").arg(Path::new(ROOT).join(script));
    command
}

fn secure_node() -> Cluster {
    Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) })
}

#[test]
fn the_recording_of_the_last_release_still_holds() {
    if !can_run(&["python3"]) {
        return;
    }
    // The script starts its own nodes.
    let _turn = Turn::shared();
    succeeds(python("scripts/interface/recording.py").args(["replay", env!("CARGO_BIN_EXE_vaultdb")]));
}

#[tokio::test]
async fn a_program_for_the_rust_client_runs() {
    let cluster = secure_node();
    let authority = fs::read(cluster.nodes[0].data.join("ca.pem")).unwrap();
    let token = access::of_port(cluster.port(0)).unwrap().token;
    // Spawning shows that its futures are `Send`.
    tokio::spawn(program::run(format!("localhost:{}", cluster.port(0)), authority, token))
        .await
        .unwrap()
        .unwrap();
}

#[test]
fn a_program_for_the_python_client_runs() {
    if !can_run(&["python3"]) {
        return;
    }
    let cluster = secure_node();
    let mut program = python("tests/releases/clients/program.py");
    succeeds(program.env("PYTHONPATH", Path::new(ROOT).join("clients/python")).envs(variables(&cluster)));
}
