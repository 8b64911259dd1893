//! The files of the certificate that the operator provides.

use vaultdb_config::Config;
use vaultdb_tls::OwnCertificate;

pub(super) fn own_certificate(config: &Config) -> Option<OwnCertificate> {
    // Without the others, the authority is for client commands: see `vaultdb_config`.
    let Config { tls_ca: Some(ca), tls_cert: Some(cert), tls_key: Some(key), .. } = config else {
        return None;
    };
    Some(OwnCertificate { authority: ca.clone(), certificate: cert.clone(), key: key.clone() })
}
