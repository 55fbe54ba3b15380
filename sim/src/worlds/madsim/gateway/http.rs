//! A minimal HTTP/1.1 client, so that simulated clients can stall or hang up after any byte.

use super::super::hosts::http_address;
use client::Pass;
use client::tls::Wire;
use madsim_tokio::io::{AsyncReadExt, AsyncWriteExt};
use madsim_tokio::net::TcpStream;
use std::fmt::Write;
use std::io::{self, ErrorKind};

const HEADERS_MAX: usize = 32;
const READ_BYTES: usize = 4 * 1024;

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: &'static str,
    /// The path with its query.
    pub(super) target: String,
    /// The request headers, with lower-case names.
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: String,
}

impl Request {
    pub(super) fn new(method: &'static str, target: impl Into<String>, body: String) -> Self {
        Self { method, target: target.into(), headers: Vec::new(), body }
    }

    pub(super) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Adds the `Host` header for a node.
    pub(super) fn with_host_of(self, node: u64) -> Self {
        self.header("host", http_address(node))
    }

    /// Adds the bearer token of these credentials, if there are any.
    pub(super) fn with_bearer_token(self, pass: Option<&Pass>) -> Self {
        match pass {
            Some(pass) => self.header("authorization", format!("Bearer {}", *pass.token())),
            None => self,
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut text = format!("{} {} HTTP/1.1\r\n", self.method, self.target);
        for (name, value) in &self.headers {
            write!(text, "{name}: {value}\r\n").expect("a string takes any text");
        }
        format!("{text}content-length: {}\r\n\r\n{}", self.body.len(), self.body).into_bytes()
    }
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    /// Whether the response has `Connection: close`.
    pub(super) closes: bool,
    pub(super) body: String,
}

/// A connection to a gateway. Dropping it closes the socket.
#[derive(Debug)]
pub(super) struct Connection(Wire);

impl Connection {
    /// Connects to a node's gateway; with TLS if there are credentials, trusting their certificate authority.
    pub(super) async fn open(node: u64, pass: Option<&Pass>) -> io::Result<Self> {
        Self::open_at(http_address(node), pass).await
    }

    pub(super) async fn open_at(address: String, pass: Option<&Pass>) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        Ok(Self(match pass {
            Some(pass) => pass.encrypt(stream).await?,
            None => Wire::Plain(stream),
        }))
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes).await?;
        self.0.flush().await
    }

    pub(super) async fn exchange(&mut self, request: &Request) -> io::Result<Response> {
        self.write(&request.encode()).await?;
        self.read().await
    }

    /// Reads one response.
    ///
    /// # Panics
    /// If the response is not HTTP with a content length and a text body; the gateway sends no other kind in these
    /// tests.
    pub(super) async fn read(&mut self) -> io::Result<Response> {
        let mut bytes = Vec::new();
        loop {
            bytes.reserve(READ_BYTES);
            if self.0.read_buf(&mut bytes).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            if let Some(response) = parse(&bytes) {
                return Ok(response);
            }
        }
    }
}

/// Parses an HTTP response; `None` if it is not complete yet.
fn parse(bytes: &[u8]) -> Option<Response> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(head_bytes) = head.parse(bytes).expect("gateways speak HTTP")
    else {
        return None;
    };
    let header = |name: &str| {
        let found = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
        found.and_then(|header| str::from_utf8(header.value).ok())
    };
    let length = header("content-length").and_then(|text| text.parse::<usize>().ok());
    let body = bytes.get(head_bytes..head_bytes + length.expect("responses say their length"))?;
    Some(Response {
        status: head.code?,
        closes: header("connection") == Some("close"),
        body: str::from_utf8(body).expect("responses are text").to_owned(),
    })
}
