//! AWS Signature Version 4, as an SDK makes it.

use super::http::Request;
use engine::hlc::Hlc;
use ring::digest::{SHA256, digest};
use ring::hmac::{self, HMAC_SHA256, Key};

/// Signs all headers and the body of a request for `/`.
pub(super) fn sign(
    request: Request,
    service: &str,
    access_key: &str,
    secret_key: &str,
    now_ms: u64,
) -> Request {
    let time = Hlc::from_millis(now_ms).to_rfc3339()[..19].replace(['-', ':'], "") + "Z";
    let scope = format!("{}/us-east-1/{service}/aws4_request", &time[..8]);
    let mut request = request.header("x-amz-date", &time);
    request.headers.sort();
    let names = Vec::from_iter(request.headers.iter().map(|(name, _)| *name)).join(";");
    let lines = request.headers.iter().map(|(name, value)| format!("{name}:{value}\n"));
    let (method, lines, body) = (request.method, String::from_iter(lines), hash(&request.body));
    let canonical = hash(&format!("{method}\n/\n\n{lines}\n{names}\n{body}"));
    let first = Key::new(HMAC_SHA256, format!("AWS4{secret_key}").as_bytes());
    let next = |key, part: &str| Key::new(HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref());
    let key = scope.split('/').fold(first, next);
    let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{canonical}");
    let signature = hex::encode(hmac::sign(&key, signed.as_bytes()));
    let parts =
        format!("Credential={access_key}/{scope}, SignedHeaders={names}, Signature={signature}");
    request.header("authorization", format!("AWS4-HMAC-SHA256 {parts}"))
}

fn hash(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()))
}
