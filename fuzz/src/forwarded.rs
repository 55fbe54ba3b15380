//! Fuzzes the parsing of the `Forwarded` and `X-Forwarded-*` headers, and of the proxy settings.
//!
//! Properties checked: headers from an untrusted peer are ignored. Whatever a caller writes into the headers, it cannot
//! spoof its address, scheme or host through the trusted proxies that append to them. A public URL survives printing
//! and parsing.

use crate::http::{damage, text};
use arbitrary::{Result, Unstructured};
use gateway::fuzzing::parse_forwarded_headers;
use gateway::{Network, PublicUrl};
use hyper::header::{HeaderMap, HeaderValue};
use std::net::IpAddr;

const FORWARDING_HEADERS: [&str; 4] =
    ["forwarded", "x-forwarded-for", "x-forwarded-proto", "x-forwarded-host"];
const FORGED_HEADER_VALUES: [&str; 4] =
    ["for=10.0.0.9;proto=https;host=forged", "10.0.0.9", "https", "forged"];

/// Runs this fuzz target on one input.
///
/// # Panics
/// If a checked property is violated.
pub fn run(bytes: &[u8]) {
    check_settings_parsing(bytes);
    let _exhausted = check_forwarded_headers(&mut Unstructured::new(bytes));
}

fn check_settings_parsing(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let _ = text.parse::<Network>();
    if let Ok(url) = text.parse::<PublicUrl>() {
        // The console's page and the OpenAPI document embed the URL without escaping.
        assert!(!url.to_string().contains(['"', '<', '\\', '&', ' ']), "{url}");
        assert_eq!(url.to_string().parse(), Ok(url));
    }
}

fn check_forwarded_headers(input: &mut Unstructured<'_>) -> Result<()> {
    let trusted: [Network; 1] = ["10.0.0.0/8".parse().expect("it is a network")];
    let caller = match input.arbitrary()? {
        true => IpAddr::from([192, 0, 2, input.arbitrary()?]),
        false => IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, input.arbitrary()?]),
    };
    let (is_standard, inner_proxies) = (input.arbitrary::<bool>()?, input.int_in_range(0..=2)?);
    let (mut headers, mut has_other_kind) = (HeaderMap::new(), false);
    for (name, forged) in FORWARDING_HEADERS.into_iter().zip(FORGED_HEADER_VALUES) {
        if let (true, Ok(value)) =
            (input.arbitrary()?, HeaderValue::from_bytes(&damage(input, forged)?))
        {
            has_other_kind |= (name == "forwarded") != is_standard;
            headers.insert(name, value);
        }
    }
    assert_eq!(parse_forwarded_headers(&headers, caller, &trusted), (None, None, None));

    let is_joined = input.arbitrary()?;
    let inner = std::iter::repeat_n((IpAddr::from([10, 0, 0, 2]), "https", "inner"), inner_proxies);
    for (address, scheme, host) in [(caller, "http", "mq.test")].into_iter().chain(inner) {
        let node =
            if address.is_ipv6() { format!("\"[{address}]:4711\"") } else { address.to_string() };
        let entries = [
            format!("for={node};proto={scheme};host={host}"),
            address.to_string(),
            scheme.into(),
            host.into(),
        ];
        for (name, entry) in FORWARDING_HEADERS
            .into_iter()
            .zip(entries)
            .filter(|it| (it.0 == "forwarded") == is_standard)
        {
            let before = if is_joined { headers.remove(name) } else { None };
            let line = before.map_or(entry.clone().into_bytes(), |it| {
                [it.as_bytes(), b", ", entry.as_bytes()].concat()
            });
            headers.append(name, HeaderValue::from_bytes(&line).expect("its parts were valid"));
        }
    }
    let (client, is_https, host) =
        parse_forwarded_headers(&headers, [10, 0, 0, 1].into(), &trusted);
    // A forged header of a kind that the proxies do not write may leave the client's address, scheme or host unknown,
    // but never wrong.
    let is_true =
        [client.map(|it| it == caller), is_https.map(|it| !it), host.map(|it| it == "mq.test")];
    assert!(is_true.iter().all(|it| it.unwrap_or(has_other_kind)), "{is_true:?} from {headers:?}");

    check_settings_parsing(&damage(input, "https://[::1]:8443/mq/a")?);
    check_settings_parsing(format!("http://a{}", text(input)?).as_bytes());
    Ok(())
}
