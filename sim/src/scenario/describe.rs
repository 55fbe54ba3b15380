//! Faults in words, for traces and for shrunk scenarios.

use super::{Fault, IoKind, IsolationTrigger, LeaderFault, LogTimeRemedy};
use crate::hardware::damage::Decay;
use core::fmt;

fn list(nodes: &[u64]) -> String {
    Vec::from_iter(nodes.iter().map(|node| format!("n{node}"))).join(", ")
}

const fn leader_fault(kind: LeaderFault) -> &'static str {
    match kind {
        LeaderFault::Crash => "power off the leader",
        LeaderFault::Kill => "kill the leader",
        LeaderFault::Pause => "pause the leader",
        LeaderFault::Isolate => "isolate the leader",
        LeaderFault::IsolateAndCrash => "isolate and then power off the leader",
        LeaderFault::Deafen => "drop messages to the leader",
        LeaderFault::Mute => "drop messages from the leader",
        LeaderFault::Delude => "delay messages to the leader, and then drop those from it,",
    }
}

const fn trigger(event: &IsolationTrigger) -> &'static str {
    match event {
        IsolationTrigger::Elected => "election",
        IsolationTrigger::Committed => "commit",
        IsolationTrigger::JointEntered => "joint consensus",
        IsolationTrigger::SnapshotSent => "InstallSnapshot",
        IsolationTrigger::TransferBegun => "leadership transfer",
    }
}

const fn corruption(how: Decay) -> &'static str {
    match how {
        Decay::Bit => "flip a bit in the log",
        Decay::EntryBit => "flip a bit in a recent entry",
        Decay::Page => "zero a page of the log",
        Decay::Truncation => "truncate a log segment",
        Decay::SnapshotBit => "flip a bit in a snapshot",
        Decay::SnapshotPage => "zero a page of a snapshot",
        Decay::SnapshotTruncation => "truncate a snapshot",
        Decay::File => "delete a log segment or snapshot",
        Decay::Sectors => "make sectors unreadable",
        Decay::IndexBit => "flip a bit in a segment's index",
        Decay::IdentityBit => "flip a bit in the identity file",
        Decay::VoteBit => "flip a bit in the vote file",
    }
}

const fn operations(io: IoKind) -> &'static str {
    match io {
        IoKind::Read => "reads",
        IoKind::Write => "writes",
        IoKind::Sync => "fsyncs",
        IoKind::Metadata => "metadata operations",
    }
}

fn link(round_trip_ms: u64, bytes_per_second: u64) -> String {
    match bytes_per_second {
        0 => format!("round trip {round_trip_ms} ms"),
        _ => format!("round trip {round_trip_ms} ms, {bytes_per_second} bytes/s"),
    }
}

impl fmt::Display for Fault {
    #[rustfmt::skip]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Partition { ref group } => write!(f, "partition {} from the other nodes", list(group)),
            Self::OneWay { from, to } => write!(f, "drop messages from n{from} to n{to}"),
            Self::CutPair { one, other } => write!(f, "drop messages between n{one} and n{other}"),
            Self::Bridge { node } => write!(f, "partition the cluster into halves that both reach n{node}"),
            Self::Chain { ref nodes } => write!(f, "connect only neighbours in the chain {}", list(nodes)),
            Self::Lag { node, by_ms: 0, .. } => write!(f, "stop delaying messages to n{node}"),
            Self::Lag { node, by_ms, for_ms } => write!(f, "delay messages to n{node} by {by_ms} ms, for {for_ms} ms"),
            Self::StrikeLeader { blow, for_ms } => write!(f, "{} for {for_ms} ms", leader_fault(blow)),
            Self::Rejoin { node } => write!(f, "reconnect n{node}"),
            Self::Deafen { node } => write!(f, "drop messages from other nodes to n{node}"),
            Self::Mute { node } => write!(f, "drop messages from n{node} to other nodes"),
            Self::HideFromClients { node } => write!(f, "partition n{node} from the clients"),
            Self::Ambush { ref moments, blink } => {
                let events = Vec::from_iter(moments.iter().map(trigger)).join(", ");
                let action = if blink { "isolate the leader, restart the followers" } else { "isolate the leader" };
                match moments.len() {
                    1 => write!(f, "on the next {events}: {action}"),
                    _ => write!(f, "{action} at each of these events, in order: {events}"),
                }
            }
            Self::Heal => write!(f, "heal all partitions"),
            Self::Crash { node } => write!(f, "power off n{node}"),
            Self::CrashAtWrite { node, operations, for_ms } => {
                write!(f, "power off n{node} for {for_ms} ms, after {operations} disk operations of a write")
            }
            Self::CrashAll => write!(f, "power off all nodes"),
            Self::Kill { node } => write!(f, "kill n{node}"),
            Self::Stop { node } => write!(f, "shut down n{node} gracefully"),
            Self::Restart { node } => write!(f, "start n{node} if it is down"),
            Self::Pause { node } => write!(f, "pause n{node}"),
            Self::Resume { node } => write!(f, "resume n{node}"),
            Self::TurnSlow { node, by_us: 0 } => write!(f, "restore the speed of n{node}'s event loop"),
            Self::TurnSlow { node, by_us } => write!(f, "slow each iteration of n{node}'s event loop by {by_us} µs"),
            Self::TimeServer { ref nodes, by_ms, slew_ppm: 0 } => write!(f, "set the clock skew of {} to {by_ms} ms", list(nodes)),
            Self::TimeServer { ref nodes, by_ms, slew_ppm } => write!(f, "slew the clocks of {} by {by_ms} ms, at {slew_ppm} ppm", list(nodes)),
            Self::WrongTime { walls, by_ms, .. } => {
                write!(f, "set the error of the time servers{} to {by_ms} ms", if walls { " and all wall clocks" } else { "" })
            }
            Self::Outage { for_ms } => write!(f, "power off all nodes, and skip {for_ms} ms"),
            Self::DecideOnTime { decision: LogTimeRemedy::Release } => write!(f, "the operator resumes expiry after a clock jump"),
            Self::DecideOnTime { decision: LogTimeRemedy::Keep } => write!(f, "the operator keeps the messages after a clock jump"),
            Self::DecideOnTime { decision: LogTimeRemedy::Step } => write!(f, "the operator corrects the cluster's clock"),
            Self::ClockJump { node, by_ms } => write!(f, "step n{node}'s wall clock by {by_ms} ms"),
            Self::ClockRate { node, ppm } => write!(f, "set n{node}'s clock drift to {ppm} ppm"),
            Self::ClockFreeze { node } => write!(f, "freeze n{node}'s wall clock"),
            Self::ClockRepair { node } => write!(f, "correct n{node}'s wall clock"),
            Self::DiskSlow { node, by_us } => write!(f, "set the extra latency of n{node}'s disk to {by_us} µs"),
            Self::SlowIo { node, io, delay_ms, for_ms } if delay_ms >= for_ms => write!(f, "hang {} on n{node} for {for_ms} ms", operations(io)),
            Self::SlowIo { node, io, delay_ms, for_ms } => write!(f, "delay {} on n{node} by {delay_ms} ms, for {for_ms} ms", operations(io)),
            Self::DiskError { node } => write!(f, "fail n{node}'s next disk operation"),
            Self::DiskFull { node, room_bytes } => write!(f, "fill n{node}'s disk, leaving {room_bytes} bytes"),
            Self::DiskFree { node } => write!(f, "free space on n{node}'s disk"),
            Self::DiskRot { node, how } => write!(f, "{} on n{node}", corruption(how)),
            Self::CorruptLastWrite { node, .. } => write!(f, "corrupt the last write on n{node}"),
            Self::DiskMisdirect { node } => write!(f, "misdirect a write on n{node} to a wrong offset"),
            Self::DiskLies { node, lies } => write!(f, "make n{node}'s disk {} fsync", if lies { "ignore" } else { "honour" }),
            Self::DiskVanish { node } => write!(f, "erase n{node}'s disk"),
            Self::VolumeLoss { node } => write!(f, "give n{node} an empty volume"),
            Self::VolumeReturn { node } => write!(f, "give n{node} one of its earlier volumes"),
            Self::Send => f.write_str("send a message"),
            Self::LowerBound { ref name, value } => write!(f, "lower the limit {name} to {value}"),
            Self::PeerLinks { round_trip_ms, bytes_per_second, node } => {
                let links = node.map_or("between nodes".to_owned(), |node| format!("of n{node}"));
                write!(f, "links {links}: {}", link(round_trip_ms, bytes_per_second))
            }
            Self::ClientLinks { round_trip_ms, bytes_per_second } => write!(f, "links of clients: {}", link(round_trip_ms, bytes_per_second)),
            Self::DiskReads { bytes_per_second } => write!(f, "disks read {bytes_per_second} bytes/s"),
            Self::WorkPrice { unit_ns } => write!(f, "each unit of work takes {unit_ns} ns of CPU time"),
            Self::OldBuild { node, level, starts } => write!(f, "n{node} runs feature level {level} for {starts} starts"),
            Self::Workload { name } => write!(f, "run the workload `{name}`"),
            Self::PinWorkload { .. } => f.write_str("keep the workload as it was before faults were added"),
            Self::CancelCalls { percent } => write!(f, "cancel up to {percent} % of the clients' calls"),
        }
    }
}
