//! The certificate authority derived from a cluster's secret, and the certificates that it issues.
//!
//! They never expire, since no clock is trusted; replacing the secret revokes them.

use super::secret::Secret;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, Error, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PublicKeyData,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use zeroize::Zeroizing;

/// The PKCS #8 prefix of a 32-byte Ed25519 key (RFC 8410, section 7).
const KEY_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The authority; byte-identical on every node that has the secret.
pub(super) struct Authority {
    certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(super) fn new(secret: &Secret) -> Result<Self, Error> {
        let key = derived_key(secret, "key of the authority")?;
        let mut params = CertificateParams::default();
        params.distinguished_name = called("Posthaste authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = params.self_signed(&key)?;
        Ok(Self { certificate, issuer: Issuer::new(params, key) })
    }

    pub(super) fn public_key(&self) -> &[u8] {
        self.issuer.key().der_bytes()
    }

    pub(super) fn certificate(&self) -> &CertificateDer<'static> {
        self.certificate.der()
    }

    pub(super) fn to_pem(&self) -> String {
        self.certificate.pem()
    }

    /// Issues a certificate for this key and these names.
    pub(super) fn issue(
        &self,
        names: impl Into<Vec<String>>,
        key: &KeyPair,
    ) -> Result<Certificate, Error> {
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = called("Posthaste");
        params.signed_by(key, &self.issuer)
    }
}

/// A certificate of no authority, with a fresh P-256 key.
pub(super) fn self_signed(names: Vec<String>) -> Result<(Certificate, KeyPair), Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = called("Posthaste console");
    Ok((params.self_signed(&key)?, key))
}

fn derived_key(secret: &Secret, label: &str) -> Result<KeyPair, Error> {
    let key = Zeroizing::new([&KEY_PREFIX[..], &*secret.derive(label)].concat());
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(&key[..]), &PKCS_ED25519)
}

/// Generates a random key.
#[cfg(not(feature = "sim"))]
pub(super) fn fresh_key(_: &Secret, _: &str) -> Result<KeyPair, Error> {
    KeyPair::generate_for(&PKCS_ED25519)
}

/// In a simulation the key is deterministic.
#[cfg(feature = "sim")]
pub(super) fn fresh_key(secret: &Secret, name: &str) -> Result<KeyPair, Error> {
    derived_key(secret, name)
}

fn called(name: &str) -> DistinguishedName {
    let mut called = DistinguishedName::new();
    called.push(DnType::CommonName, name);
    called
}
