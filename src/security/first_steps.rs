//! What the founder of a secure cluster prints: how to sign in, and how to start the next node.
//!
//! Nothing depends on it: `vaultdb token` prints new ones.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use vaultdb_client::{Client, Credentials, Limits, NewToken};
use vaultdb_config::Config;
use vaultdb_kv::pinned_path::as_given;
use vaultdb_kv::{unix_ms, Grants};

use crate::security::node_security::Security;

/// Longest wait for the first join token.
const TOKEN_WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const JOIN_TOKEN_NAME: &str = "first-join";

/// Without a join token if the node does not reach its own HTTP address.
pub async fn print_first_steps(config: &Config, security: &Security) {
    let admin_credential = security.cluster_secrets.admin_credential(unix_ms());
    let bearer = admin_credential.clone();
    let credentials = Credentials {
        tls: Some(security.certificates.http_client()),
        bearer: Some(Arc::new(move || bearer.clone())),
    };
    let client = Client::new(Limits::default(), credentials);
    let address = &config.advertise_haddr;
    let create = async {
        let token = NewToken {
            name: JOIN_TOKEN_NAME.into(),
            grants: Grants { join: true, ..Grants::default() },
            ttl: None,
        };
        loop {
            match client.create_token(address, &token).await {
                Ok(created) => break created.join_token,
                Err(error) => log::debug!("creating the first join token: {error}"),
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    let join_token = timeout(TOKEN_WAIT_MAX, create).await.ok().flatten();
    // Without a reader, there is nobody to tell.
    let _ = writeln!(io::stdout(), "{}", text(config, &admin_credential, join_token.as_deref()));
}

fn text(config: &Config, admin_credential: &str, join_token: Option<&str>) -> String {
    let port = |address: &str| address.rsplit_once(':').map_or(String::new(), |(_, port)| port.to_owned());
    let (haddr, raddr) = (port(&config.haddr), port(&config.raddr));
    let (data_dir, address) = (as_given(config.data_dir.display()), &config.advertise_haddr);
    let when = match join_token {
        Some(_) => "within 24 hours",
        None => "with a TOKEN from `vaultdb token create --join`",
    };
    let join_token = join_token.unwrap_or("TOKEN");
    format!(
        "This node has created a secure cluster. Sign in with this admin token within 24 hours; \
         `vaultdb token admin {data_dir}` prints a new one:\n\n  {admin_credential}\n\n\
         Keep a copy of {data_dir}/cluster-secret outside the cluster: after a restore, clients work only with it.\n\n\
         Clients also need the file ca.pem. To try it on this machine:\n\n  \
         export VAULTDB_ENDPOINTS={address} VAULTDB_TLS_CA={data_dir}/ca.pem\n  \
         export VAULTDB_TOKEN=\"$(vaultdb token admin {data_dir})\"\n  \
         vaultdb status\n\n\
         To add a node {when}, run this on its machine, with its ADDRESS and DATA_DIR:\n\n  \
         vaultdb -id node1 -haddr ADDRESS:{haddr} -raddr ADDRESS:{raddr} -join {address} \
         --join-token {join_token} DATA_DIR\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_command_is_complete() {
        let config =
            Config { advertise_haddr: "10.0.0.1:80".into(), data_dir: "/data".into(), ..Config::default() };
        let steps = text(&config, "vdbn_a", Some("vdbj_b"));
        let command =
            "\n  vaultdb -id node1 -haddr ADDRESS:11000 -raddr ADDRESS:12000 -join 10.0.0.1:80 --join-token \
                       vdbj_b DATA_DIR\n";
        assert!(steps.contains(command) && steps.contains("\n  vdbn_a\n"), "{steps}");
        assert!(text(&config, "vdbn_a", None).contains("vaultdb token create --join"));
    }
}
