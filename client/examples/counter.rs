//! Increments a counter with compare-and-set. The arguments are the addresses of nodes.

use vaultdb_client::{Cluster, Condition, Options, WriteError};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().skip(1).collect();
    println!("{}", count_visit(endpoints).await?);
    Ok(())
}

pub async fn count_visit(endpoints: Vec<String>) -> Result<u64, Box<dyn std::error::Error>> {
    const ATTEMPTS_MAX: usize = 100;
    let cluster = Cluster::new(endpoints, Options::default())?;
    for _ in 0..ATTEMPTS_MAX {
        let (visits, unchanged): (u64, _) = match cluster.get("visits").await? {
            Some(found) => (std::str::from_utf8(&found.value)?.parse()?, Condition::Revision(found.revision)),
            None => (0, Condition::Absent),
        };
        match cluster.put_if("visits", (visits + 1).to_string(), unchanged).await {
            Ok(_revision) => return Ok(visits + 1),
            // Another client was faster.
            Err(WriteError::ConditionFailed(_)) => continue,
            // After `WriteError::Unknown`, another attempt could count the visit twice.
            Err(error) => return Err(error.into()),
        }
    }
    Err("too many clients change the counter".into())
}
