//! Copies of `ca.pem` stay valid, and a node warns before the operator's certificate expires.

use std::fs;
use std::time::Duration;

use rcgen::{date_time_ymd, BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::CertificateDer;
use vaultdb_client::tls::trust_authority;
use vaultdb_kv::unix_ms;
use webpki::EndEntityCert;

use crate::support::access::{self, Access};
use crate::support::{Cluster, Plan, Request};

const DAY_SECONDS: u64 = 24 * 60 * 60;
/// As release 0.3.0 wrote it for [`access::CLUSTER_SECRET`].
const EARLIER_AUTHORITY: &str = include_str!("../support/ca-0.3.0.pem");

fn trust(cluster: &Cluster, pem: &str) {
    access::set(cluster.port(0), Access { tls: trust_authority(pem.as_bytes()).unwrap(), ..Access::admin() });
}

#[test]
fn every_copy_of_the_authority_works_and_has_a_serial_of_its_own() {
    let mut cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let file = cluster.nodes[0].data.join("ca.pem");
    let before = fs::read_to_string(&file).unwrap();
    cluster.terminate(0);
    cluster.restart(0);
    cluster.wait_formed();
    let copies = [EARLIER_AUTHORITY.to_owned(), before, fs::read_to_string(&file).unwrap()];
    for copy in &copies {
        trust(&cluster, copy);
        cluster.must_put(0, "k", "v");
    }
    trust(&cluster, &format!("\u{feff}{EARLIER_AUTHORITY}"));
    cluster.must_put(0, "k", "v");
    let [earlier, before, now] = copies.map(|pem| {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        EndEntityCert::try_from(&der).unwrap().serial().to_vec()
    });
    assert!(earlier != before && earlier != now && before != now);
}

#[test]
fn a_node_warns_before_its_own_certificate_expires() {
    let mut cluster = Cluster::prepare(&Plan { secure: true, ..Plan::nodes(1) });
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    trust(&cluster, &authority.pem());
    let dir = cluster.dir();
    let files = ["ca", "cert", "key"];
    cluster.nodes[0].flags.extend(files.map(|name| format!("--tls-{name}={}", dir.join(name).display())));

    for (days_left, state, is_expiring) in [(20, "degraded", 1), (40, "healthy", 0)] {
        let expires = unix_ms() / 1_000 + days_left * DAY_SECONDS;
        let (key, mut params) =
            (KeyPair::generate().unwrap(), CertificateParams::new(["localhost".into()]).unwrap());
        params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(expires);
        let certificate = params.signed_by(&key, &authority).unwrap();
        for (name, text) in files.iter().zip([authority.pem(), certificate.pem(), key.serialize_pem()]) {
            fs::write(dir.join(name), text).unwrap();
        }
        cluster.restart(0);
        cluster.wait_formed();
        let reason = cluster.nodes[0].wait_component("security", state);
        assert_eq!(reason.contains("expires at"), is_expiring == 1, "{reason}");
        let metrics = cluster.ask(0, &Request::get("/metrics")).text();
        for line in [format!("expiry_timestamp_seconds {expires}"), format!("expiring {is_expiring}")] {
            assert!(metrics.contains(&format!("\nvaultdb_certificate_{line}\n")), "{line}: {metrics}");
        }
        cluster.terminate(0);
    }
}
