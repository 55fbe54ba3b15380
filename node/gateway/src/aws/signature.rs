//! AWS Signature Version 4, in the `Authorization` header or in a presigned URL.
//!
//! An unsecured cluster reads only the access key and the region. In a secured one the access key names a user, and the
//! secret key is one that every node derives; see `security::access_keys`.

use super::Service;
use super::error::{Error, Kind, Result};
use super::names::{PERCENT_ENCODED_CHARACTERS, escaped};
use crate::caller::Caller;
use crate::exchange::{Request, header, truncate_middle};
use crate::gateway::{Gateway, Login};
use crate::proxy;
use engine::access::{ADMINISTRATOR, Access};
use engine::hlc::Hlc;
use engine::wire::access::ACCESS_KEY_PREFIX;
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, DATE, HeaderName};
use percent_encoding::utf8_percent_encode;
use ring::digest::{SHA256, digest};
use ring::hmac::{self, HMAC_SHA256, Key};
use server::security::Security;
use std::borrow::Cow;
use std::rc::Rc;
use zeroize::Zeroizing;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The maximum clock skew between the signer and the cluster.
const SKEW_SECONDS_MAX: u64 = 15 * 60;
const PRESIGNED_SECONDS_MAX: u64 = 7 * 24 * 60 * 60;
const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";
const REGION_BYTES_MAX: usize = 64;
const ACCESS_KEY_HINT: &str =
    "sign the request with the keys that `posthaste pass aws` prints for valid credentials";

static DATE_HEADER: HeaderName = HeaderName::from_static("x-amz-date");
static PAYLOAD_HEADER: HeaderName = HeaderName::from_static("x-amz-content-sha256");

/// The signature fields of a request. Missing parts are empty.
#[derive(Default)]
pub(crate) struct Signature<'a> {
    /// The access key and credential scope: `KEY/DAY/REGION/SERVICE/aws4_request`.
    credential: Cow<'a, str>,
    signed_headers: Cow<'a, str>,
    digits: Cow<'a, str>,
    /// The signing time, like `20260131T235959Z`.
    time: Cow<'a, str>,
    valid_seconds: u64,
    is_payload_unsigned: bool,
}

impl<'a> Signature<'a> {
    pub(crate) fn from_request(request: &'a Request) -> Self {
        let mut signature = Self::default();
        let authorization = header(request, AUTHORIZATION);
        if let Some(parts) = authorization.and_then(|value| value.strip_prefix(ALGORITHM)) {
            for part in parts.split(',').map(str::trim_ascii) {
                if let Some(at) = part.bytes().position(|byte| byte == b'=') {
                    signature.set(&part[..at], part[at + 1..].into());
                }
            }
            let time = header(request, &DATE_HEADER).or_else(|| header(request, DATE));
            let time = time.unwrap_or_default();
            signature.time = from_http_date(time).map_or(time.into(), Cow::Owned);
            signature.is_payload_unsigned =
                header(request, &PAYLOAD_HEADER) == Some(UNSIGNED_PAYLOAD);
            return signature;
        }
        for (name, value) in query_of(request) {
            match name.strip_prefix("X-Amz-").unwrap_or_default() {
                "Date" => signature.time = value,
                "Expires" => signature.valid_seconds = value.parse().unwrap_or(0),
                // An unsigned payload must be empty: otherwise whoever holds the URL could add parameters in a body.
                "Content-Sha256" => {
                    signature.is_payload_unsigned =
                        value == UNSIGNED_PAYLOAD && request.body().is_empty()
                }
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

    pub(crate) fn access_key(&self) -> &str {
        let end = self.credential.bytes().position(|byte| byte == b'/');
        &self.credential[..end.unwrap_or(self.credential.len())]
    }

    pub(crate) fn region(&self) -> &str {
        let region = self.credential.rsplit('/').nth(2);
        region.filter(|it| (1..=REGION_BYTES_MAX).contains(&it.len())).unwrap_or("us-east-1")
    }

    /// The service in the signature's scope. One that names no other must be for SQS.
    pub(crate) fn service(&self) -> Service {
        match self.credential.as_bytes().rsplit(|byte| *byte == b'/').nth(1) {
            Some(b"sns") => Service::Sns,
            Some(b"sts") => Service::Sts,
            _ => Service::Sqs,
        }
    }

    /// Authenticates the caller by the request's signature. While unauthenticated callers are admitted, an access key
    /// that is not of this cluster's form counts as unauthenticated.
    pub(crate) async fn authenticate(
        &self,
        gateway: &Gateway,
        request: &Request,
    ) -> Result<Rc<Caller>> {
        let user = self.access_key().strip_prefix(ACCESS_KEY_PREFIX);
        let caller = match user.filter(|_| gateway.security.is_some()) {
            Some(user) => {
                self.check_time(gateway.now_millis() / 1_000)?;
                let find = |it: &Security, access: &Access| self.login(request, user, it, access);
                gateway.authenticate(request, &find, ACCESS_KEY_HINT).await
            }
            None => gateway.anonymous_caller(request, ACCESS_KEY_HINT).await,
        };
        caller.map_err(|rejection| match (rejection.status, user) {
            (StatusCode::UNAUTHORIZED, Some(_)) => self.signature_mismatch_error(request),
            (StatusCode::UNAUTHORIZED, None) if self.credential.is_empty() => {
                Kind::MissingAuthenticationTokenException.with_message(rejection.reason)
            }
            (StatusCode::UNAUTHORIZED, None) => {
                Kind::UnrecognizedClientException.with_message(rejection.reason)
            }
            _ => rejection.into(),
        })
    }

    /// The error for a wrong signature. Like Amazon's, it shows what should have been signed: a proxy that changes a
    /// request is as likely a cause as a wrong key.
    fn signature_mismatch_error(&self, request: &Request) -> Error {
        let expected = match self.canonical_requests(request).into_iter().next() {
            Some(canonical) => format!(
                "If a proxy has changed the host or the path, give the nodes --public-url.\n\n\
                 The Canonical String for this request should have been\n'{}'\n\n\
                 The String-to-Sign should have been\n'{}'\n",
                truncate_middle(String::from_utf8_lossy(&canonical).into_owned()),
                self.string_to_sign(&canonical),
            ),
            None => {
                "SignedHeaders must be sorted and in lower case, and cover Host and X-Amz-Target."
                    .to_owned()
            }
        };
        let message = format!(
            "The request signature we calculated does not match the signature you provided. Check your AWS Secret \
             Access Key and signing method: {ACCESS_KEY_HINT}. {expected}"
        );
        Error { kind: Kind::InvalidSignatureException, message }
    }

    pub(crate) fn check_time(&self, now: u64) -> Result<()> {
        let age_max = match self.valid_seconds {
            0 => SKEW_SECONDS_MAX,
            seconds => seconds.min(PRESIGNED_SECONDS_MAX),
        };
        // Timestamps in this format sort chronologically as strings.
        let [first, last] = [now.saturating_sub(age_max), now + SKEW_SECONDS_MAX].map(|seconds| {
            Hlc::from_millis(seconds * 1_000).to_rfc3339()[..19].replace(['-', ':'], "") + "Z"
        });
        if (first.as_str()..=last.as_str()).contains(&&*self.time) && self.time.len() == first.len()
        {
            return Ok(());
        }
        Err(Kind::RequestExpired.with_message(format!(
            "Signature expired: X-Amz-Date or Date is '{:.32}', and must be from {first} to {last}. Check the clocks, and sign again.",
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
        let token = self.signer(request, security.secret_keys(user))?;
        Some(Login { user: user.cloned(), token })
    }

    /// Finds which of these secret keys signed the request.
    pub(crate) fn signer(
        &self,
        request: &Request,
        secrets: impl IntoIterator<Item = Zeroizing<[u8; 32]>>,
    ) -> Option<Zeroizing<[u8; 32]>> {
        let (shown, scope) = (hex::decode(&*self.digits).ok()?, self.scope());
        let texts = Vec::from_iter(
            self.canonical_requests(request).iter().map(|it| self.string_to_sign(it)),
        );
        secrets.into_iter().find(|secret| {
            let key = signing_key(secret, &scope);
            texts.iter().any(|text| hmac::verify(&key, text.as_bytes(), &shown).is_ok())
        })
    }

    fn scope(&self) -> String {
        let service = match self.service() {
            Service::Sqs => "sqs",
            Service::Sns => "sns",
            Service::Sts => "sts",
        };
        format!("{:.8}/{}/{service}/aws4_request", self.time, self.region())
    }

    fn string_to_sign(&self, canonical: &[u8]) -> String {
        let hash = hex::encode(digest(&SHA256, canonical));
        format!("{ALGORITHM}\n{}\n{}\n{hash}", self.time, self.scope())
    }

    /// The canonical request as it arrived, and as it may have been before a proxy changed its host or path. None
    /// unless the signature covers all headers that decide what the request does.
    fn canonical_requests(&self, request: &Request) -> Vec<Vec<u8>> {
        let names: Vec<&str> = self.signed_headers.split(';').collect();
        let is_covered = |name| names.contains(&name) || !request.headers().contains_key(name);
        // Header names must be strictly sorted: a repeated name would multiply the hashing work.
        if !is_covered("host")
            || !is_covered("x-amz-target")
            || !names.is_sorted_by(|a, b| a < b)
            || self.signed_headers.bytes().any(|byte| byte.is_ascii_uppercase())
        {
            return Vec::new();
        }
        // An unsigned body is protected by TLS alone, as in a request with a bearer token.
        let body = match self.is_payload_unsigned {
            true => UNSIGNED_PAYLOAD.to_owned(),
            false => hex::encode(digest(&SHA256, request.body())),
        };
        let (query, mut all) = (canonical_query(request), Vec::new());
        for path in proxy::possible_paths(request) {
            let path =
                utf8_percent_encode(&path, const { &PERCENT_ENCODED_CHARACTERS.remove(b'/') });
            for host in proxy::possible_hosts(request) {
                let mut text = format!("{}\n{path}\n{query}\n", request.method()).into_bytes();
                for &name in &names {
                    let value =
                        if name == "host" { host.into() } else { canonical_header(request, name) };
                    text.extend([name.as_bytes(), b":", &value, b"\n"].concat());
                }
                text.extend(format!("\n{}\n{body}", self.signed_headers).as_bytes());
                all.push(text);
            }
        }
        all
    }
}

fn canonical_query(request: &Request) -> String {
    let mut pairs: Vec<_> = query_of(request)
        .filter(|(name, _)| name != "X-Amz-Signature")
        .map(|(name, value)| [escaped(&name).to_string(), escaped(&value).to_string()])
        .collect();
    pairs.sort_unstable();
    pairs.iter().map(|pair| pair.join("=")).collect::<Vec<_>>().join("&")
}

fn canonical_header(request: &Request, name: &str) -> Vec<u8> {
    let values = request.headers().get_all(name).iter().map(|value| {
        let words = value.as_bytes().split(u8::is_ascii_whitespace);
        words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(&b' ')
    });
    values.collect::<Vec<_>>().join(&b',')
}

/// Converts an HTTP date like `Sat, 31 Jan 2026 23:59:59 GMT` to the form `20260131T235959Z`.
fn from_http_date(date: &str) -> Option<String> {
    const MONTHS: [&str; 12] =
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let comma = date.as_bytes().windows(2).position(|pair| pair == b", ")?;
    let mut words = date[comma + 2..].split(' ');
    let [day, month, year, time, zone] = std::array::from_fn(|_| words.next().unwrap_or_default());
    let month = 1 + MONTHS.iter().position(|name| *name == month)?;
    // botocore writes the zone as a number.
    matches!(zone, "GMT" | "-0000" | "+0000")
        .then(|| format!("{year}{month:02}{day:0>2}T{}Z", time.replace(':', "")))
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
