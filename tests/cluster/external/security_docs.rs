//! The commands printed in docs/operate/security.md work as documented: in one shell, in a network namespace that has their addresses.

use std::time::Duration;

use crate::support::page::{as_page, can_isolate, page, section, walk_isolated};
use crate::support::{can_run, Cluster, Plan};

const PAGE: &str = "docs/operate/security.md";
/// This section creates a cluster of its own, on the same addresses as the rest of the page.
const JOIN_TOKENS: &str = "Use join tokens";
/// Time limit for all commands.
const WALK_LIMIT: Duration = Duration::from_secs(400);

/// What the document takes for granted: its addresses, and a certificate from the operator's CA.
const SETUP: &str = "
for i in 1 2 3 4; do ip addr add 10.0.0.$i/32 dev lo; done
mkdir own
new='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
openssl req -x509 $new -keyout own/ca-key.pem -out own/ca.pem -days 2 -subj /CN=own 2>own/log || cat own/log
openssl req $new -keyout own/key.pem -out own/request.pem -subj /CN=node2 2>own/log || cat own/log
openssl x509 -req -in own/request.pem -CA own/ca.pem -CAkey own/ca-key.pem -CAcreateserial -days 2 \
    -extfile <(echo subjectAltName=IP:10.0.0.3) -out own/cert.pem 2>own/log || cat own/log
";

fn walk(text: &str) {
    if !can_isolate("the security page") || !can_run(&["curl", "jq", "openssl"]) {
        return;
    }
    // The script starts the nodes. This gives them a directory and a turn.
    let cluster = Cluster::prepare(&Plan::nodes(0));
    walk_isolated(&cluster.dir(), SETUP, text, WALK_LIMIT);
}

#[test]
fn the_security_page_works_to_the_letter() {
    walk(&page(PAGE).replace(&section(PAGE, JOIN_TOKENS), ""));
}

#[test]
fn nodes_join_with_a_token_and_print_no_credential() {
    let checks = "cmp node0/cluster-secret node2/cluster-secret\n! grep -F -e vdb_ -e vdbj_ -e vdbn_ -f node0/cluster-secret node?.log";
    walk(&(section(PAGE, JOIN_TOKENS) + &as_page(checks)));
}
