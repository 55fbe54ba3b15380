//! AWS Signature Version 4, in the `Authorization` header or in a presigned URL.
//!
//! An open cluster reads only the access key and the region. In a secured one the access key names a user, and the
//! secret key is one that every node derives; see `security::access_keys`.

use super::error::{Kind, Result};
use super::names::{ESCAPED, escaped};
use crate::caller::Caller;
use crate::exchange::{Request, header};
use crate::gateway::{Gateway, Login};
use engine::access::{ADMINISTRATOR, Access};
use engine::hlc::Hlc;
use engine::wire::access::ACCESS_KEY_PREFIX;
use hyper::StatusCode;
use hyper::header::AUTHORIZATION;
use percent_encoding::utf8_percent_encode;
use ring::digest::{SHA256, digest};
use ring::hmac::{self, HMAC_SHA256, Key};
use server::security::Security;
use std::borrow::Cow;
use std::rc::Rc;
use zeroize::Zeroizing;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// How far the signer's clock may be from this node's.
const SKEW_SECONDS_MAX: u64 = 15 * 60;
const PRESIGNED_SECONDS_MAX: u64 = 7 * 24 * 60 * 60;
const WAY: &str =
    "sign the request with the keys that `posthaste pass aws` prints for a current pass";

/// What a request says about its signature. Missing parts are empty.
#[derive(Default)]
pub(super) struct Signature<'a> {
    /// `KEY/DAY/REGION/sqs/aws4_request`.
    credential: Cow<'a, str>,
    signed_headers: Cow<'a, str>,
    digits: Cow<'a, str>,
    /// Like `20260131T235959Z`.
    time: Cow<'a, str>,
    valid_seconds: u64,
}

impl<'a> Signature<'a> {
    pub(super) fn of(request: &'a Request) -> Self {
        let mut signature = Self::default();
        let authorization = header(request, AUTHORIZATION);
        if let Some(parts) = authorization.and_then(|value| value.strip_prefix(ALGORITHM)) {
            for (name, value) in parts.split(',').filter_map(|part| part.trim().split_once('=')) {
                signature.set(name, value.into());
            }
            signature.time = header(request, "x-amz-date").unwrap_or_default().into();
            return signature;
        }
        for (name, value) in query_of(request) {
            match name.strip_prefix("X-Amz-").unwrap_or_default() {
                "Date" => signature.time = value,
                "Expires" => signature.valid_seconds = value.parse().unwrap_or(0),
                name => signature.set(name, value),
            }
        }
        signature
    }

    fn set(&mut self, name: &str, value: Cow<'a, str>) {
        match name {
            "Credential" => self.credential = value,
            "SignedHeaders" => self.signed_headers = value,
            "Signature" => self.digits = value,
            _ => {}
        }
    }

    pub(super) fn access_key(&self) -> &str {
        self.credential.split('/').next().unwrap_or_default()
    }

    pub(super) fn region(&self) -> &str {
        self.credential.rsplit('/').nth(2).filter(|it| !it.is_empty()).unwrap_or("us-east-1")
    }

    /// The caller who signed. While strangers are admitted, any key that is not of this cluster's form is a stranger's.
    pub(super) async fn authenticate(
        &self,
        gateway: &Gateway,
        request: &Request,
    ) -> Result<Rc<Caller>> {
        let user = self.access_key().strip_prefix(ACCESS_KEY_PREFIX);
        let caller = match user.filter(|_| gateway.security.is_some()) {
            Some(user) => {
                self.check_time(gateway.environment.wall_millis() / 1_000)?;
                let find = |it: &Security, access: &Access| self.login(request, user, it, access);
                gateway.authenticate(request, &find, WAY).await
            }
            None => gateway.stranger(request, WAY).await,
        };
        let kind = match user {
            Some(_) => Kind::InvalidSignatureException,
            None if self.credential.is_empty() => Kind::MissingAuthenticationTokenException,
            None => Kind::UnrecognizedClientException,
        };
        caller.map_err(|rejection| match rejection.status {
            StatusCode::UNAUTHORIZED => kind.because(rejection.reason),
            _ => rejection.into(),
        })
    }

    fn check_time(&self, now: u64) -> Result<()> {
        let age_max = match self.valid_seconds {
            0 => SKEW_SECONDS_MAX,
            seconds => seconds.min(PRESIGNED_SECONDS_MAX),
        };
        // In this format the order of texts is the order of times.
        let [first, last] = [now.saturating_sub(age_max), now + SKEW_SECONDS_MAX].map(|seconds| {
            Hlc::from_millis(seconds * 1_000).to_rfc3339()[..19].replace(['-', ':'], "") + "Z"
        });
        if (first.as_str()..=last.as_str()).contains(&&*self.time) {
            return Ok(());
        }
        Err(Kind::RequestExpired.because(format!(
            "Signature expired: X-Amz-Date is '{:.32}', and must be from {first} to {last}. Check the clocks, and sign again.",
            self.time
        )))
    }

    fn login(
        &self,
        request: &Request,
        name: &str,
        security: &Security,
        access: &Access,
    ) -> Option<Login> {
        let user = if name == ADMINISTRATOR { None } else { Some(access.named(name)?) };
        let scope = format!("{}/{}/sqs/aws4_request", self.time.get(..8)?, self.region());
        let hash = hex::encode(digest(&SHA256, &self.canonical(request)?));
        let signed = format!("{ALGORITHM}\n{}\n{scope}\n{hash}", self.time);
        let shown = hex::decode(&*self.digits).ok()?;
        let has_signed = |secret: &Zeroizing<[u8; 32]>| {
            hmac::verify(&signing_key(secret, &scope), signed.as_bytes(), &shown).is_ok()
        };
        let token = security.secret_keys(user).into_iter().find(has_signed)?;
        Some(Login { user: user.cloned(), token })
    }

    /// The canonical request; `None` unless the signature covers all that decides what the request does.
    fn canonical(&self, request: &Request) -> Option<Vec<u8>> {
        let names: Vec<&str> = self.signed_headers.split(';').collect();
        let is_covered = |name| names.contains(&name) || !request.headers().contains_key(name);
        // A repeated name would multiply the work.
        if !is_covered("host") || !is_covered("x-amz-target") || !names.is_sorted_by(|a, b| a < b) {
            return None;
        }
        let mut pairs: Vec<_> = query_of(request)
            .filter(|(name, _)| name != "X-Amz-Signature")
            .map(|(name, value)| [escaped(&name).to_string(), escaped(&value).to_string()])
            .collect();
        pairs.sort_unstable();
        let query = pairs.iter().map(|pair| pair.join("=")).collect::<Vec<_>>().join("&");
        let path = utf8_percent_encode(request.uri().path(), const { &ESCAPED.remove(b'/') });
        let mut text = format!("{}\n{path}\n{query}\n", request.method()).into_bytes();
        for name in names {
            if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
                return None;
            }
            let values = request.headers().get_all(name).iter().map(|value| {
                let words = value.as_bytes().split(u8::is_ascii_whitespace);
                words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(&b' ')
            });
            let values = values.collect::<Vec<_>>().join(&b',');
            text.extend([name.as_bytes(), b":", &values, b"\n"].concat());
        }
        let body = hex::encode(digest(&SHA256, request.body()));
        text.extend(format!("\n{}\n{body}", self.signed_headers).as_bytes());
        Some(text)
    }
}

fn query_of(request: &Request) -> form_urlencoded::Parse<'_> {
    form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes())
}

fn signing_key(secret: &[u8; 32], scope: &str) -> Key {
    let mut first = Zeroizing::new([0; 4 + 64]);
    first[..4].copy_from_slice(b"AWS4");
    hex::encode_to_slice(secret, &mut first[4..]).expect("two digits for each byte");
    let next = |key, part: &str| Key::new(HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref());
    scope.split('/').fold(Key::new(HMAC_SHA256, &*first), next)
}
