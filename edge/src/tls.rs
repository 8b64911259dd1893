//! Accepts TLS connections, and tells clients that use plain HTTP what is wrong.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{copy, sink, AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{ServerConfig, ServerConnection};
use tokio_rustls::server::TlsStream;
use tokio_rustls::TlsAcceptor;

use super::certificate_request::CertificateRequest;
use super::refusal_log::log_refusal;
use super::shown_certificate::{CertificateRole, CertificateRules, ShownCertificate};
use super::socket::Socket;

/// First byte of every TLS connection: the type of a handshake record (RFC 8446, section 5.1).
const HANDSHAKE_RECORD: u8 = 22;
const HTTPS_NEEDED: &str =
    "this port needs https: clients need the cluster's ca.pem (--tls-ca), new nodes a --join-token\n";
/// The rest of a plain request is read for this long, and up to this size: closing earlier would discard the answer.
const PLAIN_REQUEST_TIME_MAX: Duration = Duration::from_secs(1);
const PLAIN_REQUEST_BYTES_MAX: u64 = 1024 * 1024;
/// Answers that a connection holds until its client takes them, besides what the HTTP library buffers.
const UNSENT_BYTES_MAX: usize = 32 * 1024;

/// Like [`accept_tls`], and asks the client for a certificate if there are `rules`.
///
/// # Errors
/// If the handshake fails, or the client lacks a certificate that the rules require. The caller limits the time.
pub async fn accept_client(
    socket: Socket,
    tls: &Arc<ServerConfig>,
    rules: Option<&CertificateRules>,
) -> io::Result<(TlsStream<Socket>, Option<Rc<ShownCertificate>>)> {
    let Some(rules) = rules else { return Ok((accept_tls(socket, tls).await?, None)) };
    let (port, client) = socket.ends()?;
    let request = CertificateRequest::new(tls, &rules.trust);
    let stream = accept_tls(socket, &request.config().map_err(io::Error::other)?).await?;
    let certificate = request.answer(stream.get_ref().1);
    let shown = certificate.map(|certificate| ShownCertificate::new(certificate, rules));
    if rules.are_required() {
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        if let Err(reason) = admit(shown.as_ref(), chain, rules).await {
            log_refusal(port, client, &reason);
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
    }
    Ok((stream, shown.filter(|_| rules.role != CertificateRole::Admit).map(Rc::new)))
}

async fn admit(
    shown: Option<&ShownCertificate>,
    chain: &[CertificateDer<'static>],
    rules: &CertificateRules,
) -> Result<(), String> {
    let checked = match shown.ok_or("the client has presented no certificate")?.verify() {
        Ok(()) => rules.restrictions.check(chain).await,
        Err(reason) => Err(reason.to_string()),
    };
    checked.map_err(|reason| format!("the client certificate {reason}"))
}

/// Waits for the first byte of a connection, and leaves it unread.
///
/// # Errors
/// If the connection breaks. The caller limits the time.
pub async fn begins_with_tls(socket: &Socket) -> io::Result<bool> {
    Ok(socket.peek().await? == Some(HANDSHAKE_RECORD))
}

/// # Errors
/// If the handshake fails. The caller limits its time.
pub async fn accept_tls(socket: Socket, tls: &Arc<ServerConfig>) -> io::Result<TlsStream<Socket>> {
    let (port, client) = socket.ends()?;
    let accepted = shake_hands(socket, tls).await;
    // Other errors mean that the client has left, as the probes of load balancers do.
    accepted.inspect_err(|error| {
        if error.kind() == io::ErrorKind::InvalidData {
            log_refusal(port, client, format_args!("TLS: {error}"));
        }
    })
}

async fn shake_hands(mut socket: Socket, tls: &Arc<ServerConfig>) -> io::Result<TlsStream<Socket>> {
    match socket.peek().await? {
        Some(HANDSHAKE_RECORD) => {}
        Some(_) => {
            let answer = format!(
                "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\
                 Connection: close\r\n\r\n{HTTPS_NEEDED}",
                HTTPS_NEEDED.len()
            );
            socket.write_all(answer.as_bytes()).await?;
            socket.shutdown().await?;
            let mut rest = socket.take(PLAIN_REQUEST_BYTES_MAX);
            // The answer is sent, whatever else the client does.
            let _ = timeout(PLAIN_REQUEST_TIME_MAX, copy(&mut rest, &mut sink())).await;
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the client does not use https"));
        }
        None => return Err(io::ErrorKind::UnexpectedEof.into()),
    }
    let limit_buffer =
        |connection: &mut ServerConnection| connection.set_buffer_limit(Some(UNSENT_BYTES_MAX));
    TlsAcceptor::from(Arc::clone(tls)).accept_with(socket, limit_buffer).await
}
