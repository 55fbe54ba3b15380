//! Time with error bounds: each member's own claim, the voters' combined claim, and which clocks are wrong.
//!
//! Owns the exchange of claims between members, the requests to time servers, and cluster time. Order, elections and
//! exactly-once depend on none of it. Sets no clock. Next: `time_claim` for the intervals, `bounds` for how the log
//! records them, `trust` and `timeline` for leaps, `hlc` for the stamps, and docs/guide/time.md for an overview.

mod bounds;
mod downtime;
mod drift;
mod ntp;
mod servers;
mod source;
mod status;
mod timeline;
mod trust;
mod wait;

pub use crate::time::claim::{Claim, Rate, agree};
pub use bounds::{StampBound, StampBounds};
pub use downtime::Downtime;
pub use ntp::PACKET_BYTES;
pub use servers::ServerFault;
pub(crate) use status::ahead;
pub use status::{MemberTime, TimeStatus, TimelineStatus};
pub use timeline::Supplement;
pub use timeline::{Leap, TimeChange, TimeRequest, Timeline};
pub(crate) use trust::{TOLERANCE, is_exact};
pub(crate) use wait::ClusterTimeWait;

use crate::ids::NodeId;
use crate::probes::Probe;
use crate::time::{Micros, Now};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use drift::Drift;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};
use servers::Servers;
use source::Source;

/// The maximum drift of an uncorrected clock. Crystals stay within half of it; virtual machines add some.
pub const DRIFT_PPM: u32 = 200;
/// The interval at which each member is polled.
const ASK_EVERY: Micros = Micros::from_secs(1);
/// The first retry delay for a member that has not answered yet; it doubles each time.
const ASK_AGAIN_AFTER: Micros = Micros::from_millis(50);
/// The longest retry delay while commands wait for the time.
const ASK_AGAIN_MAX: Micros = Micros::from_millis(400);
/// A member's claims expire after this time.
const MEMBER_AGE_MAX: Micros = Micros::from_secs(10);
/// Up to this distance between an accurate wall clock and a lone time server, a member claims the span of both.
const SMALL_DISPUTE: Micros = Micros::from_secs(2);
/// Cluster time is recomputed at this interval, and aged in between.
const AGREE_EVERY: Micros = Micros::from_millis(50);
/// The steady clock may gain this much on the monotonic clock between two turns, by drift and by being read later.
const READING_JITTER_MAX: Micros = Micros::from_millis(1);

/// A member's report on its clocks.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Report {
    /// The member's own claim, independent of other members.
    pub claim: Claim,
    /// Whether the claim comes from time servers, and not from the assumed accuracy of the wall clock.
    pub is_known: bool,
    /// The wall clock's reading, with its assumed maximum error.
    pub wall: Claim,
    /// The number of configured time servers.
    pub servers: u8,
    /// The number of time servers that answer.
    pub servers_answering: u8,
    /// A bitmask of the servers that contradict the combined claim; bit 0 is the first server.
    pub servers_wrong: u8,
    /// How much faster true time passes than the steady clock, in parts per billion, if measured.
    pub drift_ppb: Option<i32>,
}

/// A timekeeping message between members. Independent of Raft terms.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum TimeMessage {
    /// Requests the receiver's report.
    Question {
        /// A nonce that the answer must echo.
        id: u64,
    },
    /// Answers a question with the sender's report.
    Answer {
        /// The nonce of the question.
        id: u64,
        /// The sender's clocks at the time of answering.
        report: Report,
    },
    /// Precedes the answer of a leader whose log time may differ from cluster time. Since level 11.
    LogTime {
        /// The nonce of the question.
        id: u64,
        /// The log time by which the sender serves, in microseconds.
        micros: u64,
    },
}

/// I/O that timekeeping requests. Best effort: any of it may fail.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum TimeEffect {
    /// Send a message to another member, if it is connected with a protocol that has timekeeping.
    Send {
        /// The receiving member.
        to: NodeId,
        /// The question or answer to send.
        message: TimeMessage,
    },
    /// Send a request to a time server, from a dedicated socket. Pass replies to
    /// [`Replica::on_time_server`](crate::replica::Replica::on_time_server).
    AskServer {
        /// The server's index in the configured list.
        server: usize,
        /// The NTP request.
        packet: [u8; PACKET_BYTES],
    },
}

/// The cluster's time.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct ClusterTime {
    /// Contains true time, if fewer than half of the voters are wrong.
    pub claim: Claim,
    /// Whether a majority of the voters has its time from time servers. Otherwise the claim relies on the assumed
    /// accuracy of wall clocks.
    pub is_known: bool,
    /// The number of voters whose claims were used.
    pub claims: u32,
    /// The total number of voters.
    pub voters: u32,
}

/// Another member.
#[derive(Clone, Debug, Default)]
struct Member {
    source: Source,
    /// The latest question: its number, and when it was sent, on the steady clock.
    asked: Option<(u64, Micros)>,
    ask_at: Micros,
    pause: Micros,
    /// Its latest report, and the steady-clock interval within which it was made.
    last_report: Option<([Micros; 2], Report)>,
}

/// Keeps the time of one member.
#[derive(Clone, Debug)]
pub(crate) struct Timekeeper {
    node: NodeId,
    /// The steady clock minus the monotonic clock; `None` until the first reading.
    steady_ahead: Option<i64>,
    /// The members whose claims make up cluster time.
    voters: Vec<NodeId>,
    members: BTreeMap<NodeId, Member>,
    servers: Servers,
    drift: Drift,
    /// The cluster's time, and when it was made, on the steady clock.
    agreed: (Micros, Option<ClusterTime>),
    /// What the wall clocks said then, if they all contradicted the only time server.
    dissent: Option<Claim>,
    /// The first turn, on the monotonic clock.
    started_at: Option<Micros>,
    /// Whether `agreed` must be recomputed because its inputs changed.
    is_stale: bool,
    rng: Xoshiro256PlusPlus,
    effects: Vec<TimeEffect>,
}

impl Timekeeper {
    pub(crate) fn new(node: NodeId, seed: u64) -> Self {
        Self {
            node,
            steady_ahead: None,
            voters: Vec::new(),
            members: BTreeMap::new(),
            servers: Servers::default(),
            drift: Drift::default(),
            agreed: (Micros::ZERO, None),
            dissent: None,
            started_at: None,
            is_stale: true,
            // Not the stream that elections draw from.
            rng: Xoshiro256PlusPlus::seed_from_u64(seed ^ 0x7469_6d65),
            effects: Vec::new(),
        }
    }

    pub(crate) fn set_servers(&mut self, intervals: impl IntoIterator<Item = Micros>) {
        self.servers = Servers::new(intervals);
        self.drift.forget();
    }

    /// Whether the monotonic clock has stood still since the last reading of the steady clock, as it may during a suspend.
    pub(crate) fn has_monotonic_stopped(&self, now: Now, steady: Micros) -> bool {
        self.is_kept() && steady.since(self.steady(now)) > READING_JITTER_MAX
    }

    /// Records the steady clock's reading at `now`.
    pub(crate) fn note_steady(&mut self, now: Now, steady: Micros) {
        self.steady_ahead =
            Some(steady.0.cast_signed().wrapping_sub(now.monotonic.0.cast_signed()));
    }

    pub(crate) fn steady(&self, now: Now) -> Micros {
        Micros(now.monotonic.0.wrapping_add_signed(self.steady_ahead.unwrap_or(0)))
    }

    /// Whether timekeeping is active, which needs a reading of the steady clock.
    pub(crate) fn is_kept(&self) -> bool {
        self.steady_ahead.is_some()
    }

    fn rate(&self) -> Rate {
        self.drift.measured().unwrap_or(Rate::unknown(DRIFT_PPM))
    }

    /// This member's own claim, and whether it comes from time servers.
    fn own_claim(&self, now: Now) -> (Claim, bool) {
        self.better_claim(now, self.servers.claim(self.steady(now), &self.rate()))
    }

    /// The servers' claim or the wall clock's, and whether it is the servers'.
    fn better_claim(&self, now: Now, of_servers: Option<Claim>) -> (Claim, bool) {
        let wall = self.servers.widen_near_leap(Claim::around(now.wall, now.wall_error));
        let Some(claim) = of_servers else { return (wall, false) };
        // The claim of silent servers widens with age, until the wall clock is more accurate.
        if claim.error() <= wall.error() {
            return (claim, true);
        }
        if claim.meet(&wall).is_some() || !is_exact(&claim, now) {
            return (wall, false);
        }
        // The wall clock may be less accurate than it is said to be, as after a leap second that it has missed.
        if self.servers.are_most_against(&wall, self.steady(now), &self.rate()) {
            Probe("time servers outvote a wall clock that claims to be more accurate").hit();
            (claim, true)
        } else if trust::gap(&claim, &wall) <= SMALL_DISPUTE {
            Probe("a wall clock and a time server that contradict each other are both allowed for")
                .hit();
            (
                Claim::between(claim.earliest.min(wall.earliest), claim.latest.max(wall.latest)),
                false,
            )
        } else {
            (wall, false)
        }
    }

    pub(crate) fn report(&self, now: Now) -> Report {
        let (of_servers, servers_wrong) = self.servers.survey(self.steady(now), &self.rate());
        let (claim, is_known) = self.better_claim(now, of_servers);
        let count = |servers: usize| u8::try_from(servers).unwrap_or(u8::MAX);
        Report {
            claim,
            is_known,
            wall: Claim::around(now.wall, now.wall_error),
            servers: count(self.servers.len()),
            servers_answering: count(self.servers.answering()),
            servers_wrong,
            drift_ppb: self.drift.measured().map(|rate| rate.ahead_ppb),
        }
    }

    /// Sends the requests that are due, and recomputes cluster time if needed. `voters` is empty until the members
    /// agree on a level with timekeeping.
    pub(crate) fn on_turn(&mut self, now: Now, voters: &[NodeId]) {
        if self.steady_ahead.is_none() {
            return;
        }
        let steady = self.steady(now);
        self.started_at.get_or_insert(now.monotonic);
        if self.voters != voters {
            self.voters = voters.to_vec();
            // A former voter is no longer polled, so its deadline would stay due for ever.
            self.members.retain(|node, _| voters.contains(node));
            self.is_stale = true;
        }
        if self.is_stale || steady.since(self.agreed.0) >= AGREE_EVERY {
            self.refresh(now);
        }
        self.servers.ask(now.monotonic, steady, &mut self.rng, &mut self.effects);
        for &to in voters.iter().filter(|voter| **voter != self.node) {
            let member = self.members.entry(to).or_default();
            if member.ask_at > now.monotonic {
                continue;
            }
            let id = self.rng.next_u64();
            member.asked = Some((id, steady));
            member.pause = (member.pause + member.pause).clamp(ASK_AGAIN_AFTER, ASK_EVERY);
            member.ask_at = now.monotonic + member.pause;
            self.effects.push(TimeEffect::Send { to, message: TimeMessage::Question { id } });
        }
    }

    /// Recomputes cluster time.
    pub(crate) fn refresh(&mut self, now: Now) {
        self.agreed = (self.steady(now), self.agree(now, &self.voters, Micros::ZERO));
        self.dissent = self.agreed.1.and_then(|time| self.find_dissent(now, &self.voters, &time));
        self.is_stale = false;
    }

    /// Asks the voters again soon, because commands wait for the time. An open question keeps its time to be answered.
    pub(crate) fn hurry(&mut self, now: Now) {
        for member in self.members.values_mut() {
            let pause = if member.asked.is_some() { ASK_AGAIN_MAX } else { ASK_AGAIN_AFTER };
            member.ask_at = member.ask_at.min(now.monotonic + pause);
        }
    }

    /// Whether a majority of the voters, this member included, has recently reported its time. An answer that was read
    /// after the next question was due does not count: this member was stalled, and the next answer will be more precise.
    pub(crate) fn has_majority_answered(&self, now: Now) -> bool {
        let (steady, rate) = (self.steady(now), self.rate());
        let is_prompt = |member: &&Member| {
            member.last_report.is_some_and(|([asked, read], _)| read.since(asked) <= ASK_EVERY)
        };
        let prompt = self.members.values().filter(is_prompt);
        let claims = prompt.filter_map(|it| it.source.claim(steady, MEMBER_AGE_MAX, &rate));
        claims.count() + usize::from(self.voters.contains(&self.node)) > self.voters.len() / 2
    }

    pub(crate) fn server_faults(&self) -> Vec<Option<ServerFault>> {
        self.servers.faults()
    }

    /// When [`on_turn`](Self::on_turn) is next due, on the monotonic clock.
    pub(crate) fn next_deadline(&self) -> Option<Micros> {
        self.steady_ahead?;
        let members = self.members.values().map(|member| member.ask_at).min();
        members.into_iter().chain(self.servers.next_deadline()).min()
    }

    /// Handles a timekeeping message from another member. Returns the round trip, if the message ends one.
    pub(crate) fn on_message(
        &mut self,
        now: Now,
        from: NodeId,
        message: &TimeMessage,
    ) -> Option<Micros> {
        match message {
            TimeMessage::Question { id } => {
                self.send(from, TimeMessage::Answer { id: *id, report: self.report(now) });
                None
            }
            TimeMessage::Answer { id, report } => self.on_answer(now, from, *id, report),
            TimeMessage::LogTime { .. } => None,
        }
    }

    pub(crate) fn send(&mut self, to: NodeId, message: TimeMessage) {
        self.effects.push(TimeEffect::Send { to, message });
    }

    /// How long ago the open question `id` was sent to `member`.
    pub(crate) fn question_age(&self, now: Now, member: NodeId, id: u64) -> Option<Micros> {
        let (_, asked_at) = self.members.get(&member)?.asked.filter(|it| it.0 == id)?;
        Some(self.steady(now).since(asked_at))
    }

    fn on_answer(&mut self, now: Now, from: NodeId, id: u64, report: &Report) -> Option<Micros> {
        let (steady, rate) = (self.steady(now), self.rate());
        let member = self.members.get_mut(&from)?;
        // Ignore answers to earlier questions: their round trip would be measured from the latest question.
        let (_, asked_at) = member.asked.take_if(|(asked, _)| *asked == id)?;
        let [_, on_the_way] = rate.true_span(steady.since(asked_at));
        let Claim { earliest, latest } = report.claim;
        let claim = Claim::between(earliest, latest + on_the_way);
        member.source.record(steady, claim, report.is_known, &rate);
        member.pause = ASK_EVERY;
        member.ask_at = now.monotonic + ASK_EVERY;
        member.last_report = Some(([asked_at, steady], *report));
        self.is_stale = true;
        Some(steady.since(asked_at))
    }

    /// Handles a packet from a time server's address.
    pub(crate) fn on_server(&mut self, now: Now, server: usize, packet: &[u8]) {
        let (steady, rate) = (self.steady(now), self.rate());
        let wall = self.servers.widen_near_leap(Claim::around(now.wall, now.wall_error));
        if self.servers.on_packet(server, packet, steady, &wall, &rate) {
            // Measured across a leap second, the clock would seem to be slow.
            self.drift.forget();
        }
        if let Some(claim) = self.servers.claim(steady, &rate) {
            self.drift.note(steady, claim);
        }
        self.is_stale = true;
    }

    /// The voters' claims that count, each widened by `margin`, and whether they come from time servers. Each voter reports
    /// only its own: a relayed claim would count as an independent source.
    fn voter_claims(&self, now: Now, voters: &[NodeId], margin: Micros) -> (Vec<Claim>, bool) {
        let (steady, rate) = (self.steady(now), self.rate());
        let claim_of = |voter: &NodeId| {
            if *voter == self.node {
                return Some(self.own_claim(now));
            }
            let source = &self.members.get(voter)?.source;
            Some((source.claim(steady, MEMBER_AGE_MAX, &rate)?, source.is_known()))
        };
        let claims: Vec<(Claim, bool)> = voters.iter().filter_map(claim_of).collect();
        let known = claims.iter().filter(|(_, is_known)| *is_known).count();
        let is_known = known > voters.len() / 2;
        let counting = claims.iter().filter(|(_, known)| *known || !is_known);
        let widened =
            |claim: &Claim| Claim::between(claim.earliest - margin, claim.latest + margin);
        (counting.map(|(claim, _)| widened(claim)).collect(), is_known)
    }

    /// Combines the voters' claims, each widened by `margin`.
    fn agree(&self, now: Now, voters: &[NodeId], margin: Micros) -> Option<ClusterTime> {
        let (counting, is_known) = self.voter_claims(now, voters, margin);
        let count = |voters: usize| u32::try_from(voters).unwrap_or(u32::MAX);
        Some(ClusterTime {
            claim: agree(&counting, voters.len())?,
            is_known,
            claims: count(counting.len()),
            voters: count(voters.len()),
        })
    }

    /// The cluster's time now, if the voters agree on any.
    pub(crate) fn cluster_time(&self, now: Now) -> Option<ClusterTime> {
        let (made_at, agreed) = self.agreed;
        let agreed = agreed?;
        let claim = agreed.claim.aged(self.steady(now).since(made_at), &self.rate());
        Some(ClusterTime { claim, ..agreed })
    }

    pub(crate) fn take_effects(&mut self) -> Vec<TimeEffect> {
        core::mem::take(&mut self.effects)
    }
}

#[cfg(test)]
mod tests;
