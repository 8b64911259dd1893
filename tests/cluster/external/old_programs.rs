//! Programs that were written for a release keep working: its recorded requests and commands, and users of its clients.

use std::error::Error;
use std::fs;
use std::future::Future;
use std::path::Path;
use std::process::Command;

use crate::support::commands::{succeeds, variables};
use crate::support::{access, can_run, Cluster, Plan, Turn};

#[path = "../../releases/0.3.0/clients/program.rs"]
mod program_of_0_3_0;
#[path = "../../releases/0.4.0/clients/program.rs"]
mod program_of_0_4_0;
#[path = "../../releases/0.5.0/clients/program.rs"]
mod program_of_0_5_0;
#[path = "../../releases/0.6.0/clients/program.rs"]
mod program_of_0_6_0;
#[path = "../../releases/0.7.0/clients/program.rs"]
mod program_of_0_7_0;
#[path = "../../releases/0.8.0/clients/program.rs"]
mod program_of_0_8_0;
#[path = "../../releases/0.9.0/clients/program.rs"]
mod program_of_0_9_0;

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

/// Runs a program on a new secure node. Its futures must stay `Send`.
async fn run_rust<F>(program: impl FnOnce(String, Vec<u8>, String) -> F)
where
    F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let cluster = secure_node();
    let authority = fs::read(cluster.nodes[0].data.join("ca.pem")).unwrap();
    let token = access::of_port(cluster.port(0)).unwrap().token;
    tokio::spawn(program(format!("localhost:{}", cluster.port(0)), authority, token)).await.unwrap().unwrap();
}

#[tokio::test]
async fn programs_for_the_rust_client_of_each_release_run() {
    run_rust(program_of_0_3_0::run).await;
    run_rust(program_of_0_4_0::run).await;
    run_rust(program_of_0_5_0::run).await;
    run_rust(program_of_0_6_0::run).await;
    run_rust(program_of_0_7_0::run).await;
    run_rust(program_of_0_8_0::run).await;
    run_rust(program_of_0_9_0::run).await;
}

#[test]
fn programs_for_the_python_client_of_each_release_run() {
    if !can_run(&["python3"]) {
        return;
    }
    // The other releases added nothing to this client.
    for release in ["0.3.0", "0.4.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0"] {
        let cluster = secure_node();
        let mut program = python(&format!("tests/releases/{release}/clients/program.py"));
        succeeds(program.env("PYTHONPATH", Path::new(ROOT).join("clients/python")).envs(variables(&cluster)));
    }
}
