//! Checks the gateway's AWS Signature Version 4 verification against an independent signer.
//!
//! Properties checked: a signed request is accepted, in a header and as a presigned URL. It is refused under another
//! key, outside its validity period, and after any change that alters what it does. No other `Authorization` header or
//! query string passes as a signature.

use crate::http::{damage, encode, escape, request, text};
use arbitrary::{Result, Unstructured};
use bytes::Bytes;
use gateway::fuzzing::is_signed_by;
use hyper::Request;
use hyper::header::{AUTHORIZATION, HeaderValue};
use ring::{digest, hmac};

const SECRET: [u8; 32] = [7; 32];
const TIME: &str = "20260131T235959Z";
const TIME_SECONDS: u64 = 1_769_903_999;
const SCOPE: &str = "20260131/eu-west-3/sqs/aws4_request";
const SIGNED_HEADERS: &str = "host;x-amz-target";

/// The parts of a request that determine its effect.
#[derive(Clone)]
struct Call {
    method: &'static str,
    path: String,
    query: Vec<(String, String)>,
    host: String,
    target: String,
    body: String,
}

/// Runs this fuzz target on one input.
///
/// # Panics
/// If a checked property is violated.
pub fn run(bytes: &[u8]) {
    if let Some(request) = request(bytes, b"") {
        assert!(!is_signed_by(&request, SECRET, TIME_SECONDS));
    }
    let _exhausted = check_signing_and_tampering(&mut Unstructured::new(bytes));
}

fn check_signing_and_tampering(input: &mut Unstructured<'_>) -> Result<()> {
    let is_presigned = input.arbitrary()?;
    let pairs =
        (0..input.int_in_range(0..=3)?).map(|_| Ok((format!("p{}", text(input)?), text(input)?)));
    let mut call = Call {
        method: "POST",
        query: pairs.collect::<Result<_>>()?,
        path: format!("/q{}", escape(&text(input)?)),
        host: "mq.test:9324".to_owned(),
        target: "AmazonSQS.SendMessage".to_owned(),
        body: text(input)?,
    };
    if is_presigned {
        let credential = format!("key/{SCOPE}");
        let own = [
            ("Credential", &*credential),
            ("Date", TIME),
            ("SignedHeaders", SIGNED_HEADERS),
            ("Expires", "900"),
        ];
        call.query.extend(own.map(|(name, value)| (format!("X-Amz-{name}"), value.to_owned())));
    }
    let signature = call.signature();
    let mut signed = call.request(&signature, is_presigned);
    let skew = input.int_in_range(0..=900)?;
    for (now, is_valid) in [
        (TIME_SECONDS + skew, true),
        (TIME_SECONDS - skew, true),
        (TIME_SECONDS + 901 + skew, false),
        (TIME_SECONDS - 901 - skew, false),
    ] {
        assert_eq!(is_signed_by(&signed, SECRET, now), is_valid, "{signed:?} at {now}");
    }
    assert!(!is_signed_by(&signed, [8; 32], TIME_SECONDS));

    let more = format!("x{}", escape(&text(input)?));
    match input.int_in_range(0..=5)? {
        0 => call.method = "GET",
        1 => call.path += &more,
        2 => call.query.push((text(input)?, more)),
        3 => call.host += &more,
        4 => call.target += &more,
        _ => call.body += &more,
    }
    let mut changed = call.request(&signature, is_presigned);
    assert!(!is_signed_by(&changed, SECRET, TIME_SECONDS), "{changed:?}");
    changed
        .headers_mut()
        .insert("x-amz-content-sha256", HeaderValue::from_static("UNSIGNED-PAYLOAD"));
    assert!(!is_signed_by(&changed, SECRET, TIME_SECONDS), "{changed:?}");

    let (name, valid) = input
        .choose(&[
            ("authorization", authorization("00")),
            ("date", "Sat, 31 Jan 2026 23:59:59 GMT".into()),
        ])?
        .clone();
    if let Ok(value) = HeaderValue::from_bytes(&damage(input, &valid)?) {
        signed.headers_mut().remove("x-amz-date");
        signed.headers_mut().insert(name, value);
        assert!(!is_signed_by(&signed, [8; 32], TIME_SECONDS));
    }
    Ok(())
}

impl Call {
    fn signature(&self) -> String {
        let Self { method, path, query, host, target, body } = self;
        let mut query = query.clone();
        query.sort_by_key(|(name, value)| (escape(name), escape(value)));
        let (path, query, body) = (path.replace('%', "%25"), encode(&query), sha256(body));
        let canonical = format!(
            "{method}\n{path}\n{query}\nhost:{host}\nx-amz-target:{target}\n\n{SIGNED_HEADERS}\n{body}"
        );
        let text = format!("AWS4-HMAC-SHA256\n{TIME}\n{SCOPE}\n{}", sha256(&canonical));
        let sign = |key: Vec<u8>, text: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
        };
        hex::encode(
            SCOPE
                .split('/')
                .chain([&*text])
                .fold(format!("AWS4{}", hex::encode(SECRET)).into_bytes(), sign),
        )
    }

    fn request(&self, signature: &str, is_presigned: bool) -> Request<Bytes> {
        let uri = format!("{}?{}", self.path, encode(&self.query));
        let request = Request::builder()
            .method(self.method)
            .header("host", &self.host)
            .header("x-amz-target", &self.target);
        let request = match is_presigned {
            true => request.uri(format!("{uri}&X-Amz-Signature={signature}")),
            false => request
                .uri(uri)
                .header("x-amz-date", TIME)
                .header(AUTHORIZATION, authorization(signature)),
        };
        request.body(self.body.clone().into()).expect("all parts are escaped")
    }
}

fn authorization(signature: &str) -> String {
    format!(
        "AWS4-HMAC-SHA256 Credential=key/{SCOPE}, SignedHeaders={SIGNED_HEADERS}, Signature={signature}"
    )
}

fn sha256(text: &str) -> String {
    hex::encode(digest::digest(&digest::SHA256, text.as_bytes()))
}
