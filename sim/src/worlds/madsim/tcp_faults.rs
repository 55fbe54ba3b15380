//! TCP faults: latency, fragmentation, stalls, resets, half-open connections and bit flips.
//!
//! Puts a proxy (the relay) in front of each node, which runs on the node's machine and dies with its process. All
//! connections pass through it, so unmodified nodes and clients meet faults that madsim's network lacks: latency and
//! rate per link, frames that arrive byte by byte, a reset in mid-frame, a stream that goes silent without closing, and
//! bit flips that pass TCP's checksum. Bytes are never skipped or reordered. Next: `faults` for faults of whole links.

use super::flow_control::WindowReader;
use super::hosts::{address, address_behind_proxy, node_at};
use super::world::MachineHandle;
use crate::scenario::{Link, Network, PoorLink, Scenario, TcpFaultSettings};
use crate::support::streams::Stream;
use crate::support::wire::FifoLink;
use crate::worlds::real_nodes::pause::pause_until;
use bytes::Bytes;
use madsim_tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use madsim_tokio::net::{TcpListener, TcpStream};
use madsim_tokio::sync::mpsc;
use madsim_tokio::time::{Instant, sleep};
use madsim_tokio::{select, try_join};
use std::io;
use std::time::Duration;

/// Bytes read at a time.
const BUFFER_BYTES: usize = 4 * 1024;
/// The payload of one packet, in bytes. A rate-limited link delivers packet by packet.
const PACKET_BYTES: u64 = 1_448;
/// Most chunks of bytes in flight in one direction of a connection; reading pauses at the limit.
const CHUNKS_IN_FLIGHT_MAX: usize = 256;
/// How often a half-open stream checks whether the network was repaired.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Longest delay of a chunk of bytes, in microseconds. Later chunks wait behind it, even after the fault phase.
const DELAY_US_MAX: u64 = 2_000_000;
/// Longest network delay after the fault phase, in microseconds.
const HEALED_DELAY_US_MAX: u64 = 1_000;

/// Whether the scenario has faults that only a proxy in front of each node can inject.
pub(super) fn needs_fault_proxies(scenario: &Scenario) -> bool {
    scenario.streams.are_rough()
        || scenario.network.is_uneven()
        || scenario.performance_model().has_links()
}

/// Proxies connections from a node's public address to the node, for as long as its process runs.
pub(super) async fn run_fault_proxy(port: MachineHandle, life: u64) {
    let listener =
        TcpListener::bind(address(port.node)).await.expect("the address is this machine's own");
    let seed = port.shared.lock().scenario.seed;
    let mut connections = Stream::of(seed ^ life << 32, "streams", port.node);
    loop {
        let Ok((caller, from)) = listener.accept().await else { continue };
        // The task's error needs no handling: both ends see the connection close.
        madsim_tokio::spawn(proxy_connection(
            port.clone(),
            node_at(from.ip()),
            caller,
            connections.next_u64(),
        ));
    }
}

/// Forwards bytes in both directions until one side or a fault closes the connection. `from` is `None` for a client.
async fn proxy_connection(
    port: MachineHandle,
    from: Option<u64>,
    caller: TcpStream,
    seed: u64,
) -> io::Result<()> {
    let MachineHandle { ref shared, node } = port;
    let caller_at = caller.peer_addr()?;
    let callee = TcpStream::connect(address_behind_proxy(node)).await?;
    // Flow control applies only to bytes that a node writes, as caller or as callee.
    let written_there = from.map(|_| WindowReader::new(shared, caller_at));
    let written_back = Some(WindowReader::new(shared, callee.local_addr()?));
    let (from_caller, to_caller) = split(caller);
    let (from_callee, to_callee) = split(callee);
    let Scenario { streams, network, .. } = shared.lock().scenario.clone();
    let pipe = |name, poor: Option<&PoorLink>, reader| Pipe {
        reader,
        ends: (node, from),
        wire: FifoLink::default(),
        port: port.clone(),
        settings: streams.clone(),
        poor: poor.copied(),
        network: network.clone(),
        stream: Stream::new(seed, name),
        flips: Stream::of(seed, name, 1),
    };
    let there = pipe("there", from.and_then(|from| network.poor_link(from, node)), written_there);
    let back = pipe("back", from.and_then(|from| network.poor_link(node, from)), written_back);
    select! {
        biased;
        ended = there.forward(from_caller, to_callee) => ended,
        ended = back.forward(from_callee, to_caller) => ended,
    }
}

/// One direction of a connection.
struct Pipe {
    /// The node to which the proxy forwards.
    port: MachineHandle,
    /// Opens the send window of the writing node as bytes are read.
    reader: Option<WindowReader>,
    settings: TcpFaultSettings,
    network: Network,
    /// The extra latency and loss of this link, if it is worse than the others.
    poor: Option<PoorLink>,
    /// The called node, and the caller if that is a node too.
    ends: (u64, Option<u64>),
    wire: FifoLink,
    stream: Stream,
    /// A separate random stream for bit flips, so that they do not change the other random decisions.
    flips: Stream,
}

impl Pipe {
    /// Forwards bytes in this direction. Bytes in flight still arrive after a normal close, but are dropped if a fault
    /// ends the connection.
    async fn forward(
        self,
        from: impl AsyncRead + Unpin,
        to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (way, pieces) = mpsc::channel(CHUNKS_IN_FLIGHT_MAX);
        try_join!(self.read(from, way), deliver(pieces, to)).map(|_| ())
    }

    async fn read(
        mut self,
        mut from: impl AsyncRead + Unpin,
        way: mpsc::Sender<(Instant, Bytes)>,
    ) -> io::Result<()> {
        // madsim delivers one write per millisecond, so a fast link needs writes larger than a packet.
        let is_thin = self.link().is_some_and(|link| link.transfer_time_us(PACKET_BYTES) > 2_000);
        let mut buffer = vec![0; if is_thin { PACKET_BYTES as usize } else { BUFFER_BYTES }];
        loop {
            let count = from.read(&mut buffer).await?;
            if count == 0 {
                return Ok(());
            }
            self.inject_faults(&mut buffer[..count]).await?;
            self.reader.iter().for_each(|reader| reader.report_read(count));
            let due = Instant::now()
                + Duration::from_micros(self.draw_delay_us() + self.transmission_us(count));
            // Fragmentation is normal for TCP, so it continues after the fault phase.
            let is_cut = count > 1 && self.stream.chance(self.settings.cut_ppm);
            let cut = if is_cut { 1 + self.stream.below(count - 1) } else { count };
            let pieces = [&buffer[..cut], &buffer[cut..count]].into_iter();
            for piece in pieces.filter(|piece| !piece.is_empty()) {
                let piece = Bytes::copy_from_slice(piece);
                way.send((due, piece)).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            }
        }
    }

    /// The rate and round trip of the link, if it has any.
    fn link(&self) -> Option<Link> {
        self.port.shared.lock().physics.link(self.ends.0, self.ends.1)
    }

    /// How long the next bytes take on the link, including the wait behind earlier bytes.
    fn transmission_us(&mut self, bytes: usize) -> u64 {
        let Some(link) = self.link() else { return 0 };
        let world = &mut *self.port.shared.lock();
        let now_us = world.now_us();
        self.wire.enqueue_transfer(now_us, link.transfer_time_us(bytes as u64)).end - now_us
            + link.one_way_latency_us()
    }

    /// The delay of the next bytes. A retransmission after loss costs a round trip, doubled for each further one.
    fn draw_delay_us(&mut self) -> u64 {
        let Network { latency_us_min, mut loss_ppm, mut straggler_ppm, straggler_us_max, .. } =
            self.network;
        if self.port.shared.lock().is_healed {
            return latency_us_min.min(HEALED_DELAY_US_MAX);
        }
        if let Some(poor) = self.poor {
            loss_ppm += poor.loss_ppm;
            straggler_ppm += poor.straggler_ppm;
        }
        let mut way_us = self.network.draw_way_us(self.poor.as_ref(), &mut self.stream);
        if self.stream.chance(straggler_ppm) {
            way_us += self.stream.between(0, straggler_us_max);
        }
        let mut again_us = 2 * way_us.max(1);
        while way_us < DELAY_US_MAX && self.stream.chance(loss_ppm) {
            way_us += again_us;
            again_us *= 2;
        }
        way_us.min(DELAY_US_MAX)
    }

    /// Injects faults into the connection and into the bytes just read.
    async fn inject_faults(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        if self.port.shared.lock().is_healed {
            return Ok(());
        }
        if self.settings.flip(&mut self.flips, bytes) {
            self.port.trace_connection("delivers corrupt data");
        }
        let TcpFaultSettings { reset_ppm, stall_ppm, stall_us_max, half_open_ppm, .. } =
            self.settings;
        if self.stream.chance(reset_ppm) {
            self.port.trace_connection("is reset");
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        if self.stream.chance(stall_ppm) {
            self.port.trace_connection("stalls");
            // The proxy reads nothing during the stall, so the writing node blocks once its send window is full.
            sleep(Duration::from_micros(self.stream.between(0, stall_us_max))).await;
        }
        if self.stream.chance(half_open_ppm) {
            self.port.trace_connection("is half open");
            while !self.port.shared.lock().is_healed {
                sleep(POLL_INTERVAL).await;
            }
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(())
    }
}

/// Writes each chunk of bytes when its delay has passed, in order.
async fn deliver(
    mut pieces: mpsc::Receiver<(Instant, Bytes)>,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    while let Some((due, piece)) = pieces.recv().await {
        pause_until(due).await;
        to.write_all(&piece).await?;
        // madsim sends bytes only on a flush, and delivers them together.
        to.flush().await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::world::SharedWorld;
    use super::*;
    use crate::trace::Trace;
    use madsim::runtime::Runtime;

    #[test]
    fn bits_flip_until_the_network_is_repaired() {
        let mut scenario = Scenario::from_seed(1);
        scenario.streams = TcpFaultSettings { flip_ppm: 1_000_000, ..TcpFaultSettings::default() };
        Runtime::with_seed_and_config(1, madsim::Config::default()).block_on(async {
            let shared = SharedWorld::new(scenario.clone(), Trace::hash_only());
            let mut pipe = Pipe {
                port: MachineHandle { shared: shared.clone(), node: 1 },
                reader: None,
                settings: scenario.streams,
                network: scenario.network,
                poor: None,
                ends: (1, None),
                wire: FifoLink::default(),
                stream: Stream::new(1, "test"),
                flips: Stream::new(1, "flips"),
            };
            let mut bytes = [0; 100];
            pipe.inject_faults(&mut bytes).await.expect("nothing else befalls them");
            assert_ne!(bytes, [0; 100]);
            shared.lock().is_healed = true;
            let arrived = bytes;
            pipe.inject_faults(&mut bytes).await.expect("nothing befalls them");
            assert_eq!(bytes, arrived);
        });
    }
}
