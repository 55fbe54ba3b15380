//! Fetches the console's data over HTTP, from whichever node answers.

use crate::cli::inspect::wait_for_connections;
use client::tls::Wire;
use client::{Client, Pass};
use hyper::body::Body;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use node::cli::console::{PATH, SORTS, State};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::pin::Pin;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 64 << 20;
const MESSAGES_SHOWN: usize = 20;
const BODY_BYTES_SHOWN: usize = 1_024;

type FetchError = Box<dyn std::error::Error>;

/// The parameters of a request for the console's state.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct StateQuery {
    pub(super) search: String,
    /// The column to sort queues by, as an index into [`SORTS`].
    pub(super) sort: usize,
    pub(super) reverse: bool,
    pub(super) offset: usize,
    /// The number of queue rows that fit the screen; `None` before the first draw.
    pub(super) max: Option<usize>,
    pub(super) queue: Option<String>,
}

/// The console's state, and the first messages of the selected queue, if any.
pub(super) type FetchedState = (State, Option<Result<Value, String>>);

pub(super) struct Source {
    client: Client,
    pass: Option<Pass>,
    link: Option<Link>,
    /// The node that answered last, which is tried first: each node records its own history, so switching would change
    /// the display.
    node: u64,
}

impl Source {
    pub(super) fn new(client: &Client, pass: Option<Pass>) -> Self {
        Self { client: client.with_timeout(REQUEST_TIMEOUT), pass, link: None, node: 0 }
    }

    pub(super) async fn read(&mut self, wanted: &StateQuery) -> Result<FetchedState, String> {
        if let Some(link) = self.link.take()
            && let Ok(reading) = self.read_from(link, wanted).await
        {
            return Ok(reading);
        }
        let (mut nodes, mut troubles) =
            (wait_for_connections(&self.client).await.nodes, String::new());
        nodes.sort_by_key(|it| it.node.0 != self.node);
        for node in nodes.iter().filter(|it| it.connected).map(|it| it.node) {
            let read = async {
                let url = self
                    .client
                    .admin()
                    .http_url(node)
                    .await?
                    .ok_or("start it with --http HOST:PORT")?;
                let link = timeout(REQUEST_TIMEOUT, Link::open(&url, self.pass.as_ref())).await?;
                self.read_from(link.map_err(|why| format!("{url}: {why}"))?, wanted).await
            };
            match read.await {
                Ok(reading) => return Ok(reading),
                Err(why) => troubles += &format!("; node {node}: {why}"),
            }
        }
        Err(format!("no node serves the console{troubles}"))
    }

    async fn read_from(
        &mut self,
        mut link: Link,
        wanted: &StateQuery,
    ) -> Result<FetchedState, FetchError> {
        let escaped = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
        let StateQuery { search, sort, reverse, offset, max, queue } = wanted;
        let (search, sort, max) = (escaped(search), SORTS[*sort], max.unwrap_or(25));
        let name = escaped(queue.as_deref().unwrap_or_default());
        let target = format!(
            "{PATH}?search={search}&sort={sort}&reverse={reverse}&offset={offset}&max={max}&queue={name}"
        );
        let state: State =
            serde_json::from_value(timeout(REQUEST_TIMEOUT, link.get(&target)).await??)?;
        // A remote node may advertise a loopback address, at which another cluster may listen on this machine.
        if self.client.admin().nodes().cluster.is_some_and(|own| own.to_string() != state.cluster) {
            return Err(format!("{} belongs to another cluster", link.address).into());
        }
        let mut messages = None;
        if queue.is_some() {
            let stale = state.leader.is_none();
            let target = format!(
                "/queues/{name}/messages?max={MESSAGES_SHOWN}&body_max={BODY_BYTES_SHOWN}&stale={stale}"
            );
            messages = Some(
                timeout(REQUEST_TIMEOUT, link.get(&target)).await?.map_err(|why| why.to_string()),
            );
        }
        (self.link, self.node) = (Some(link), state.node);
        Ok((state, messages))
    }
}

/// A connection to one node's HTTP listener.
struct Link {
    sender: SendRequest<String>,
    address: String,
    /// The path prefix of the node's public URL, if it has one.
    base: String,
    pass: Option<Pass>,
}

impl Link {
    async fn open(url: &str, pass: Option<&Pass>) -> Result<Self, FetchError> {
        let url: Uri = url.parse()?;
        let port =
            url.port_u16().unwrap_or(if url.scheme_str() == Some("http") { 80 } else { 443 });
        let address = format!("{}:{port}", url.host().ok_or("the URL has no host")?);
        let base = url.path().trim_end_matches('/').to_owned();
        let stream = TcpStream::connect(&address).await?;
        let wire = match pass {
            Some(pass) => pass.encrypt(stream).await?,
            None => Wire::Plain(stream),
        };
        let (sender, connection) = handshake(TokioIo::new(wire)).await?;
        tokio::spawn(connection);
        Ok(Self { sender, address, base, pass: pass.cloned() })
    }

    async fn get(&mut self, target: &str) -> Result<Value, FetchError> {
        let mut request = Request::get([&self.base, target].concat()).header(HOST, &self.address);
        // Credentials with a client certificate need no token: the client has authenticated in the TLS handshake.
        if let Some(token) = self.pass.as_ref().map(Pass::token).filter(|token| !token.is_empty()) {
            request = request.header(AUTHORIZATION, format!("Bearer {}", *token));
        }
        self.sender.ready().await?;
        let (head, mut body) =
            self.sender.send_request(request.body(String::new())?).await?.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
        {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
            if bytes.len() > ANSWER_BYTES_MAX {
                return Err(format!("the response exceeds {ANSWER_BYTES_MAX} bytes").into());
            }
        }
        let answer: Value = serde_json::from_slice(&bytes)?;
        if !head.status.is_success() {
            return Err(answer["error"].as_str().unwrap_or(head.status.as_str()).into());
        }
        Ok(answer)
    }
}
