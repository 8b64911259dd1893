//! Programs that were written for a release keep working: its recorded requests and commands, and users of its clients.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::commands::{succeeds, variables};
use crate::support::{access, Cluster, Plan};

#[path = "../releases/0.3.0/clients/program.rs"]
mod program_of_0_3_0;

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
fn the_recording_of_each_release_still_holds() {
    // The script starts its own nodes.
    let _turn = Cluster::prepare(&Plan::nodes(0));
    succeeds(python("scripts/interface/recording.py").args(["replay", env!("CARGO_BIN_EXE_vaultdb")]));
}

#[tokio::test]
async fn a_program_for_the_rust_client_of_0_3_0_runs() {
    let cluster = secure_node();
    let authority = fs::read(cluster.nodes[0].data.join("ca.pem")).unwrap();
    let token = access::of_port(cluster.port(0)).unwrap().token;
    let program = program_of_0_3_0::run(format!("localhost:{}", cluster.port(0)), authority, token);
    // Its futures must stay `Send`.
    tokio::spawn(program).await.unwrap().unwrap();
}

#[test]
fn a_program_for_the_python_client_of_0_3_0_runs() {
    let cluster = secure_node();
    let mut program = python("tests/releases/0.3.0/clients/program.py");
    succeeds(program.env("PYTHONPATH", Path::new(ROOT).join("clients/python")).envs(variables(&cluster)));
}
