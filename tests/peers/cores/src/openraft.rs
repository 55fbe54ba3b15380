//! openraft in its `single-threaded` mode, on Tokio's current-thread runtime. Entries share their commands by `Rc`.
//!
//! A command goes to `client_write_ff`, and a batch to `client_write_many`. Nobody waits for their responses: the leader's
//! state machine wakes the proposer. Appends are pipelined into the follower's `stream_append`.

use crate::load::{Calls, Commands, Load, Machine, Stopwatch};
use anyhow::Result;
use futures_util::{Stream, TryStreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::OneshotResponder;
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse};
use openraft::raft::{VoteRequest, VoteResponse, WriteOption};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{Config, EmptyNode, EntryPayload, LogState, SnapshotPolicy, StoredMembership};
use openraft::{RaftLogReader, RaftNetworkFactory, RaftNetworkV2, RaftSnapshotBuilder};
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::ops::{Bound, RangeBounds};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::sync::Notify;

openraft::declare_raft_types!(
    Types: D = Command, R = (), Node = EmptyNode, Responder<T> = OneshotResponder<Self, T>
);

type Raft = openraft::Raft<Types, Applier>;
type Snapshot = SnapshotOf<Types, Machine>;

const PATIENCE: Option<Duration> = Some(Duration::from_secs(30));

#[derive(Clone, Debug)]
struct Command(Rc<[u8]>);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

pub fn run(load: Load, calls: Calls) -> Result<f64> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, async {
        tokio::time::timeout(Duration::from_secs(60), drive(load, calls)).await?
    })
}

async fn drive(load: Load, calls: Calls) -> Result<f64> {
    let config = Config {
        // Also the time limit of an append.
        heartbeat_interval: 1_000,
        election_timeout_min: 10_000,
        election_timeout_max: 20_000,
        max_payload_entries: 4_096,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(load.compact_every),
        // A follower is at most this far behind.
        max_in_snapshot_log_to_keep: 2 * load.window,
        ..Config::default()
    };
    let (config, network) = (Arc::new(config.validate()?), Network::default());
    let appliers: [Applier; 3] = Default::default();
    for (id, applier) in (0..).zip(appliers.clone()) {
        let raft = Raft::new(id, config.clone(), network.clone(), Log::default(), applier).await?;
        network.0.borrow_mut().push(raft);
    }
    let nodes = network.0.borrow().clone();
    let leader = &nodes[0];
    leader.initialize(BTreeSet::from([0, 1, 2])).await?;
    leader.wait(PATIENCE).applied_index_at_least(Some(1), "a leader").await?;

    let (mut commands, mut stopwatch) = (Commands::new(), Stopwatch::start(load));
    let rate = loop {
        let room = commands.room(load, appliers[0].machine());
        let batch = (0..room).map(|_| Command(commands.next().into()));
        if calls == Calls::Single {
            for command in batch {
                leader.client_write_ff(command, None).await?;
            }
        } else if room > 0 {
            drop(leader.client_write_many(batch, WriteOption::default()).await?);
        }
        appliers[0].has_applied.notified().await;
        if let Some(rate) = stopwatch.lap(appliers[0].machine()) {
            break rate;
        }
    };
    for applier in &appliers {
        while applier.machine().applied < commands.count {
            applier.has_applied.notified().await;
        }
    }
    for node in network.0.take() {
        node.shutdown().await?;
    }
    commands.check(appliers.iter().map(Applier::machine))?;
    Ok(rate)
}

#[derive(Clone, Default)]
struct Log(Rc<RefCell<Stored>>);

#[derive(Default)]
struct Stored {
    entries: VecDeque<EntryOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    vote: Option<VoteOf<Types>>,
}

impl Stored {
    /// How many of the entries precede `index`.
    fn count_before(&self, index: u64) -> usize {
        let first = self.purged.map_or(0, |id| id.index + 1);
        (index.saturating_sub(first) as usize).min(self.entries.len())
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64>>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let log = self.0.borrow();
        let start = match range.start_bound() {
            Bound::Included(index) => log.count_before(*index),
            Bound::Excluded(index) => log.count_before(index + 1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => log.count_before(index + 1),
            Bound::Excluded(index) => log.count_before(*index),
            Bound::Unbounded => log.entries.len(),
        };
        Ok(log.entries.range(start.min(end)..end).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.0.borrow().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.0.borrow();
        let last_log_id = log.entries.back().map(|entry| entry.log_id).or(log.purged);
        Ok(LogState { last_purged_log_id: log.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.0.borrow_mut().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>>,
    {
        self.0.borrow_mut().entries.extend(entries);
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let mut log = self.0.borrow_mut();
        let count = log.count_before(last.map_or(0, |id| id.index + 1));
        log.entries.truncate(count);
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let mut log = self.0.borrow_mut();
        let count = log.count_before(last.index + 1);
        log.entries.drain(..count);
        log.purged = Some(last);
        Ok(())
    }
}

#[derive(Clone, Default)]
struct Applier {
    state: Rc<RefCell<State>>,
    has_applied: Rc<Notify>,
}

#[derive(Default)]
struct State {
    machine: Machine,
    last: Option<LogIdOf<Types>>,
    members: StoredMembershipOf<Types>,
    snapshot: Option<Snapshot>,
}

impl Applier {
    fn machine(&self) -> Machine {
        self.state.borrow().machine
    }
}

impl RaftSnapshotBuilder<Types> for Applier {
    type SnapshotData = Machine;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let mut state = self.state.borrow_mut();
        let (last_log_id, last_membership) = (state.last, state.members.clone());
        let meta = SnapshotMetaOf::<Types> { last_log_id, last_membership };
        let snapshot = Snapshot { meta, snapshot: state.machine };
        Ok(state.snapshot.insert(snapshot).clone())
    }
}

impl RaftStateMachine<Types> for Applier {
    type SnapshotData = Machine;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let state = self.state.borrow();
        Ok((state.last, state.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut state = self.state.borrow_mut();
            state.last = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(Command(command)) => state.machine.apply(&command),
                EntryPayload::Membership(it) => {
                    state.members = StoredMembership::new(state.last, it)
                }
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        self.has_applied.notify_one();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, _: Machine) -> io::Result<()> {
        unreachable!("no replica falls behind")
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.state.borrow().snapshot.clone())
    }
}

#[derive(Clone, Default)]
struct Network(Rc<RefCell<Vec<Raft>>>);

struct Link(Raft);

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, to: u64, _: &EmptyNode) -> Link {
        Link(self.0.borrow()[to as usize].clone())
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Machine;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Ok(self.0.append_entries(request).await.map_err(|it| Unreachable::new(&it))?)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Unpin + 'static,
    {
        let results = self.0.stream_append(input).map_err(|it| Unreachable::new(&it).into());
        Box::pin(async { Ok(Box::pin(results) as _) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.0.vote(request).await.map_err(|it| Unreachable::new(&it))?)
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: Snapshot,
        _: impl Future<Output = ReplicationClosed> + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        unreachable!("no replica falls behind")
    }
}
