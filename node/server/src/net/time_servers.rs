//! The UDP transport to the time servers.
//!
//! Owns a task per server, which sends the engine's requests from its own socket and forwards the replies. Never looks
//! into a packet. Next: `engine::timekeeping` for when a server is polled, and which replies are trusted.

use crate::log;
use crate::net::connection::Inbound;
use crate::task::AbortOnDrop;
use crate::text::addresses::parse_host_port;
use client::resolver::Resolver;
use engine::time::Micros;
use engine::timekeeping::PACKET_BYTES;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;

/// The default NTP port.
const PORT: u16 = 123;
/// The reply timeout; a later reply would be useless.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of the receive buffer; larger than any reply.
const ANSWER_BYTES_MAX: usize = 512;

/// The poll interval that public servers tolerate.
const DEFAULT_POLL_INTERVAL: Micros = Micros::from_secs(64);
/// The poll interval for a server on this machine. Polls must be 15 seconds apart, and jitter may shorten an interval
/// by a tenth.
const LOCALHOST_POLL_INTERVAL: Micros = Micros::from_secs(17);
/// The domain of the NTP Pool. Volunteers run its servers, and ask simple clients to poll as rarely as
/// `NTP_POOL_POLL_INTERVAL`.
const NTP_POOL_DOMAIN: &str = "pool.ntp.org";
const NTP_POOL_POLL_INTERVAL: Micros = Micros::from_secs(30 * 60);

type Packet = [u8; PACKET_BYTES];

/// The tasks that poll a node's time servers.
#[derive(Debug, Default)]
pub(crate) struct TimeServers {
    tasks: Vec<(mpsc::Sender<Packet>, AbortOnDrop)>,
}

impl TimeServers {
    pub(crate) fn new(servers: &[String], inbox: &mpsc::Sender<Inbound>) -> Self {
        let start = |(server, name): (usize, &String)| {
            let (packets, asked) = mpsc::channel(1);
            let (resolver, inbox) = (Resolver::new(with_port(name)), inbox.clone());
            let task = tokio::spawn(serve(server, resolver, asked, inbox));
            (packets, AbortOnDrop(task))
        };
        Self { tasks: servers.iter().enumerate().map(start).collect() }
    }

    /// Queues a request. Drops it if the previous one is still queued; the engine polls again later.
    pub(crate) fn queue_request(&self, server: usize, packet: Packet) {
        if let Some((packets, _)) = self.tasks.get(server) {
            let _ = packets.try_send(packet);
        }
    }
}

/// The poll interval for the time server with this name.
pub(crate) fn poll_interval(name: &str) -> Micros {
    let (host, _) = split(name);
    let is_near = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let is_of_pool = host.to_ascii_lowercase().ends_with(NTP_POOL_DOMAIN);
    match (is_near, is_of_pool) {
        (true, _) => LOCALHOST_POLL_INTERVAL,
        (_, true) => NTP_POOL_POLL_INTERVAL,
        _ => DEFAULT_POLL_INTERVAL,
    }
}

/// The host and the port of `host`, `host:port`, `::1` or `[::1]:123`.
fn split(name: &str) -> (&str, Option<u16>) {
    let is_bare = name.parse::<Ipv6Addr>().is_ok();
    match parse_host_port(name).ok().filter(|_| !is_bare) {
        Some((host, port)) => (host.trim_matches(['[', ']']), Some(port)),
        None => (name.trim_matches(['[', ']']), None),
    }
}

fn with_port(name: &str) -> String {
    let (host, port) = split(name);
    let port = port.unwrap_or(PORT);
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Whether `name` is a syntactically valid time server address.
pub fn is_valid_server_address(name: &str) -> bool {
    let (host, port) = split(name);
    let is_address = host.parse::<Ipv6Addr>().is_ok();
    !host.is_empty()
        && port != Some(0)
        && (is_address || !host.contains([':', '/', '[', ']']))
        && !host.contains(char::is_whitespace)
}

async fn serve(
    server: usize,
    mut resolver: Resolver,
    mut asked: mpsc::Receiver<Packet>,
    inbox: mpsc::Sender<Inbound>,
) {
    // A name may have several addresses, some of them dead: move to the next after each failure.
    let (mut attempt, mut last_failure) = (0, None);
    while let Some(packet) = asked.recv().await {
        match ask(&mut resolver, attempt, &packet).await {
            Ok(packet) => {
                last_failure = None;
                if inbox.send(Inbound::ServerTime { server, packet }).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                attempt += 1;
                let failure = Some(error.to_string());
                if failure != last_failure {
                    log::warn!(
                        "the time server {} does not answer: {error}; retrying",
                        resolver.name()
                    );
                    last_failure = failure;
                }
            }
        }
    }
}

async fn ask(resolver: &mut Resolver, attempt: usize, packet: &Packet) -> io::Result<Vec<u8>> {
    let addresses = resolver.addresses().await?;
    let address = addresses[attempt % addresses.len()].parse().map_err(io::Error::other)?;
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    // A connected socket reports a closed port, and drops packets from other senders.
    socket.connect(address).await?;
    socket.send(packet).await?;
    let mut answer = vec![0; ANSWER_BYTES_MAX];
    let received = tokio::time::timeout(REPLY_TIMEOUT, async {
        loop {
            // The simulated network does not filter by sender.
            let (len, from) = socket.recv_from(&mut answer).await?;
            if (from.ip(), from.port()) == (address.ip(), address.port()) {
                return io::Result::Ok(len);
            }
        }
    });
    let received = received.await;
    let bytes = received.map_err(|_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("no response for {} s", REPLY_TIMEOUT.as_secs()),
        )
    })??;
    answer.truncate(bytes);
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_server_without_a_port_gets_the_default_port() {
        for (name, expected) in [
            ("time.example", "time.example:123"),
            ("time.example:1123", "time.example:1123"),
            ("127.0.0.1", "127.0.0.1:123"),
            ("::1", "[::1]:123"),
            ("[::1]", "[::1]:123"),
            ("[::1]:11123", "[::1]:11123"),
        ] {
            assert_eq!(with_port(name), expected);
            assert!(is_valid_server_address(name), "{name}");
        }
        for name in ["", "a b", "ntp://time.example", "time.example:0", ":123", "a:b:c"] {
            assert!(!is_valid_server_address(name), "{name}");
        }
    }

    #[test]
    fn poll_intervals_respect_the_limits_of_each_kind_of_server() {
        let seconds = |name| poll_interval(name).0 / 1_000_000;
        let names = ["127.0.0.1:11123", "localhost", "time.example", "2.de.POOL.ntp.org"];
        assert_eq!(names.map(seconds), [17, 17, 64, 1_800]);
    }
}
