//! The certificate authorities derived from a cluster's secret, and the certificates that they issue.
//!
//! ```text
//! Root, P-256 ─┬─ a node's certificate for HTTP callers that lack Ed25519
//!              └─ Authority, Ed25519; also self-signed, and as such in every pass
//!                   └─ certificates of nodes and users, and a node's for all other HTTP callers
//! ```
//!
//! They never expire, since no clock is trusted; replacing the secret revokes them.

use super::secret::Secret;
use client::tls::fingerprint;
use p256::ecdsa::signature::Signer;
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, Error, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PublicKeyData,
    SignatureAlgorithm, SigningKey,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use zeroize::Zeroizing;

/// The PKCS #8 prefix of a 32-byte Ed25519 key (RFC 8410, section 7).
const ED25519_PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The kind of a certificate's subject, which determines its extended key usage.
#[derive(Clone, Copy)]
pub(super) enum CertificateSubject {
    Node,
    User,
    HttpListener,
}

impl CertificateSubject {
    fn usages(self) -> Vec<ExtendedKeyUsagePurpose> {
        match self {
            Self::Node => vec![ServerAuth, ClientAuth],
            Self::User => vec![ClientAuth],
            Self::HttpListener => vec![ServerAuth],
        }
    }
}

/// A certificate authority; byte-identical on every node that has the secret.
pub(super) struct Authority<Key = KeyPair> {
    certificate: Certificate,
    issuer: Issuer<'static, Key>,
}

/// The root certificate authority that HTTP clients should trust.
pub(super) type Root = Authority<RootKey>;

impl Authority {
    pub(super) fn new(secret: &Secret) -> Result<Self, Error> {
        Self::self_signed(Self::params(), derived_key(secret, "key of the authority")?)
    }

    /// The parameters of the authority's self-signed certificate. Credentials files contain that certificate, so its
    /// name and its path length of 0 can never change.
    fn params() -> CertificateParams {
        authority_params("Posthaste authority", 0)
    }

    pub(super) fn fingerprint(&self) -> String {
        fingerprint(self.issuer.key().der_bytes())
    }
}

impl Root {
    pub(super) fn for_authority(authority: &Authority, secret: &Secret) -> Result<Self, Error> {
        let name = format!("Posthaste root {}", authority.fingerprint());
        Self::self_signed(authority_params(&name, 1), RootKey::derive(secret))
    }

    /// Issues a certificate that makes `authority` an intermediate CA under this root.
    pub(super) fn cross_sign(&self, authority: &Authority) -> Result<Certificate, Error> {
        let mut params = Authority::params();
        params.use_authority_key_identifier_extension = true;
        params.signed_by(authority.issuer.key(), &self.issuer)
    }
}

impl<Key: SigningKey> Authority<Key> {
    fn self_signed(params: CertificateParams, key: Key) -> Result<Self, Error> {
        Ok(Self { certificate: params.self_signed(&key)?, issuer: Issuer::new(params, key) })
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
        holder: CertificateSubject,
        names: impl Into<Vec<String>>,
        key: &KeyPair,
    ) -> Result<Certificate, Error> {
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = distinguished_name("Posthaste");
        // Also adds the Subject Key Identifier.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = holder.usages();
        params.signed_by(key, &self.issuer)
    }
}

/// A P-256 key whose signatures are deterministic (RFC 6979).
pub(super) struct RootKey {
    private: p256::ecdsa::SigningKey,
    public: Vec<u8>,
}

impl RootKey {
    fn derive(secret: &Secret) -> Self {
        // A candidate key is invalid with probability 2^-32, if it is not below the order of the curve.
        let mut candidates = (0_u32..).map(|n| secret.derive(&format!("key {n} of the root")));
        let private = candidates.find_map(|it| p256::ecdsa::SigningKey::from_slice(&*it).ok());
        let private = private.expect("the candidates do not end");
        let public = private.verifying_key().to_sec1_point(false).as_bytes().to_vec();
        Self { private, public }
    }
}

impl PublicKeyData for RootKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for RootKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: p256::ecdsa::Signature = self.private.sign(message);
        let (r, s) = signature.split_bytes();
        // Encode the signature in DER (RFC 3279, section 2.2.3).
        Ok(yasna::construct_der(|writer| {
            writer.write_sequence(|pair| {
                pair.next().write_bigint_bytes(&r, true);
                pair.next().write_bigint_bytes(&s, true);
            });
        }))
    }
}

fn derived_key(secret: &Secret, label: &str) -> Result<KeyPair, Error> {
    let key = Zeroizing::new([&ED25519_PKCS8_PREFIX[..], &*secret.derive(label)].concat());
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(&key[..]), &PKCS_ED25519)
}

/// Generates a random key. In a simulation it is derived from `name`, and always Ed25519, which signs without entropy.
pub(super) fn generate_key_pair(
    holder: CertificateSubject,
    secret: &Secret,
    name: &str,
) -> Result<KeyPair, Error> {
    match holder {
        _ if cfg!(feature = "sim") => derived_key(secret, name),
        CertificateSubject::Node => KeyPair::generate_for(&PKCS_ED25519),
        // A generated key is in version 2 of PKCS #8, which OpenSSL cannot read.
        CertificateSubject::User => {
            derived_key(&Secret::mint().map_err(|_| Error::RingUnspecified)?, name)
        }
        CertificateSubject::HttpListener => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256),
    }
}

fn authority_params(name: &str, intermediates_max: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(intermediates_max));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn distinguished_name(name: &str) -> DistinguishedName {
    let mut called = DistinguishedName::new();
    called.push(DnType::CommonName, name);
    called
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use ring::digest::{SHA256, digest};

    /// Credentials files and trust stores hold these certificates, so they must never change.
    #[test]
    fn a_secret_gives_the_same_certificates_in_every_release() {
        let secret =
            "phs1_6252eddc5a57b09e82449f518336856f54fe83edf1ddd939132553e9f3d2f07676b2bcd8"
                .parse()
                .unwrap();
        let authority = Authority::new(&secret).unwrap();
        let root = Root::for_authority(&authority, &secret).unwrap();
        let digests = [authority.to_pem(), root.to_pem()]
            .map(|pem| hex::encode(&digest(&SHA256, pem.as_bytes()).as_ref()[..16]));
        assert_eq!(
            digests,
            ["e045d1adeaf25658efb2248b7967842f", "566d55feff728b06163c4cf2386cbe29"]
        );
    }
}
