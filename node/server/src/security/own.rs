//! Operator-supplied TLS material: a server certificate for browsers and scrapers, and authorities for client
//! certificates.
//!
//! Peer connections use neither, so an expired certificate cannot break a quorum. Next: `keys`, which uses both.

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::path::{Path, PathBuf};
use std::{fmt, io};
use yasna::{ASN1Result, BERReader, BERReaderSeq, Tag};

/// The paths of the operator's PEM files.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct OwnFiles {
    /// The server certificate, followed by its intermediates.
    pub certificate: Option<PathBuf>,
    /// The private key of the server certificate.
    pub key: Option<PathBuf>,
    /// Authorities that are trusted for client certificates.
    pub clients_authority: Option<PathBuf>,
}

/// The parsed contents of [`OwnFiles`].
#[derive(Default)]
pub struct OperatorCertificates {
    pub(super) shown: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    pub(super) clients: Vec<CertificateDer<'static>>,
    /// When the certificate expires, in seconds since 1970.
    pub(super) ends_at: Option<u64>,
}

impl Clone for OperatorCertificates {
    fn clone(&self) -> Self {
        let shown = self.shown.as_ref().map(|(chain, key)| (chain.clone(), key.clone_key()));
        Self { shown, clients: self.clients.clone(), ends_at: self.ends_at }
    }
}

impl fmt::Debug for OperatorCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Own").field("ends_at", &self.ends_at).finish_non_exhaustive()
    }
}

/// Why the operator's files cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OperatorTlsFileError {
    /// A file cannot be read.
    #[error("cannot read {file}: {error}")]
    Io {
        /// The path of the file.
        file: String,
        /// The error of the operating system.
        error: io::Error,
    },
    /// A file does not hold the expected PEM item.
    #[error("{file} is not {what} in PEM")]
    Form {
        /// The path of the file.
        file: String,
        /// The expected kind of content.
        what: &'static str,
    },
    /// A certificate was given without a key, or a key without a certificate.
    #[error("tls_certificate and tls_key go together; set both or none")]
    Half,
    /// The files are well-formed, but TLS rejects their contents.
    #[error("cannot use {files}: {reason}")]
    Unusable {
        /// The paths of the files.
        files: String,
        /// What is wrong with them.
        reason: String,
    },
}

impl OwnFiles {
    /// Reads and parses the files.
    ///
    /// # Errors
    /// A file is unreadable or malformed, or only one of certificate and key is set.
    pub fn read(&self) -> Result<OperatorCertificates, OperatorTlsFileError> {
        let mut own = OperatorCertificates::default();
        match (&self.certificate, &self.key) {
            (None, None) => {}
            (Some(certificate), Some(key)) => {
                let chain = certificates(certificate)?;
                let pem = read_file(key)?;
                let form =
                    OperatorTlsFileError::Form { file: display_path(key), what: "a private key" };
                let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|_| form)?;
                own.ends_at = chain.first().and_then(parse_expiry_time);
                own.shown = Some((chain, key));
            }
            (Some(_), None) | (None, Some(_)) => return Err(OperatorTlsFileError::Half),
        }
        if let Some(file) = &self.clients_authority {
            own.clients = certificates(file)?;
        }
        Ok(own)
    }

    /// As [`read`](Self::read), and checks that TLS can work with the files.
    ///
    /// # Errors
    /// Those of [`read`](Self::read); or the key is of an unsupported kind or not that of the certificate, or a
    /// certificate is malformed.
    #[doc(hidden)]
    pub fn read_and_validate(&self) -> Result<OperatorCertificates, OperatorTlsFileError> {
        let own = self.read()?;
        let unusable = |files: &[&Option<PathBuf>], error| {
            let files: Vec<_> =
                files.iter().copied().flatten().map(|it| display_path(it)).collect();
            OperatorTlsFileError::Unusable {
                files: files.join(" and "),
                reason: describe_error(&error),
            }
        };
        if let Some((chain, key)) = &own.shown {
            CertifiedKey::from_der(chain.clone(), key.clone_key(), &client::tls::provider())
                .map_err(|error| unusable(&[&self.certificate, &self.key], error))?;
        }
        for authority in &own.clients {
            let added = RootCertStore::empty().add(authority.clone());
            added.map_err(|error| unusable(&[&self.clients_authority], error))?;
        }
        Ok(own)
    }
}

impl OperatorCertificates {
    /// When the certificate expires, in seconds since 1970.
    #[doc(hidden)]
    pub fn expires_at(&self) -> Option<u64> {
        self.ends_at
    }
}

fn describe_error(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InconsistentKeys(_) => {
            "the key does not match the first certificate; put the node's certificate before its intermediates".to_owned()
        }
        rustls::Error::General(_) => {
            "unsupported key type; use RSA with 2,048 to 4,096 bits, P-256, P-384 or Ed25519".to_owned()
        }
        other => other.to_string(),
    }
}

fn display_path(file: &Path) -> String {
    file.display().to_string()
}

fn read_file(file: &Path) -> Result<Vec<u8>, OperatorTlsFileError> {
    std::fs::read(file)
        .map_err(|error| OperatorTlsFileError::Io { file: display_path(file), error })
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, OperatorTlsFileError> {
    let pem = read_file(file)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let form = || OperatorTlsFileError::Form { file: display_path(file), what: "a certificate" };
    found.ok().filter(|found| !found.is_empty()).ok_or_else(form)
}

/// Parses a certificate's expiry time. The validity field follows the version, the serial number, the algorithm and the
/// issuer (RFC 5280, section 4.1).
fn parse_expiry_time(certificate: &CertificateDer<'_>) -> Option<u64> {
    let end = yasna::parse_der(certificate, |certificate| {
        certificate.read_sequence(|parts| {
            let end = parts.next().read_sequence(|signed| {
                signed.read_optional(|version| {
                    version.read_tagged(Tag::context(0), |number| number.read_u8())
                })?;
                for _ in ["serial number", "algorithm", "issuer"] {
                    signed.next().read_der()?;
                }
                let end = signed.next().read_sequence(|validity| {
                    validity.next().read_der()?;
                    parse_asn1_time(validity.next())
                })?;
                skip_rest(signed)?;
                Ok(end)
            })?;
            skip_rest(parts)?;
            Ok(end)
        })
    });
    u64::try_from(end.ok()?).ok()
}

/// Parses an ASN.1 time into seconds since 1970. Years from 2050 on are a `GeneralizedTime`, earlier ones a `UTCTime`.
fn parse_asn1_time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
    let short = reader.lookahead_tag()? == yasna::tags::TAG_UTCTIME;
    let time = if short {
        *reader.read_utctime()?.datetime()
    } else {
        *reader.read_generalized_time()?.datetime()
    };
    Ok(time.unix_timestamp())
}

fn skip_rest(parts: &mut BERReaderSeq<'_, '_>) -> ASN1Result<()> {
    while parts.read_optional(|part| part.read_der())?.is_some() {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair};

    #[test]
    fn certificate_expiry_is_parsed_before_and_after_2050() {
        let key = KeyPair::generate().expect("made");
        for (year, end) in [(2049, 2_493_072_000), (2050, 2_524_608_000), (2999, 32_472_144_000)] {
            let mut wanted =
                CertificateParams::new(vec!["queues.example".to_owned()]).expect("a name");
            wanted.not_after = rcgen::date_time_ymd(year, 1, 1);
            let certificate = wanted.self_signed(&key).expect("signed");
            assert_eq!(parse_expiry_time(certificate.der()), Some(end), "{year}");
        }
        assert_eq!(parse_expiry_time(&CertificateDer::from_slice(b"no certificate")), None);
    }
}
