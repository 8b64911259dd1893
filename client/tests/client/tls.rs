//! Which servers a client trusts.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use rcgen::{date_time_ymd, BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ServerConfig, ServerConnection, StreamOwned};
use vaultdb_client::tls::{pin_of, provider, trust_authority, trust_other_system, trust_pin};
use vaultdb_client::{Client, ClientError, Credentials, ErrorKind, Limits};
use vaultdb_kv::ClusterSecrets;

type Authority = CertifiedIssuer<'static, KeyPair>;

/// All have the same name, so only the key distinguishes them.
fn authority() -> Authority {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Answers one request, if the client accepts the certificate. Returns the head of the request.
fn serve(issuer: &Authority, host: &str, sent: &[&Authority], body: &str) -> (String, JoinHandle<String>) {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new([host.to_owned()]).unwrap().signed_by(&key, issuer).unwrap();
    let authorities = sent.iter().map(|authority| authority.der().clone());
    let chain: Vec<CertificateDer<'static>> =
        [certificate.der().clone()].into_iter().chain(authorities).collect();
    serve_chain(chain, key, body)
}

fn serve_chain(
    chain: Vec<CertificateDer<'static>>,
    key: KeyPair,
    body: &str,
) -> (String, JoinHandle<String>) {
    let config = ServerConfig::builder_with_provider(provider());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(chain, key.into()).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let server = thread::spawn(move || {
        let stream = StreamOwned::new(ServerConnection::new(config).unwrap(), listener.accept().unwrap().0);
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).is_ok_and(|bytes| bytes > 0) {}
        // A client that refuses the certificate sends no request, and reads no answer.
        stream.get_mut().write_all(answer.as_bytes()).ok();
        head
    });
    (address, server)
}

fn ask(address: &str, tls: Arc<ClientConfig>) -> Result<ClusterSecrets, ClientError> {
    let credentials = Credentials { tls: Some(tls), bearer: Some(Arc::new(|| "vdb_x".to_owned())) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(Client::new(Limits::default(), credentials).cluster_secret(address))
}

#[test]
fn a_server_needs_the_right_authority_and_host() {
    let (ours, other) = (authority(), authority());
    let by_pin = trust_pin(pin_of(ours.der()).unwrap());
    let by_certificate = trust_authority((other.pem() + &ours.pem()).as_bytes()).unwrap();
    let secret = "s".repeat(32);
    for tls in [&by_pin, &by_certificate] {
        let (address, server) = serve(&ours, "127.0.0.1", &[&other, &ours], &secret);
        assert_eq!(ask(&address, tls.clone()).unwrap(), ClusterSecrets::parse(&secret).unwrap());
        let head = server.join().unwrap();
        assert!(head.starts_with("GET /v1/cluster-secret HTTP/1.1\r\n"), "{head}");
        assert!(head.contains("authorization: Bearer vdb_x\r\n"), "{head}");

        let (address, server) = serve(&ours, "127.0.0.2", &[&ours], &secret);
        let refused = ask(&address, tls.clone()).unwrap_err();
        assert!(refused.to_string().contains("127.0.0.2"), "{refused}");
        assert!(matches!(refused.kind, ErrorKind::Unreachable(_)), "{refused:?}");
        assert_eq!(server.join().unwrap(), "", "the token was sent");
    }
    // It sends the right authority, but has no certificate of it.
    let (address, server) = serve(&other, "127.0.0.1", &[&ours], &secret);
    assert!(ask(&address, by_pin.clone()).is_err());
    assert_eq!(server.join().unwrap(), "", "the token was sent");
    // Without the authority's certificate, its hash says nothing.
    let (address, server) = serve(&ours, "127.0.0.1", &[], &secret);
    let refused = ask(&address, by_pin).unwrap_err().to_string();
    assert!(refused.ends_with("not from the expected CA"), "{refused}");
    assert_eq!(server.join().unwrap(), "", "the token was sent");
}

#[test]
fn a_self_signed_server_needs_to_be_named_and_to_have_the_right_host_and_dates() {
    for is_ca in [IsCa::Ca(BasicConstraints::Unconstrained), IsCa::ExplicitNoCa] {
        for (host, years, is_named, refusal) in [
            ("127.0.0.1", (2000, 3000), true, None),
            ("127.0.0.2", (2000, 3000), true, Some("127.0.0.2")),
            ("127.0.0.1", (2000, 2001), true, Some("expired")),
            ("127.0.0.1", (2999, 3000), true, Some("not valid yet")),
            ("127.0.0.1", (2000, 3000), false, Some("not from the expected CA")),
        ] {
            let (mut params, key) =
                (CertificateParams::new([host.into()]).unwrap(), KeyPair::generate().unwrap());
            (params.not_before, params.not_after) =
                (date_time_ymd(years.0, 1, 1), date_time_ymd(years.1, 1, 1));
            params.is_ca = is_ca;
            let [own, other] =
                [&key, &KeyPair::generate().unwrap()].map(|key| params.self_signed(key).unwrap());
            let named = if is_named { &own } else { &other };
            for tls in [
                trust_authority(named.pem().as_bytes()).unwrap(),
                trust_other_system(named.pem().as_bytes(), None).unwrap(),
                trust_pin(pin_of(named.der()).unwrap()),
            ] {
                let key = KeyPair::from_pem(&key.serialize_pem()).unwrap();
                let (address, server) = serve_chain(vec![own.der().clone()], key, &"s".repeat(32));
                match (ask(&address, tls), refusal) {
                    (Ok(_), None) => {}
                    (Err(error), Some(words)) if error.to_string().contains(words) => {}
                    (asked, _) => panic!("{is_ca:?}, expected {refusal:?}: {:?}", asked.err()),
                }
                assert_eq!(server.join().unwrap().is_empty(), refusal.is_some());
            }
        }
    }
}

#[test]
fn certificates_and_tokens_may_come_from_windows() {
    let ours = authority();
    let text = format!("\u{feff}{}", ours.pem().replace('\n', " \r\n"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for pem in [text.clone().into_bytes(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        let (address, server) = serve(&ours, "127.0.0.1", &[], &"s".repeat(32));
        let ask = |token: &str| {
            let credentials = Credentials::secure(trust_authority(&pem).unwrap(), token);
            runtime.block_on(Client::new(Limits::default(), credentials).cluster_secret(&address))
        };
        let refused = ask("vdb_x\nvdb_y").unwrap_err();
        assert!(matches!(refused.kind, ErrorKind::Status { status: 401, .. }), "{refused:?}");
        assert!(refused.to_string().contains("several lines") && !format!("{refused:?}").contains("vdb_x"));
        ask("\u{feff}vdb_x\r\n").unwrap();
        assert!(server.join().unwrap().contains("authorization: Bearer vdb_x\r\n"));
    }
}

#[test]
fn a_file_without_certificates_is_an_error() {
    for text in ["", "vdbj_x", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        assert!(trust_authority(text.as_bytes()).is_err(), "{text}");
    }
}
