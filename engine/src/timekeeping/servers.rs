//! The time servers of a node: when each is polled, and their combined claim.
//!
//! Polls rarely and backs off when a server does not answer, as the standard and the operators of public servers
//! require. Never opens a socket. Next: `ntp` for the packets.

use super::TimeEffect;
use super::ntp::{self, Answer};
use super::source::Source;
use crate::hlc::month_end;
use crate::time::Micros;
use crate::time::claim::{Claim, Rate, agree};
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt};

/// The poll interval doubles with each unanswered request, up to this.
const PAUSE_MAX: Micros = Micros::from_secs(1_024);
/// The poll interval doubles with each `RATE` refusal, up to this.
const REFUSED_PAUSE_MAX: Micros = Micros::from_secs(7_200);
/// The reply timeout, measured from the latest request.
const ANSWER_MAX: Micros = Micros::from_secs(5);
/// Extra error around a leap second: a clock may or may not have applied it, and earlier claims are a second off.
const LEAP_MARGIN: Micros = Micros::from_secs(1);
const LEAP_BEFORE: Micros = Micros::from_secs(60);

/// Why a time server that answers is of no use.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum ServerFault {
    /// It has answered `DENY` or `RSTR`.
    #[error("denies access, and will not be queried again until the node restarts")]
    Denied,
    /// It says that it does not know the time, or its answer is implausible.
    #[error("is not synchronised")]
    Unsynchronised,
    /// It serves its own clock, which contradicts the wall clock here.
    #[error("serves an unsynchronised local clock that disagrees with this node's")]
    Undisciplined,
}

#[derive(Clone, Debug)]
struct Server {
    source: Source,
    /// The poll interval while the server answers.
    interval: Micros,
    pause: Micros,
    /// The next poll, on the monotonic clock; `None` after a permanent refusal.
    ask_at: Option<Micros>,
    /// The latest question: its nonce, and when it was sent, on the steady clock.
    asked: Option<(u64, Micros)>,
    unanswered: u32,
    /// The time of an announced leap second; cleared by the first reply after it.
    leap_at: Option<Micros>,
    fault: Option<ServerFault>,
}

impl Server {
    fn is_answering(&self) -> bool {
        self.unanswered == 0 && self.source.is_known()
    }

    fn claim(&self, steady: Micros, rate: &Rate) -> Option<Claim> {
        let claim = self.source.claim(steady, Micros::MAX, rate)?;
        Some(if self.is_leaping(claim.latest) { widened(&claim) } else { claim })
    }

    /// Whether the server's claim may be a second off at `time`, because a leap second is near or just past.
    fn is_leaping(&self, time: Micros) -> bool {
        self.leap_at.is_some_and(|at| time >= at - LEAP_BEFORE)
    }

    /// If `claim` is the first after a leap second, discards the earlier claims and returns true.
    fn leap(&mut self, claim: &Claim) -> bool {
        let has_leapt = self.leap_at.take_if(|at| claim.earliest > *at + LEAP_MARGIN).is_some();
        if has_leapt {
            self.source.forget();
        }
        has_leapt
    }
}

fn widened(claim: &Claim) -> Claim {
    Claim::between(claim.earliest - LEAP_MARGIN, claim.latest + LEAP_MARGIN)
}

/// All time servers of a node.
#[derive(Clone, Debug, Default)]
pub(super) struct Servers {
    servers: Vec<Server>,
}

impl Servers {
    /// Creates one server for each poll interval.
    pub(super) fn new(intervals: impl IntoIterator<Item = Micros>) -> Self {
        let server = |interval: Micros| Server {
            source: Source::default(),
            interval,
            pause: interval,
            ask_at: Some(Micros::ZERO),
            asked: None,
            unanswered: 0,
            leap_at: None,
            fault: None,
        };
        Self { servers: intervals.into_iter().map(server).collect() }
    }

    pub(super) fn len(&self) -> usize {
        self.servers.len()
    }

    pub(super) fn answering(&self) -> usize {
        self.servers.iter().filter(|server| server.is_answering()).count()
    }

    pub(super) fn faults(&self) -> Vec<Option<ServerFault>> {
        self.servers.iter().map(|server| server.fault).collect()
    }

    /// How many servers have not yet shown that they are of no use.
    pub(super) fn usable(&self) -> usize {
        self.servers.iter().filter(|server| server.fault.is_none()).count()
    }

    pub(super) fn next_deadline(&self) -> Option<Micros> {
        self.servers.iter().filter_map(|server| server.ask_at).min()
    }

    /// Polls the servers that are due.
    pub(super) fn ask(
        &mut self,
        monotonic: Micros,
        steady: Micros,
        rng: &mut Xoshiro256PlusPlus,
        effects: &mut Vec<TimeEffect>,
    ) {
        for (number, server) in self.servers.iter_mut().enumerate() {
            if server.ask_at.is_none_or(|at| at > monotonic) {
                continue;
            }
            if server.asked.is_some() {
                server.unanswered += 1;
                server.pause = (server.pause + server.pause).min(PAUSE_MAX.max(server.interval));
            }
            let nonce = rng.next_u64();
            server.asked = Some((nonce, steady));
            // Jitter of a tenth either way keeps nodes from polling in step.
            let tenth = server.pause.0 / 10;
            let pause = server.pause.0 - tenth + rng.random_range(0..=2 * tenth);
            server.ask_at = Some(monotonic + Micros(pause));
            let packet = ntp::question(nonce);
            effects.push(TimeEffect::AskServer { server: number, packet });
        }
    }

    /// Handles a packet from a server's address. Returns whether it is the first reply after a leap second.
    pub(super) fn on_packet(
        &mut self,
        number: usize,
        packet: &[u8],
        steady: Micros,
        wall: &Claim,
        rate: &Rate,
    ) -> bool {
        let Some(server) = self.servers.get_mut(number) else { return false };
        let Some((nonce, asked_at)) = server.asked else { return false };
        let after = steady.since(asked_at);
        if after > ANSWER_MAX {
            return false;
        }
        let Some(answer) = ntp::read(packet, nonce, after, wall.middle(), rate) else {
            return false;
        };
        server.asked = None;
        match answer {
            // Such a server is one more wall clock, and knows no better than this one.
            Answer::Time { claim, is_local: true, .. } if claim.meet(wall).is_none() => {
                (server.unanswered, server.fault) = (1, Some(ServerFault::Undisciplined));
                server.source.forget();
            }
            Answer::Time { claim, has_leap, .. } => {
                server.fault = None;
                (server.unanswered, server.pause) = (0, server.interval);
                let has_leapt = server.leap(&claim);
                server.source.record(steady, claim, true, rate);
                if has_leap {
                    // The server may be ahead, or slow to clear its leap indicator after the month ends.
                    server.leap_at = Some(month_end(claim.middle() - LEAP_BEFORE));
                }
                return has_leapt;
            }
            Answer::Refusal(code) if [*b"DENY", *b"RSTR"].contains(&code) => {
                (server.ask_at, server.fault) = (None, Some(ServerFault::Denied));
                server.unanswered = server.unanswered.max(1);
                server.source.forget();
            }
            Answer::Refusal(code) if code == *b"RATE" => {
                server.interval = (server.interval + server.interval).min(REFUSED_PAUSE_MAX);
                server.pause = server.interval;
                server.ask_at = server.ask_at.map(|at| at + server.interval);
            }
            // The server is reachable and may have the time at the next poll, so do not back off.
            Answer::Refusal(_) | Answer::Unset => {
                server.unanswered = server.unanswered.max(1);
                server.fault = Some(ServerFault::Unsynchronised);
            }
        }
        false
    }

    /// Widens a wall clock's claim by a second while a leap second is near.
    pub(super) fn widen_near_leap(&self, wall: Claim) -> Claim {
        let is_leaping = self.servers.iter().any(|server| server.is_leaping(wall.latest));
        if is_leaping { widened(&wall) } else { wall }
    }

    /// Whether there are several servers, and most of them contradict `other`.
    pub(super) fn are_most_against(&self, other: &Claim, steady: Micros, rate: &Rate) -> bool {
        let claims = self.servers.iter().filter_map(|server| server.claim(steady, rate));
        claims.filter(|claim| claim.meet(other).is_none()).count() > (self.len() / 2).max(1)
    }

    /// The combined claim of all servers.
    pub(super) fn claim(&self, steady: Micros, rate: &Rate) -> Option<Claim> {
        self.survey(steady, rate).0
    }

    /// The combined claim of all servers, and a bitmask of those that contradict it; bit 0 is the first server.
    pub(super) fn survey(&self, steady: Micros, rate: &Rate) -> (Option<Claim>, u8) {
        let claims = self.servers.iter().filter_map(|server| server.claim(steady, rate));
        let claims: Vec<Claim> = claims.collect();
        let Some(all) = agree(&claims, self.servers.len()) else { return (None, 0) };
        let claiming = (0..8).zip(&self.servers).filter(|(_, server)| server.source.has_claims());
        let wrong = claiming.zip(&claims).filter(|(_, claim)| claim.meet(&all).is_none());
        (Some(all), wrong.fold(0, |bits, ((at, _), _)| bits | 1 << at))
    }
}

#[cfg(test)]
mod tests {
    use super::super::ntp::tests::answer;
    use super::*;
    use rand::SeedableRng;

    const RATE: Rate = Rate::unknown(200);
    /// 2026-12-31 23:59:30.
    const NEW_YEARS_EVE: Micros = Micros::from_secs(1_798_761_570);

    /// Servers under test, with a simulated clock that does not drift.
    struct Asked {
        servers: Servers,
        rng: Xoshiro256PlusPlus,
        now: Micros,
    }

    impl Asked {
        fn new(intervals: &[u64]) -> Self {
            let intervals = intervals.iter().copied().map(Micros::from_secs);
            let rng = Xoshiro256PlusPlus::seed_from_u64(1);
            Self { servers: Servers::new(intervals), rng, now: Micros::ZERO }
        }

        /// Polls the due servers; returns the index and nonce of each.
        fn ask(&mut self) -> Vec<(usize, u64)> {
            let mut effects = Vec::new();
            self.servers.ask(self.now, self.now, &mut self.rng, &mut effects);
            let asked = effects.into_iter().map(|effect| match effect {
                TimeEffect::AskServer { server, packet } => {
                    let nonce = packet.last_chunk().copied().map(u64::from_be_bytes);
                    (server, nonce.expect("48 bytes"))
                }
                other => panic!("{other:?}"),
            });
            asked.collect()
        }

        /// Advances to the next poll; returns the seconds elapsed.
        fn wait(&mut self) -> u64 {
            let at = self.servers.next_deadline().expect("somebody is asked");
            let waited = at.since(self.now);
            self.now = at;
            waited.0 / 1_000_000
        }

        fn say(&mut self, server: usize, packet: &[u8]) -> bool {
            self.now = self.now + Micros(20_000);
            let wall = Claim::around(NEW_YEARS_EVE, Micros::from_millis(250));
            self.servers.on_packet(server, packet, self.now, &wall, &RATE)
        }
    }

    #[test]
    fn a_server_that_does_not_answer_is_asked_ever_less_often() {
        let mut asked = Asked::new(&[64]);
        let mut pauses = Vec::new();
        for _ in 0..10 {
            assert_eq!(asked.ask().len(), 1);
            pauses.push(asked.wait());
        }
        assert!((57..=71).contains(&pauses[0]) && (920..=1_127).contains(&pauses[9]), "{pauses:?}");
    }

    #[test]
    fn refusals_are_heeded() {
        let refusal = |nonce, code: &[u8; 4]| {
            let mut packet = answer(nonce, NEW_YEARS_EVE);
            packet[1] = 0;
            packet[12..16].copy_from_slice(code);
            packet
        };
        let mut asked = Asked::new(&[64]);
        let nonce = asked.ask()[0].1;
        asked.say(0, &refusal(nonce, b"RATE"));
        assert!(asked.wait() > 150);
        let nonce = asked.ask()[0].1;
        asked.say(0, &refusal(nonce ^ 1, b"DENY"));
        assert!(asked.servers.next_deadline().is_some(), "anybody could have sent that");
        asked.say(0, &refusal(nonce, b"DENY"));
        assert_eq!(asked.servers.next_deadline(), None);
        assert_eq!(asked.servers.faults(), [Some(ServerFault::Denied)]);
    }

    #[test]
    fn a_server_of_its_own_clock_is_believed_only_if_the_wall_clock_agrees() {
        let mut asked = Asked::new(&[64]);
        for (ahead, fault) in [(0, None), (60, Some(ServerFault::Undisciplined)), (0, None)] {
            let mut packet = answer(asked.ask()[0].1, NEW_YEARS_EVE + Micros::from_secs(ahead));
            packet[12..16].copy_from_slice(&[127, 127, 1, 1]);
            asked.say(0, &packet);
            assert_eq!(asked.servers.faults(), [fault]);
            assert_eq!(asked.servers.claim(asked.now, &RATE).is_some(), fault.is_none());
            asked.wait();
        }
    }

    #[test]
    fn what_a_server_said_before_a_leap_second_counts_until_it_has_answered_after_it_and_no_longer()
    {
        const SECOND: Micros = Micros::from_secs(1);
        let mut asked = Asked::new(&[64]);
        let nonce = asked.ask()[0].1;
        let mut packet = answer(nonce, NEW_YEARS_EVE);
        packet[0] |= 0x40;
        asked.say(0, &packet);
        let claim = |asked: &Asked| asked.servers.claim(asked.now, &RATE).expect("it has answered");
        asked.wait();
        // The last second of the year has come twice meanwhile.
        let truth = NEW_YEARS_EVE + asked.now - SECOND;
        assert!(claim(&asked).allows(truth) && claim(&asked).error() >= SECOND);
        let nonce = asked.ask()[0].1;
        assert!(asked.say(0, &answer(nonce, truth)), "it is the first since");
        assert!(claim(&asked).allows(truth) && claim(&asked).error() < SECOND);
    }

    #[test]
    fn one_of_four_servers_that_lies_is_outvoted_and_a_leap_second_makes_them_careful() {
        let mut asked = Asked::new(&[64; 4]);
        let lie = NEW_YEARS_EVE + Micros::from_secs(100);
        for (server, nonce) in asked.ask() {
            let mut packet = answer(nonce, if server == 2 { lie } else { NEW_YEARS_EVE });
            packet[0] |= if server == 3 { 0x40 } else { 0 };
            asked.say(server, &packet);
        }
        assert_eq!((asked.servers.answering(), asked.servers.len()), (4, 4));
        assert_eq!(asked.servers.survey(asked.now, &RATE).1, 0b100);
        let claim = asked.servers.claim(asked.now, &RATE).expect("three agree");
        let truth = NEW_YEARS_EVE + asked.now;
        assert!(claim.middle().0.abs_diff(truth.0) < 100_000, "{claim:?}");
        assert!(claim.error() < Micros::from_millis(100), "{claim:?}");
        let Asked { servers: Servers { servers }, now, .. } = &asked;
        let claim = |server: &Server| server.source.claim(*now, Micros::MAX, &RATE);
        let middle = claim(&servers[3]).expect("it has answered").middle();
        assert!(servers[3].is_leaping(middle) && !servers[0].is_leaping(middle));
        assert!(!servers[3].is_leaping(middle - Micros::from_secs(60)));
    }
}
