//! Edges on real threads and sockets. Their node never starts, so only what the gateway answers by itself is asked.
#![allow(clippy::unwrap_used, reason = "a test may fail")]

use super::*;
use crate::lifecycle::Phase;
use engine::ids::{ClusterId, GroupId, NodeId};
use engine::storage::Identity;
use server::locked::Locked;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const PROBE: &str = "GET /healthz HTTP/1.1\r\n\r\n";
/// Unlike a probe, it needs a regular slot.
const REQUEST: &str = "GET /nothing HTTP/1.1\r\n\r\n";
/// Keeps its connection busy until one more byte comes.
const UNFINISHED: &str =
    "POST /nothing HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n";

struct Running {
    address: SocketAddr,
    config: Config,
    /// The thread that last read the wall clock, as each answer does for its `Date`.
    last_thread: Arc<Locked<String>>,
    _node: (std::net::TcpListener, GatewayHandle),
}

impl Running {
    fn start(threads: usize, descriptors_max: usize) -> Self {
        let node = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let members = vec![(NodeId(1), node.local_addr().unwrap().to_string())];
        let identity = Identity::founder(ClusterId([1; 16]), GroupId(0), NodeId(1), members);
        let stop_delay = Duration::ZERO;
        let config = Config { threads, descriptors_max, stop_delay, ..Config::new(identity, None) };
        let accepting = runtime().unwrap();
        let listener = bind(&accepting, "127.0.0.1:0").unwrap();
        let (address, last_thread) = (listener.local_addr().unwrap(), Arc::<Locked<_>>::default());
        let reader = last_thread.clone();
        let clock = move || {
            *reader.lock() = std::thread::current().name().unwrap().to_owned();
            0
        };
        let ports = Ports::new(listener, [1; 32], Arc::new(clock));
        let handle = spawn_edges(config.clone(), ports, accepting).unwrap();
        Self { address, config, last_thread, _node: (node, handle) }
    }

    /// Opens a connection, and returns it with the thread that has answered `request` on it.
    fn connect(&self, request: &str) -> (TcpStream, String) {
        let stream = TcpStream::connect(self.address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        assert_ne!(exchange(&stream, request), "503");
        (stream, self.last_thread.lock().clone())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.config.lifecycle.advance(Phase::Stopping);
    }
}

/// Writes `request`, reads a whole answer, and returns its status.
fn exchange(mut stream: &TcpStream, request: &str) -> String {
    stream.write_all(request.as_bytes()).unwrap();
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head).unwrap() > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    reader.read_exact(&mut vec![0; length.map_or(0, |it| it.parse().unwrap())]).unwrap();
    head.split(' ').nth(1).expect("an answer has come").to_owned()
}

#[test]
fn connections_are_spread_over_as_many_threads_as_there_are_descriptors_for() {
    for (threads, descriptors_max, used) in [(0, 1_000, 1), (3, 1_000, 3), (8, 300, 2)] {
        let gateway = Running::start(threads, descriptors_max);
        let connections = [PROBE; 6].map(|request| gateway.connect(request));
        for (number, (_, thread)) in connections.iter().enumerate() {
            assert_eq!(*thread, format!("http-{}", number % used));
        }
    }
}

#[test]
fn the_bound_on_connections_is_for_all_threads_and_an_idle_one_gives_way_on_any() {
    for idle in 0..2 {
        let gateway = Running::start(2, 252);
        let connect = |number| gateway.connect(if number == idle { PROBE } else { UNFINISHED });
        let all = Vec::from_iter((0..gateway.config.connections_max()).map(connect));
        // Either thread may get it: the idle connection may close before or after that choice.
        let _newcomer = gateway.connect(REQUEST);
        assert_eq!(all[idle].1, format!("http-{idle}"));
        assert_eq!((&all[idle].0).read(&mut [0]).unwrap(), 0, "it is closed");
        assert_eq!(exchange(&all[1 - idle].0, "x"), "404");
    }
}

#[test]
fn every_thread_finishes_its_requests_after_the_port_has_closed() {
    let gateway = Running::start(3, 1_000);
    let uploads = [UNFINISHED; 3].map(|request| gateway.connect(request).0);
    let (mut idle, _) = gateway.connect(PROBE);
    gateway.config.lifecycle.advance(Phase::Stopping);
    assert_eq!(idle.read(&mut [0]).unwrap(), 0, "idle connections are closed after the port");
    for upload in &uploads {
        assert_eq!(exchange(upload, "x"), "404");
    }
}
