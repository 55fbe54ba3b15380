//! One replica whose time servers send arbitrary responses.
//!
//! Properties checked: no panic, and the replica's estimate of the time is a valid interval, however wide. Many
//! responses echo the request's timestamp, because the replica ignores those that do not.

use crate::host::{assert_running, start};
use arbitrary::{Arbitrary, Unstructured};
use engine::replica::driver::{Input, Output, Setup};
use engine::time::Micros;
use engine::timekeeping::PACKET_BYTES;

const SERVERS: usize = 3;

#[derive(Arbitrary, Debug)]
enum Step {
    /// Time passes, and the replica may send requests.
    Pass { millis: u16 },
    /// A packet arrives from a server's address.
    Answer { server: u8, packet: [u8; PACKET_BYTES], repeats_question: bool, len: u8 },
}

/// Runs this fuzz target on one input.
///
/// # Panics
/// If a checked property is violated.
pub fn run(bytes: &[u8]) {
    let mut steps = Unstructured::new(bytes);
    let mut host = start(1);
    let mut setup = Setup::default();
    setup.time_servers = vec![Micros::from_millis(500); SERVERS];
    host.handle(Input::Start(Box::new(setup)));
    let mut asked = [[0; 8]; SERVERS];
    // Stop when the input is used up: it would otherwise keep yielding default steps forever.
    while !steps.is_empty()
        && let Ok(step) = Step::arbitrary(&mut steps)
    {
        match step {
            Step::Pass { millis } => {
                host.advance(Micros::from_millis(millis.into()));
                host.handle(Input::SteadyClock(host.now.monotonic));
                host.handle(Input::Turn);
                assert_running(&host);
                for output in host.other_outputs.drain(..) {
                    if let Output::TimeRequest { server, datagram } = output {
                        asked[server].copy_from_slice(&datagram[40..]);
                    }
                }
            }
            Step::Answer { server, mut packet, repeats_question, len } => {
                let server = usize::from(server) % SERVERS;
                if repeats_question {
                    packet[0] = packet[0] & !7 | 4;
                    packet[24..32].copy_from_slice(&asked[server]);
                }
                let len = if len < 200 { PACKET_BYTES } else { usize::from(len) % PACKET_BYTES };
                host.handle(Input::TimeResponse { server, datagram: packet[..len].to_vec() });
            }
        }
        let claim = host.replica.time_report(host.now).claim;
        assert!(claim.earliest <= claim.latest, "{claim:?}");
        let _ = host.replica.time_status(host.now);
    }
}
