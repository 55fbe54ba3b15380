//! The faults that can be injected into a cluster.
//!
//! Owns the list of faults and their names in scenario files. Next: `plan` for their schedule, and
//! `injector` for how they are injected.

use super::WorkloadKind;
use super::pinned::FaultOutlook;
use crate::hardware::damage::Decay;
use engine::timekeeping::TimeRequest;
use serde::{Deserialize, Serialize};

/// A fault and its time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimedFault {
    /// Milliseconds from the start, below [`Scenario::faults_ms`](super::Scenario::faults_ms).
    pub at_ms: u64,
    /// The fault to inject.
    #[serde(flatten)]
    pub fault: Fault,
}

/// A fault, or the repair of one. Injecting a fault that is already in force has no effect, nor has repairing something
/// that is not broken.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Fault {
    /// Cuts all links between the nodes in `group` and the other nodes.
    Partition {
        /// Nodes on one side.
        group: Vec<u64>,
    },
    /// Cuts a link in one direction only.
    OneWay {
        /// The sender whose messages do not arrive.
        from: u64,
        /// The node that does not receive the sender's messages.
        to: u64,
    },
    /// Cuts the link between two nodes in both directions.
    CutPair {
        /// The node at one end of the link.
        one: u64,
        /// The node at the other end.
        other: u64,
    },
    /// Partitions the other nodes into two halves by id. This node stays connected to both halves.
    Bridge {
        /// The node that connects the halves.
        node: u64,
    },
    /// Each listed node stays connected only to its neighbours in the list.
    Chain {
        /// The nodes in chain order; other nodes are unaffected.
        nodes: Vec<u64>,
    },
    /// Delays a node's incoming messages, like a queue that fills up: the delay grows as fast as time passes, up to
    /// `by_ms`. Outgoing messages are unaffected.
    #[serde(rename = "delay_inbound", alias = "lag")]
    Lag {
        /// The id of the affected node.
        node: u64,
        /// Longest delay, in milliseconds.
        by_ms: u64,
        /// Duration in milliseconds; messages in flight at the end still arrive late.
        for_ms: u64,
    },
    /// Applies a fault to the current leader for a while, to provoke bugs around elections. Has no effect without a
    /// leader.
    #[serde(rename = "leader_fault", alias = "strike_leader")]
    StrikeLeader {
        /// The fault to apply to the leader.
        #[serde(rename = "kind", alias = "blow")]
        blow: LeaderFault,
        /// For how long, milliseconds.
        for_ms: u64,
    },
    /// Restores all links of a node, and ends its lag.
    Rejoin {
        /// The id of the affected node.
        node: u64,
    },
    /// Cuts the links from all other nodes to this node; its outgoing messages still arrive.
    #[serde(rename = "drop_inbound", alias = "deafen")]
    Deafen {
        /// The id of the affected node.
        node: u64,
    },
    /// Cuts the links from this node to all other nodes; it still receives their messages.
    #[serde(rename = "drop_outbound", alias = "mute")]
    Mute {
        /// The id of the affected node.
        node: u64,
    },
    /// Cuts the links between a node and all clients.
    HideFromClients {
        /// The id of the affected node.
        node: u64,
    },
    /// Event-triggered isolation of leaders: for each trigger in `moments` in turn, waits until it occurs at a leader,
    /// then isolates that leader and repairs all other links. Elections in quick succession, with little replication,
    /// are Raft's hardest case (§5.4.2, Figure 8).
    #[serde(rename = "isolate_leader_on", alias = "ambush")]
    Ambush {
        /// The events that trigger the isolation of a leader, in order.
        #[serde(rename = "events", alias = "moments")]
        moments: Vec<IsolationTrigger>,
        /// Whether, at each trigger, the followers also lose power and restart at once, while the network redelivers
        /// recent messages.
        #[serde(rename = "restart_followers", alias = "blink")]
        blink: bool,
    },
    /// All links work again.
    #[serde(deserialize_with = "no_fields")]
    Heal,
    /// A power failure: the process dies, and any unsynced write may be dropped.
    Crash {
        /// The id of the affected node.
        node: u64,
    },
    /// A power failure during the node's next write job, after the job has performed `operations` disk operations. If
    /// that is the whole job, the job completes, but the node crashes before it sees the completion.
    CrashAtWrite {
        /// The id of the affected node.
        node: u64,
        /// How many of the job's disk operations complete before the power fails.
        operations: u64,
        /// Time until the restart, in milliseconds.
        for_ms: u64,
    },
    /// All nodes lose power in the same instant.
    #[serde(deserialize_with = "no_fields")]
    CrashAll,
    /// The process is killed but the machine stays up, so unsynced writes survive.
    Kill {
        /// The id of the affected node.
        node: u64,
    },
    /// Asks the process to shut down gracefully, as SIGTERM does. Only the madsim and gateway runners let it finish;
    /// the others kill it.
    Stop {
        /// The id of the affected node.
        node: u64,
    },
    /// A crashed node comes back.
    Restart {
        /// The id of the affected node.
        node: u64,
    },
    /// Stops the process (SIGSTOP). Its clocks keep running and its inputs queue up.
    Pause {
        /// The id of the affected node.
        node: u64,
    },
    /// Resumes a paused process.
    Resume {
        /// The id of the affected node.
        node: u64,
    },
    /// Slows down each iteration of a node's event loop, as CPU starvation or overload does.
    #[serde(rename = "slow_event_loop", alias = "turn_slow")]
    TurnSlow {
        /// The id of the affected node.
        node: u64,
        /// Extra microseconds per loop iteration; 0 ends the fault.
        by_us: u64,
    },
    /// A time server reports a wrong time, and its clients adopt it.
    TimeServer {
        /// The nodes that synchronise their clocks with this time server.
        nodes: Vec<u64>,
        /// Offset from true time in milliseconds, negative if behind; 0 ends the fault.
        by_ms: i64,
        /// The rate at which the nodes' clocks slew to the server's time, in parts per million; 0 makes them jump.
        slew_ppm: u32,
    },
    /// All time servers report the same wrong time. Before this fault, the scenario's servers are all correct.
    WrongTime {
        /// The number of time servers that the nodes use. Only the value in the scenario's first `WrongTime` fault
        /// counts.
        servers: u64,
        /// Whether all nodes' wall clocks show the wrong time too.
        #[serde(rename = "wall_clocks", alias = "walls")]
        walls: bool,
        /// Offset from true time in milliseconds, negative if behind; 0 ends the fault.
        by_ms: i64,
    },
    /// All nodes lose power and true time jumps ahead, as if an old backup were restored.
    Outage {
        /// How much time passes, in milliseconds.
        for_ms: u64,
    },
    /// The operator asks the leader, if there is one, to set log time or to resume message expiry, which is suspended
    /// after a large jump of log time.
    #[serde(rename = "correct_time", alias = "decide_on_time")]
    DecideOnTime {
        /// What the operator asks for.
        decision: LogTimeRemedy,
    },
    /// The wall clock jumps.
    ClockJump {
        /// The id of the affected node.
        node: u64,
        /// The size of the jump in milliseconds; negative for a jump back.
        by_ms: i64,
    },
    /// The node's wall clock and monotonic clock both run faster or slower than true time.
    ClockRate {
        /// The id of the affected node.
        node: u64,
        /// The drift in parts per million, negative for a slow clock; above -1,000,000.
        ppm: i64,
    },
    /// The wall clock stands still.
    ClockFreeze {
        /// The id of the affected node.
        node: u64,
    },
    /// Resets the node's wall clock to true time.
    ClockRepair {
        /// The id of the affected node.
        node: u64,
    },
    /// Adds latency to all later disk jobs of a node.
    DiskSlow {
        /// The id of the affected node.
        node: u64,
        /// Extra microseconds; 0 ends the fault.
        by_us: u64,
    },
    /// The next write or sync fails.
    DiskError {
        /// The id of the affected node.
        node: u64,
    },
    /// The disk is almost full. A write that needs more space writes what fits, and then fails.
    DiskFull {
        /// The id of the affected node.
        node: u64,
        /// The remaining free space, in bytes.
        #[serde(default)]
        room_bytes: u64,
    },
    /// Ends [`Fault::DiskFull`]: the disk has free space again.
    DiskFree {
        /// The id of the affected node.
        node: u64,
    },
    /// Corrupts bytes on disk, if the [damage budget](crate::damage_budget) allows it.
    #[serde(rename = "disk_corruption", alias = "disk_rot")]
    DiskRot {
        /// The id of the affected node.
        node: u64,
        /// The kind of damage.
        how: Decay,
    },
    /// Misdirects one write to a wrong disk offset: the next write that the [damage budget](crate::damage_budget)
    /// allows to be damaged.
    #[serde(rename = "misdirected_write", alias = "disk_misdirect")]
    DiskMisdirect {
        /// The id of the affected node.
        node: u64,
    },
    /// Turns on or off a fault in which syncs report success without doing anything. Such a machine loses power only if
    /// the [damage budget](crate::damage_budget) allows it; otherwise its process is killed.
    #[serde(rename = "ignore_fsync", alias = "disk_lies")]
    DiskLies {
        /// The id of the affected node.
        node: u64,
        /// True starts the fault, false ends it.
        #[serde(rename = "enabled", alias = "lies")]
        lies: bool,
    },
    /// The machine goes down and its disk is replaced with an empty one, if the
    /// [damage budget](crate::damage_budget) allows it.
    #[serde(rename = "disk_loss", alias = "disk_vanish")]
    DiskVanish {
        /// The id of the affected node.
        node: u64,
    },
    /// A [whole-run setting](Self::is_whole_run_setting): lowers one of the code's size or work limits, on all nodes.
    LowerBound {
        /// The bound's name, as `sim run --coverage` lists it.
        name: String,
        /// The bound's lowered value.
        value: u64,
    },
    /// A [whole-run setting](Self::is_whole_run_setting): the round-trip time and bandwidth of each connection between
    /// nodes.
    PeerLinks {
        /// The round trip of an idle connection, in milliseconds.
        round_trip_ms: u64,
        /// The rate in each direction; 0 for no limit.
        bytes_per_second: u64,
        /// If set, only this node's links are affected; otherwise those of all nodes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<u64>,
    },
    /// A [whole-run setting](Self::is_whole_run_setting): the round-trip time and bandwidth of each client connection.
    ClientLinks {
        /// The round trip of an idle connection, in milliseconds.
        round_trip_ms: u64,
        /// The rate in each direction; 0 for no limit.
        bytes_per_second: u64,
    },
    /// A [whole-run setting](Self::is_whole_run_setting): the read bandwidth of each disk. Transfer time adds to its
    /// latency.
    DiskReads {
        /// The rate, which all reads of a node share; 0 for no limit.
        bytes_per_second: u64,
    },
    /// A [whole-run setting](Self::is_whole_run_setting): each iteration of a node's event loop takes time in
    /// proportion to its work.
    #[serde(rename = "cpu_cost", alias = "work_price")]
    WorkPrice {
        /// The time that one unit of work takes, in nanoseconds. A unit is roughly the handling of one stored message.
        unit_ns: u64,
    },
    /// Corrupts the last write to the log of a stopped node, if another voter has an intact copy of its entries.
    CorruptLastWrite {
        /// The id of the affected node.
        node: u64,
        /// The offset in the write, modulo its length.
        byte: u64,
        /// Whether the sector with that byte becomes zeros. Otherwise one bit flips.
        blanks_sector: bool,
    },
    /// A [whole-run setting](Self::is_whole_run_setting): a node begins with an older build. In a scenario that has one
    /// of these, all other nodes run the newest, whatever the seed. Of several for one node, each applies after those with
    /// fewer starts. A lower level is a rollback, which needs a node that has it for 100 starts, and no operator.
    OldBuild {
        /// The id of the affected node.
        node: u64,
        /// The feature level of the older build.
        level: u16,
        /// How many times the node starts with it.
        starts: u64,
    },
    /// One kind of disk operation is slow on a node. With a delay of at least `for_ms`, those operations hang until the
    /// fault ends.
    SlowIo {
        /// The id of the affected node.
        node: u64,
        /// The affected operations.
        io: IoKind,
        /// The extra latency of each, in milliseconds.
        delay_ms: u64,
        /// Duration in milliseconds. The fault ends with the fault phase at the latest.
        for_ms: u64,
    },
    /// A [whole-run setting](Self::is_whole_run_setting): one of the [workloads](super::Scenario::workloads). A file
    /// lists them in its field `workloads`.
    Workload {
        /// What the clients do.
        name: WorkloadKind,
    },
    /// A [whole-run setting](Self::is_whole_run_setting) of the madsim world: during the fault phase, clients drop the
    /// futures of their calls at random await points.
    CancelCalls {
        /// The share of the calls that are meant to be dropped. Some complete first.
        percent: u8,
    },
    /// A [whole-run setting](Self::is_whole_run_setting), which the playground writes: the workloads do not adapt to the
    /// faults that were added since.
    PinWorkload {
        /// What they derived from the original faults.
        outlook: FaultOutlook,
    },
    /// In the lockstep world with the workload `operations`: the first client sends one more message to `q0`.
    #[serde(deserialize_with = "no_fields")]
    Send,
    /// With the workload `volumes`: the machine loses power, and its volume is exchanged for an empty one.
    VolumeLoss {
        /// The number of the affected machine.
        node: u64,
    },
    /// As [`Fault::VolumeLoss`], but the machine gets back one of the volumes that it has lost.
    VolumeReturn {
        /// The number of the affected machine.
        node: u64,
    },
}

/// A kind of disk operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum IoKind {
    /// Reading a file.
    Read,
    /// Writing to a file.
    Write,
    /// An fsync of a file or of the directory.
    Sync,
    /// Truncating, renaming or deleting a file, or asking for the free space.
    Metadata,
}

/// An operator's response to a wrong or jumped log time; see [`TimeRequest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LogTimeRemedy {
    /// Resume expiry, counting the jump of log time towards message age: messages that are now too old are dropped.
    Release,
    /// Resume expiry without counting the jump of log time: message ages restart at the end of the jump.
    Keep,
    /// Set log time to the cluster's time.
    Step,
}

impl From<LogTimeRemedy> for TimeRequest {
    fn from(decision: LogTimeRemedy) -> Self {
        match decision {
            LogTimeRemedy::Release => Self::Release,
            LogTimeRemedy::Keep => Self::Keep,
            LogTimeRemedy::Step => Self::Step,
        }
    }
}

/// An event during a leader's term at which [`Fault::Ambush`] can isolate it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IsolationTrigger {
    /// A leader has just been elected.
    Elected,
    /// A leader other than the one that was isolated last has just committed something.
    Committed,
    /// A leader has just begun the joint phase of a membership change.
    JointEntered,
    /// A leader has just sent a piece of a snapshot.
    SnapshotSent,
    /// A leader has just told another node to take over the leadership.
    TransferBegun,
}

/// A fault that is applied to the current leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaderFault {
    /// As [`Fault::Crash`].
    Crash,
    /// As [`Fault::Kill`].
    Kill,
    /// As [`Fault::Pause`].
    Pause,
    /// Cut off from all nodes, but not from clients.
    Isolate,
    /// Cut off from all nodes, and crashed halfway through the fault, with entries that no other node has.
    IsolateAndCrash,
    /// As [`Fault::Deafen`].
    #[serde(rename = "drop_inbound", alias = "deafen")]
    Deafen,
    /// As [`Fault::Mute`].
    #[serde(rename = "drop_outbound", alias = "mute")]
    Mute,
    /// Creates a stale leader. Its incoming messages are increasingly delayed, and halfway through the fault its
    /// outgoing links are cut. The other nodes then elect a new leader, while delayed responses make the old one
    /// believe that it still leads.
    #[serde(rename = "make_stale", alias = "delude")]
    Delude,
}

impl LeaderFault {
    /// Expands this into the faults that affect `node` and that later repair it, each with its delay in milliseconds.
    #[must_use]
    pub fn against(self, node: u64, for_ms: u64) -> Vec<(u64, Fault)> {
        let (strike, end) = match self {
            Self::Crash => (Fault::Crash { node }, Fault::Restart { node }),
            Self::Kill => (Fault::Kill { node }, Fault::Restart { node }),
            Self::Pause => (Fault::Pause { node }, Fault::Resume { node }),
            Self::Isolate => (Fault::Partition { group: vec![node] }, Fault::Rejoin { node }),
            Self::IsolateAndCrash => {
                return vec![
                    (0, Fault::Partition { group: vec![node] }),
                    (for_ms / 2, Fault::Crash { node }),
                    (for_ms, Fault::Rejoin { node }),
                    (for_ms, Fault::Restart { node }),
                ];
            }
            Self::Deafen => (Fault::Deafen { node }, Fault::Rejoin { node }),
            Self::Mute => (Fault::Mute { node }, Fault::Rejoin { node }),
            Self::Delude => {
                let by_ms = for_ms / 2;
                let lag = Fault::Lag { node, by_ms, for_ms };
                return vec![
                    (0, lag),
                    (by_ms, Fault::Mute { node }),
                    (for_ms, Fault::Rejoin { node }),
                ];
            }
        };
        vec![(0, strike), (for_ms, end)]
    }
}

/// The clock jumps or rate changes that move the clocks of `nodes` to a time server's time, each with its delay in
/// milliseconds.
#[must_use]
pub fn follow_time_server(nodes: &[u64], by_ms: i64, slew_ppm: u32) -> Vec<(u64, Fault)> {
    let mut steps = Vec::new();
    for node in nodes.iter().copied() {
        if slew_ppm == 0 || by_ms == 0 {
            steps.push((0, Fault::ClockRate { node, ppm: 0 }));
            steps.push((0, Fault::ClockRepair { node }));
            steps.push((0, Fault::ClockJump { node, by_ms }));
            continue;
        }
        let ppm = i64::from(slew_ppm) * by_ms.signum();
        let takes_ms = by_ms.unsigned_abs().saturating_mul(1_000_000) / u64::from(slew_ppm);
        steps.push((0, Fault::ClockRate { node, ppm }));
        steps.push((takes_ms, Fault::ClockRate { node, ppm: 0 }));
    }
    steps
}

/// Serde would ignore the fields of a variant that has none.
fn no_fields<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<(), D::Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct NoFields {}
    NoFields::deserialize(deserializer).map(drop)
}

impl Fault {
    /// The longest time by which this fault moves a clock or delays something, in milliseconds.
    pub(super) fn longest_shift_ms(&self) -> u64 {
        let fields = serde_json::to_value(self).expect("a fault is an object");
        // Every other `for_ms` ends with the faults.
        let length = if matches!(self, Self::Outage { .. }) { "for_ms" } else { "delay_ms" };
        let size = |key| fields[key].as_u64().or(fields[key].as_i64().map(i64::unsigned_abs));
        size(length).max(size("by_ms")).max(size("by_us").map(|us| us / 1_000)).unwrap_or(0)
    }

    /// The name in scenario files.
    #[cfg_attr(any(feature = "sim", not(feature = "processes")), allow(dead_code))]
    pub(crate) fn name(&self) -> String {
        let fields = serde_json::to_value(self).expect("a fault is an object");
        fields["fault"].as_str().unwrap_or_default().to_owned()
    }

    /// Whether this is a condition (a setting listed among the faults): it applies to the whole run regardless of its
    /// time, and is never repaired. Runners read conditions when they start.
    #[must_use]
    pub const fn is_whole_run_setting(&self) -> bool {
        self.is_performance_setting()
            || matches!(
                self,
                Self::LowerBound { .. }
                    | Self::OldBuild { .. }
                    | Self::Workload { .. }
                    | Self::CancelCalls { .. }
                    | Self::PinWorkload { .. }
            )
    }

    /// Whether this is a whole-run setting for link speed, disk speed or processing time.
    pub(crate) const fn is_performance_setting(&self) -> bool {
        use Fault::{ClientLinks, DiskReads, PeerLinks, WorkPrice};
        matches!(self, PeerLinks { .. } | ClientLinks { .. } | DiskReads { .. } | WorkPrice { .. })
    }

    /// The ids of the nodes that this fault refers to.
    #[must_use]
    pub fn nodes(&self) -> Vec<u64> {
        match self {
            Self::Partition { group } => group.clone(),
            Self::OneWay { from, to } => vec![*from, *to],
            Self::CutPair { one, other } => vec![*one, *other],
            Self::Chain { nodes } | Self::TimeServer { nodes, .. } => nodes.clone(),
            Self::Ambush { .. }
            | Self::StrikeLeader { .. }
            | Self::Heal
            | Self::CrashAll
            | Self::PinWorkload { .. }
            | Self::Send => Vec::new(),
            Self::LowerBound { .. } | Self::Workload { .. } | Self::CancelCalls { .. } => {
                Vec::new()
            }
            Self::PeerLinks { node, .. } => Vec::from_iter(*node),
            Self::ClientLinks { .. } | Self::DiskReads { .. } | Self::WorkPrice { .. } => {
                Vec::new()
            }
            Self::WrongTime { .. } | Self::Outage { .. } | Self::DecideOnTime { .. } => Vec::new(),
            Self::Bridge { node }
            | Self::Lag { node, .. }
            | Self::Rejoin { node }
            | Self::Deafen { node }
            | Self::Mute { node }
            | Self::HideFromClients { node }
            | Self::Crash { node }
            | Self::CrashAtWrite { node, .. }
            | Self::TurnSlow { node, .. }
            | Self::Kill { node }
            | Self::Stop { node }
            | Self::Restart { node }
            | Self::Pause { node }
            | Self::Resume { node }
            | Self::ClockJump { node, .. }
            | Self::ClockRate { node, .. }
            | Self::ClockFreeze { node }
            | Self::ClockRepair { node }
            | Self::DiskSlow { node, .. }
            | Self::SlowIo { node, .. }
            | Self::DiskError { node }
            | Self::DiskFull { node, .. }
            | Self::DiskFree { node }
            | Self::DiskRot { node, .. }
            | Self::DiskMisdirect { node }
            | Self::CorruptLastWrite { node, .. }
            | Self::DiskLies { node, .. }
            | Self::OldBuild { node, .. }
            | Self::VolumeLoss { node }
            | Self::VolumeReturn { node }
            | Self::DiskVanish { node } => vec![*node],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_of_a_time_server_slew_until_they_are_where_it_wants_them() {
        let steps = follow_time_server(&[2, 3], -500, 50_000);
        assert_eq!(steps[0], (0, Fault::ClockRate { node: 2, ppm: -50_000 }));
        // A clock that is 5% slow loses 500 ms in 10 s.
        assert_eq!(steps[1], (10_000, Fault::ClockRate { node: 2, ppm: 0 }));
        assert_eq!(steps[2], (0, Fault::ClockRate { node: 3, ppm: -50_000 }));
        let steps = follow_time_server(&[1], 7_000, 0);
        assert_eq!(steps.last(), Some(&(0, Fault::ClockJump { node: 1, by_ms: 7_000 })));
    }
}
