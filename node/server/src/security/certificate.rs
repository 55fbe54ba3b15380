//! Maps a client's certificate to a user. The handshake has checked already that a trusted authority issued it.

use super::{PresentedTlsIdentity, Security};
use engine::access::{Access, TokenHash, User};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use std::sync::OnceLock;
use zeroize::Zeroizing;

/// A certificate of a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Certificate {
    bytes: CertificateDer<'static>,
    /// Whether the cluster's own certificate authority issued the certificate.
    is_ours: bool,
}

impl Certificate {
    /// The name in this certificate that authenticates `user`, if any.
    pub(crate) fn name_of(&self, user: &User) -> Option<String> {
        let parsed = ParsedCertificate::try_from(&self.bytes).ok()?;
        let holds = |name: &String| {
            ServerName::try_from(name.as_str())
                .is_ok_and(|it| verify_server_name(&parsed, &it).is_ok())
        };
        match self.is_ours {
            true => accepted_certificate_names(user).find(holds),
            false => user.rights.certificates.iter().find(|it| holds(it)).cloned(),
        }
    }
}

/// The names in a certificate that the cluster issues to a user now.
pub(super) fn issued_certificate_names(user: &User) -> Vec<String> {
    let bound = user.tokens.first().map(|token| bound_name(user, token));
    bound.into_iter().chain([unbound_name(user)]).collect()
}

/// The names by which a certificate of the cluster's own authority authenticates a user now.
pub(crate) fn accepted_certificate_names(user: &User) -> impl Iterator<Item = String> {
    let tokens = user.tokens.iter().filter(|token| **token != TokenHash::RENEWED);
    let unbound = (!user.tokens.contains(&TokenHash::RENEWED)).then(|| unbound_name(user));
    tokens.map(|token| bound_name(user, token)).chain(unbound)
}

/// The name that is valid for as long as this token is.
fn bound_name(user: &User, token: &TokenHash) -> String {
    format!("{}.{}", hex::encode(&token.0[..16]), unbound_name(user))
}

/// The only name that release 0.1.3 issues and accepts. It has the user's id, which a later user of that name has not.
fn unbound_name(user: &User) -> String {
    format!("{}.{}.user.posthaste", user.name, user.id)
}

/// The client certificate of an HTTP connection. Unlike a native client, an HTTP client sends no user name with it.
#[derive(Debug)]
pub struct HttpCertificate {
    certificate: Certificate,
    /// The user's name, cached by the first request so that later ones do not search all users.
    user: OnceLock<String>,
}

impl Security {
    pub(super) fn classify_certificate(&self, bytes: CertificateDer<'static>) -> Certificate {
        Certificate { is_ours: self.keys().has_issued(&bytes), bytes }
    }

    /// The certificate that an HTTP client has presented, if any.
    #[doc(hidden)]
    pub fn http_certificate(&self, shown: PresentedTlsIdentity) -> Option<HttpCertificate> {
        let PresentedTlsIdentity::Certificate(bytes) = shown else { return None };
        Some(HttpCertificate {
            certificate: self.classify_certificate(bytes),
            user: OnceLock::new(),
        })
    }

    /// The user whom a certificate currently authenticates, and a key with which the gateway can connect as that user.
    #[doc(hidden)]
    pub fn authenticate_certificate<'a>(
        &self,
        shown: &HttpCertificate,
        access: &'a Access,
    ) -> Option<(&'a User, Zeroizing<[u8; 32]>)> {
        let holds = |user: &&User| shown.certificate.name_of(user).is_some();
        let known = shown.user.get().and_then(|name| access.named(name)).filter(holds);
        let user = known.or_else(|| access.users().find(holds))?;
        shown.user.get_or_init(|| user.name.clone());
        Some((user, self.secret_key(user.tokens.first()?)))
    }
}
