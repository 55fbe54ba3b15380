//! The gateway's parsers, for the fuzz targets in fuzz/src, which hold the assertions. Errors are returned as the
//! messages that HTTP callers would get.

pub use crate::aws::fuzzing::{
    decode_receipt, encode_receipt_handle, is_signed_by, json, parse_form, parse_sns_form,
};
pub use crate::rest::fuzzing::{parse_batch_body, parse_handles, parse_parameters, settings};

use crate::proxy::Network;
use crate::proxy::forwarded::Forwarded;
use hyper::HeaderMap;
use std::net::IpAddr;

/// The caller's address, whether it used HTTPS, and the host that it named.
#[must_use]
pub fn parse_forwarded_headers(
    headers: &HeaderMap,
    peer: IpAddr,
    trusted: &[Network],
) -> (Option<IpAddr>, Option<bool>, Option<String>) {
    let Forwarded { client, is_https, host } = Forwarded::of(headers, peer, trusted);
    (client, is_https, host)
}
