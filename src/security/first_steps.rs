//! What the founder of a secure cluster prints: how to sign in, and how to start the next node.
//!
//! Invariant: the text has no credential, because service managers and containers keep it in their logs.

use std::io::{self, Write};

use vaultdb_config::Config;
use vaultdb_kv::pinned_path::as_given;

pub fn print_first_steps(config: &Config) {
    // Without a reader, there is nobody to tell.
    let _ = writeln!(io::stdout(), "{}", text(config));
}

fn text(config: &Config) -> String {
    let port = |address: &str| address.rsplit_once(':').map_or(String::new(), |(_, port)| port.to_owned());
    let haddr = port(&config.haddr);
    let raddr = port(&config.raddr);
    let data_dir = as_given(config.data_dir.display());
    let address = &config.advertise_haddr;
    format!(
        "This node has created a secure cluster. Keep a copy of {data_dir}/cluster-secret outside the cluster: \
         after a restore, clients work only with it.\n\n\
         Clients need a token and the file ca.pem. To sign in as an admin on this machine:\n\n  \
         export VAULTDB_ENDPOINTS={address} VAULTDB_TLS_CA={data_dir}/ca.pem\n  \
         export VAULTDB_TOKEN=\"$(vaultdb token admin {data_dir})\"\n  \
         vaultdb status\n\n\
         To add a node, get a TOKEN from `vaultdb token create --join`. Then run this on the new machine, with its \
         ADDRESS and DATA_DIR:\n\n  \
         vaultdb -id node1 -haddr ADDRESS:{haddr} -raddr ADDRESS:{raddr} -join {address} --join-token TOKEN DATA_DIR\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_command_is_complete() {
        let config =
            Config { advertise_haddr: "10.0.0.1:80".into(), data_dir: "/data".into(), ..Config::default() };
        let steps = text(&config);
        let command =
            "\n  vaultdb -id node1 -haddr ADDRESS:11000 -raddr ADDRESS:12000 -join 10.0.0.1:80 --join-token \
                       TOKEN DATA_DIR\n";
        assert!(steps.contains(command) && steps.contains("vaultdb token admin /data"), "{steps}");
    }
}
