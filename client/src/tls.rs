//! TLS for nodes and clients: version 1.3, on the same port as plain connections, with certificates derived from one
//! secret.
//!
//! Defines the choice of algorithms, the server names that clients verify, and the optionally encrypted stream. Next:
//! `pass` for whom a client trusts, and `node::security` for where certificates come from.

#[cfg(feature = "sim")]
mod simulated;
mod watched;

pub(crate) use watched::MIN_BYTES_PROVING_LIVENESS;
pub use watched::ProgressReportingStream;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite;
#[cfg(not(feature = "sim"))]
use rustls::crypto::ring::kx_group;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, ClientConfig, Error, RootCertStore, version};
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};

/// Size of the read buffer. `rustls` itself reads only 4 KiB at a time.
const READ_BYTES: usize = 64 * 1024;
/// The maximum number of bytes buffered for encryption or sending.
const BUFFER_BYTES_MAX: usize = 256 * 1024;
/// Size of an Ed25519 public key, which is the tail of a certificate's SubjectPublicKeyInfo.
const KEY_BYTES: usize = 32;

/// The TLS algorithms in use. Every cluster issues its own certificates, so no others are needed for interoperability.
#[must_use]
#[allow(
    deprecated,
    reason = "ring has no post-quantum groups; the one provider that has takes minutes to build and needs cmake"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        #[cfg(not(feature = "sim"))]
        kx_groups: vec![kx_group::X25519],
        #[cfg(feature = "sim")]
        kx_groups: vec![&simulated::FixedKeyExchange],
        #[cfg(feature = "sim")]
        secure_random: &simulated::FixedRandom,
        ..rustls::crypto::ring::default_provider()
    })
}

/// A short hash of a CA's public key: the first label of its unique server name.
#[must_use]
pub fn fingerprint(public_key: &[u8]) -> String {
    let key = &public_key[public_key.len().saturating_sub(KEY_BYTES)..];
    hex::encode(&ring::digest::digest(&ring::digest::SHA256, key).as_ref()[..8])
}

/// A root store with only this authority, and the server name that its nodes present to clients.
///
/// # Errors
/// `authority` is not a valid CA certificate.
pub fn trust(
    authority: CertificateDer<'_>,
) -> Result<(Arc<RootCertStore>, ServerName<'static>), Error> {
    let mut roots = RootCertStore::empty();
    roots.add(authority)?;
    let name = client_facing_name(&roots.roots[0].subject_public_key_info);
    Ok((Arc::new(roots), name))
}

/// The server name that nodes present to clients, derived from their CA's public key.
#[must_use]
pub fn client_facing_name(public_key: &[u8]) -> ServerName<'static> {
    let name = format!("{}.posthaste", fingerprint(public_key));
    ServerName::try_from(name).expect("hex digits make a name")
}

/// Completes a client configuration. Disables session resumption, as connections are long-lived.
#[must_use]
pub fn finished(mut config: ClientConfig) -> Arc<ClientConfig> {
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

/// A builder for a TLS client configuration, to which the caller adds the trusted roots.
///
/// # Panics
/// Never: the provider has TLS 1.3.
pub fn calling() -> rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(provider());
    builder.with_protocol_versions(&[&version::TLS13]).expect("the provider supports TLS 1.3")
}

/// A connection, encrypted or plain.
#[derive(Debug)]
pub enum Wire {
    /// Plain TCP.
    Plain(TcpStream),
    /// Plain TCP, with the bytes buffered while checking for TLS.
    Looked(BufReader<TcpStream>),
    /// TLS over buffered TCP.
    Encrypted(Box<TlsStream<BufReader<TcpStream>>>),
}

/// Adds the read buffer that TLS needs for throughput.
#[must_use]
pub fn buffered(stream: TcpStream) -> BufReader<TcpStream> {
    BufReader::with_capacity(READ_BYTES, stream)
}

impl Wire {
    /// Performs the client's TLS handshake; the server must have a certificate for `name`.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub async fn connect(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        stream: TcpStream,
    ) -> io::Result<Self> {
        let stream = TlsConnector::from(config).connect(name, buffered(stream)).await?;
        Ok(Self::encrypted(stream.into()))
    }

    /// Wraps an established TLS stream and limits its send buffer.
    #[must_use]
    pub fn encrypted(mut stream: TlsStream<BufReader<TcpStream>>) -> Self {
        match &mut stream {
            TlsStream::Client(it) => it.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES_MAX)),
            TlsStream::Server(it) => it.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES_MAX)),
        }
        Self::Encrypted(Box::new(stream))
    }
}

/// Why a TLS handshake failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsError {
    /// The peer does not speak TLS.
    NoTls,
    /// The peer's certificate was issued by another CA.
    OtherAuthority,
    /// Any other TLS or I/O error.
    Other,
}

impl TlsError {
    /// Classifies an error of [`Wire::connect`].
    #[must_use]
    pub fn of(error: &io::Error) -> Self {
        use CertificateError::{
            BadSignature, NotValidForName, NotValidForNameContext, UnknownIssuer,
        };
        let inner = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
        match (inner, error.kind()) {
            (
                Some(Error::InvalidCertificate(
                    BadSignature | UnknownIssuer | NotValidForName | NotValidForNameContext { .. },
                )),
                _,
            ) => Self::OtherAuthority,
            (Some(Error::InvalidMessage(_)), _)
            | (None, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => Self::NoTls,
            _ => Self::Other,
        }
    }
}

/// Why a client has no connection to a node, although something answers at its address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum HandshakeFailure {
    /// The client has a pass, and the node speaks no TLS.
    NoTls,
    /// The node's certificate is not from the secret of the client's pass.
    OtherSecret,
    /// The node does not admit the client.
    Denied,
    /// What answers is no node, belongs to another cluster, or shares no protocol with the client.
    Foreign,
}

macro_rules! either {
    ($wire:expr, $stream:ident => $do:expr) => {
        match $wire.get_mut() {
            Wire::Plain($stream) => $do,
            Wire::Looked($stream) => $do,
            Wire::Encrypted($stream) => $do,
        }
    };
}

impl AsyncRead for Wire {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        either!(self, stream => Pin::new(stream).poll_read(cx, into))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        either!(self, stream => Pin::new(stream).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self, stream => Pin::new(stream).poll_write_vectored(cx, parts))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, stream => Pin::new(stream).poll_shutdown(cx))
    }
}
