//! Generates the messages of `proto/`, and their JSON form.

use prost::Message;

const SERVICES: [&str; 10] = [
    "auth.proto",
    "cluster.proto",
    "election.proto",
    "following.proto",
    "health.proto",
    "kv.proto",
    "lease.proto",
    "lock.proto",
    "maintenance.proto",
    "watch.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = protox::compile(SERVICES, ["proto"])?;
    pbjson_build::Builder::new()
        .register_descriptors(&files.encode_to_vec())?
        .preserve_proto_field_names()
        .ignore_unknown_fields()
        .build(&[".etcdserverpb", ".grpc.health.v1", ".mvccpb", ".v3electionpb", ".v3lockpb", ".vaultdb"])?;
    Ok(tonic_prost_build::Config::new().bytes(["."]).compile_fds(files)?)
}
