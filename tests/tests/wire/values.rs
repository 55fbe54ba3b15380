//! Proptest strategies for the values that go over the wire.

use bytes::Bytes;
use engine::api::{
    BackupAnswer, BackupRequest, CommandError, DamageStats, DiskSpace, LimitedResource, Rejection,
    Response, Shortage, TransferError,
};
use engine::hlc::Hlc;
use engine::host::{CLUSTER, GROUP};
use engine::ids::{
    ClusterId, GroupId, LeaseToken, LogIndex, MessageId, NodeId, Position, Sequence, SessionId,
    Term,
};
use engine::raft::{
    AppendOutcome, Body, Change, ChangeError, ChangeRequest, Claim, FlowStatus, FollowerStatus,
    Leave, LogPosition, Membership, Message as RaftMessage, SnapshotMeta, Standing, Step,
};
use engine::record::{ChecksumSeed, EntryKind, Record};
use engine::time::Micros;
use engine::wire::client::{
    Call, Caller, ClientFrame, ClusterView, Greeting, Health, Hello, NodeStatus, NodeView, Refusal,
    Welcome,
};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use queues::{Browsed, Delivered, Invalid, QueueInfo, Receipt, Reply, Retention, Sent};
use tests::raft_disk::sealed;

pub(super) fn seed() -> ChecksumSeed {
    ChecksumSeed::of(CLUSTER, GROUP)
}

prop_compose! {
    fn node()(id in any::<u64>()) -> NodeId { NodeId(id) }
}
prop_compose! {
    fn term()(term in any::<u64>()) -> Term { Term(term) }
}
prop_compose! {
    fn index()(index in any::<u64>()) -> LogIndex { LogIndex(index) }
}
prop_compose! {
    fn hlc()(stamp in any::<u64>()) -> Hlc { Hlc(stamp) }
}
prop_compose! {
    fn cluster()(bytes in any::<[u8; 16]>()) -> ClusterId { ClusterId(bytes) }
}
prop_compose! {
    fn id()(bytes in any::<[u8; 16]>()) -> MessageId { MessageId(bytes) }
}
prop_compose! {
    fn position()(index in index(), offset in any::<u32>()) -> Position { Position { index, offset } }
}
prop_compose! {
    fn receipt()(position in position(), term in term(), stamp in hlc()) -> Receipt {
        Receipt { position, term, stamp }
    }
}
prop_compose! {
    fn sent()(receipt in receipt(), duplicate in any::<bool>()) -> Sent { Sent { receipt, duplicate } }
}
prop_compose! {
    fn delivered()(position in position(), len in any::<u32>(), attempt in any::<u32>()) -> Delivered {
        Delivered { position, len, attempt }
    }
}
prop_compose! {
    fn browsed()(
        receipt in receipt(),
        len in any::<u32>(),
        attempts in any::<u32>(),
        unavailable_until in option::of(hlc()),
        place in position(),
    ) -> Browsed {
        Browsed { receipt, len, attempts, unavailable_until, place }
    }
}
prop_compose! {
    fn retention()(limits in any::<[Option<u64>; 3]>(), max_deliveries in any::<Option<u32>>(),
        dead_letter in option::of(".{0,40}")) -> Retention {
        let [max_age_millis, max_bytes, max_messages] = limits;
        Retention { max_age_millis, max_bytes, max_messages, max_deliveries, dead_letter }
    }
}
prop_compose! {
    fn queue_info()(name in ".{0,40}", counts in any::<[u64; 4]>(), totals in any::<[u64; 3]>(),
        retention in retention()) -> QueueInfo {
        let [available, leased, delayed, sent_total] = counts;
        let [bytes, dropped_total, dead_lettered_total] = totals;
        QueueInfo {
            name,
            available,
            leased,
            delayed,
            sent_total,
            bytes,
            dropped_total,
            dead_lettered_total,
            retention,
        }
    }
}

fn invalid() -> impl Strategy<Value = Invalid> {
    let numbers = any::<(u64, u64)>();
    prop_oneof![
        Just(Invalid::Undecodable),
        any::<u64>().prop_map(|bytes| Invalid::QueueName { bytes }),
        any::<u64>().prop_map(|bytes| Invalid::SenderName { bytes }),
        (id(), numbers).prop_map(|(id, (bytes, max))| Invalid::Body { id, bytes, max }),
        id().prop_map(|id| Invalid::Headers { id }),
        numbers.prop_map(|(count, max)| Invalid::Count { count, max }),
        numbers.prop_map(|(millis, max)| Invalid::Span { millis, max }),
    ]
}

fn reply() -> impl Strategy<Value = Reply> {
    prop_oneof![
        sent().prop_map(Reply::SentOne),
        vec(sent(), 0..4).prop_map(Reply::SentMany),
        (any::<u64>(), hlc(), vec(delivered(), 0..4)).prop_map(|(token, until, deliveries)| {
            Reply::Received { token: LeaseToken(token), until, deliveries }
        }),
        vec(any::<bool>(), 0..9).prop_map(Reply::Settled),
        vec(any::<bool>(), 0..9).prop_map(Reply::Deleted),
        any::<u64>().prop_map(Reply::Purged),
        option::of(browsed().prop_map(Box::new)).prop_map(Reply::Got),
        vec(browsed(), 0..4).prop_map(Reply::Browsed),
        vec(queue_info(), 0..4).prop_map(Reply::Queues),
        any::<bool>().prop_map(Reply::Available),
        invalid().prop_map(Reply::Invalid),
        Just(Reply::Configured),
    ]
}

fn command_error() -> impl Strategy<Value = CommandError> {
    prop_oneof![
        Just(CommandError::SessionExpired),
        any::<u64>().prop_map(|next| CommandError::SequenceGap { expected: Sequence(next) }),
        Just(CommandError::ReplyForgotten),
    ]
}

fn rejection() -> impl Strategy<Value = Rejection> {
    let what = prop_oneof![
        Just(LimitedResource::UncommittedBytes),
        Just(LimitedResource::WaitingRequests)
    ];
    prop_oneof![
        option::of(node()).prop_map(|leader| Rejection::NotLeader { leader }),
        (what, any::<u64>(), any::<u64>()).prop_map(|(what, used, max)| Rejection::Full {
            what,
            used,
            max
        }),
        ".{0,40}".prop_map(|reason| Rejection::Malformed { reason }),
        Just(Rejection::ShuttingDown),
        shortage().prop_map(Rejection::NoSpace),
        node().prop_map(|to| Rejection::Transferring { to }),
        node().prop_map(|to| Rejection::Transfer(TransferError::TimedOut { to })),
        (node(), any::<u64>(), any::<u64>()).prop_map(|(node, matched, last)| {
            Rejection::Change(ChangeError::NotCaughtUp { node, matched, last })
        }),
    ]
}

pub(super) fn bodies() -> impl Strategy<Value = Vec<Bytes>> {
    vec(vec(any::<u8>(), 0..100).prop_map(Bytes::from), 0..4)
}

pub(super) fn response() -> impl Strategy<Value = Response<Reply>> {
    let result = prop_oneof![
        3 => reply().prop_map(Ok),
        1 => command_error().prop_map(Err),
    ];
    prop_oneof![
        (index(), vec(result, 0..5), bodies())
            .prop_map(|(index, results, bodies)| Response::Applied { index, results, bodies }),
        any::<u64>().prop_map(|session| Response::SessionOpened(SessionId(session))),
        Just(Response::SessionClosed),
        (index(), reply(), bodies()).prop_map(|(at, reply, bodies)| Response::Answer {
            at,
            reply,
            bodies
        }),
        (any::<u32>(), reply()).prop_map(|(command, reply)| Response::Invalid { command, reply }),
        (any::<u64>(), any::<u64>()).prop_map(|(bytes, max)| Response::TooLarge { bytes, max }),
        (index(), hlc(), reply(), bodies()).prop_map(|(at, log_time, reply, bodies)| {
            Response::Stale { at, log_time, reply, bodies }
        }),
        (index(), membership()).prop_map(|(index, membership)| Response::Changed {
            index,
            membership: Box::new(membership)
        }),
        node().prop_map(|leader| Response::Transferred { leader }),
        (backup_answer(), bodies())
            .prop_map(|(answer, bodies)| Response::Backup { answer, bodies }),
        (index(), any::<bool>())
            .prop_map(|(entry, is_lost)| Response::BodyMissing { entry, is_lost }),
        Just(Response::Ready),
        Just(Response::TimedOut),
        rejection().prop_map(Response::Rejected),
        option::of(node()).prop_map(|leader| Response::Unknown { leader }),
    ]
}

pub(super) fn view() -> impl Strategy<Value = ClusterView> {
    let health =
        prop_oneof![Just(Health::Itself), Just(Health::Reachable), Just(Health::Unreachable)];
    let member = (node(), ".{0,30}", health);
    let member = member.prop_map(|(node, address, health)| NodeView { node, address, health });
    (option::of(node()), term(), index(), vec(member, 0..8)).prop_map(
        |(leader, term, membership_index, nodes)| ClusterView {
            leader,
            term,
            membership_index,
            nodes,
        },
    )
}

pub(super) fn hello() -> impl Strategy<Value = Hello> {
    let caller = prop_oneof![
        option::of(cluster()).prop_map(|cluster| Caller::Client { cluster }),
        (cluster(), any::<u32>(), node(), node(), ".{0,40}").prop_map(
            |(cluster, group, from, to, address)| {
                Caller::Peer { cluster, group: GroupId(group), from, to, address }
            }
        ),
    ];
    (any::<u32>(), any::<u16>(), any::<u16>(), caller).prop_map(
        |(magic, protocol_min, protocol_max, caller)| Hello {
            magic,
            protocol_min,
            protocol_max,
            caller,
        },
    )
}

pub(super) fn greeting() -> impl Strategy<Value = Greeting> {
    let refusal = prop_oneof![
        any::<(u16, u16)>().prop_map(|(min, max)| Refusal::Protocol { min, max }),
        (cluster(), cluster()).prop_map(|(here, wanted)| Refusal::WrongCluster { here, wanted }),
        (node(), node()).prop_map(|(here, wanted)| Refusal::WrongNode { here, wanted }),
        (node(), cluster()).prop_map(|(caller, cluster)| Refusal::NotAMember { caller, cluster }),
        any::<u64>().prop_map(|max| Refusal::Full { max }),
        node().prop_map(|node| Refusal::Forgetful { node }),
    ];
    let welcome = (any::<u16>(), cluster(), node(), view())
        .prop_map(|(protocol, cluster, node, view)| Welcome { protocol, cluster, node, view });
    prop_oneof![welcome.prop_map(Greeting::Welcome), refusal.prop_map(Greeting::Refused)]
}

fn change_request() -> impl Strategy<Value = ChangeRequest> {
    let add = (".{0,30}", option::of(any::<[u8; 16]>()), any::<bool>());
    let step = prop_oneof![
        add.prop_map(|(address, claim, is_joining)| {
            Step::Add { address, claim: claim.map(Claim), is_joining }
        }),
        node().prop_map(Step::Promote),
        node().prop_map(Step::Demote),
        node().prop_map(Step::Remove),
    ];
    let leave = prop_oneof![Just(Leave::Automatic), Just(Leave::Explicit)];
    let change = (vec(step, 0..4), leave).prop_map(|(steps, leave)| Change { steps, leave });
    prop_oneof![
        change.prop_map(ChangeRequest::Change),
        Just(ChangeRequest::Leave),
        Just(ChangeRequest::Cancel),
    ]
}

fn backup_request() -> impl Strategy<Value = BackupRequest> {
    prop_oneof![
        (any::<u64>(), index())
            .prop_map(|(backup, at_least)| BackupRequest::Begin { backup, at_least }),
        any::<(u64, u64, u32)>().prop_map(|(backup, offset, len)| BackupRequest::State {
            backup,
            offset,
            len
        }),
        (any::<u64>(), vec(index(), 0..8))
            .prop_map(|(backup, indices)| BackupRequest::Records { backup, indices }),
        any::<u64>().prop_map(|backup| BackupRequest::End { backup }),
    ]
}

fn backup_answer() -> impl Strategy<Value = BackupAnswer> {
    prop_oneof![
        index().prop_map(|applied| BackupAnswer::Preparing { applied }),
        Just(BackupAnswer::State),
        Just(BackupAnswer::Records),
        index().prop_map(|index| BackupAnswer::Absent { index }),
        Just(BackupAnswer::Ended),
        Just(BackupAnswer::Gone),
        any::<u64>().prop_map(|left| BackupAnswer::Busy { left: Micros(left) }),
    ]
}

pub(super) fn client_frame() -> impl Strategy<Value = ClientFrame> {
    let call = prop_oneof![
        Just(Call::Propose),
        Just(Call::Query),
        any::<u64>().prop_map(|timeout| Call::Watch { timeout: Micros(timeout) }),
        Just(Call::Status),
        any::<u64>().prop_map(|timeout| Call::ProposeWhenReady { timeout: Micros(timeout) }),
        Just(Call::EndWait),
        Just(Call::QueryHere),
        Just(Call::QueryStale),
        option::of(node()).prop_map(|to| Call::Transfer { to }),
        change_request().prop_map(Call::Change),
        backup_request().prop_map(Call::Backup),
    ];
    prop_oneof![
        (any::<u64>(), call).prop_map(|(request, call)| ClientFrame::Call { request, call }),
        any::<u64>().prop_map(ClientFrame::Ping),
    ]
}

fn flow() -> impl Strategy<Value = FlowStatus> {
    prop_oneof![
        Just(FlowStatus::Probe),
        Just(FlowStatus::Replicate),
        any::<(u64, u64)>().prop_map(|(received, total)| FlowStatus::Snapshot { received, total }),
    ]
}

fn shortage() -> impl Strategy<Value = Shortage> {
    (vec(node(), 0..5), any::<u32>()).prop_map(|(short, voters)| Shortage { short, voters })
}

fn room() -> impl Strategy<Value = DiskSpace> {
    let all = (option::of(any::<u64>()), any::<(u64, bool)>(), option::of(shortage()));
    all.prop_map(|(free_bytes, (reserve_bytes, is_short), shortage)| DiskSpace {
        free_bytes,
        reserve_bytes,
        is_short,
        shortage,
    })
}

fn wear() -> impl Strategy<Value = DamageStats> {
    any::<[u64; 4]>().prop_map(|[torn_bytes, damaged_at_start, damaged_since, repaired]| {
        DamageStats { torn_bytes, damaged_at_start, damaged_since, repaired }
    })
}

pub(super) fn status() -> impl Strategy<Value = NodeStatus> {
    let names = (node(), cluster(), ".{0,20}", ".{0,20}", option::of(node()));
    let follower = (node(), index(), index(), flow(), any::<u64>(), standing()).prop_map(
        |(node, match_index, next_index, flow, responded_at, standing)| FollowerStatus {
            node,
            match_index,
            next_index,
            flow,
            responded_at: Micros(responded_at),
            is_fit: standing.is_fit,
            priority: standing.priority,
            is_complete: standing.is_complete,
            is_short: standing.is_short,
        },
    );
    let more = (
        membership(),
        index(),
        any::<[bool; 2]>(),
        index(),
        option::of(node()),
        any::<u8>(),
        (room(), wear()),
    );
    let all = (names, any::<[u64; 15]>(), vec(follower, 0..7), more);
    all.prop_map(|(names, numbers, followers, more)| {
        let (node, cluster, role, version, leader) = names;
        let (membership, membership_index, is, snapshot_index, transfer, priority, (room, wear)) =
            more;
        let [is_removed, is_fit] = is;
        let [term, first, last, durable, commit, applied, rest @ ..] = numbers;
        let [log_time, messages, queues, sessions, segments, log_bytes, rest @ ..] = rest;
        let [uptime, missing, lost] = rest;
        NodeStatus {
            node,
            cluster,
            role,
            term: Term(term),
            leader,
            first_index: LogIndex(first),
            last_index: LogIndex(last),
            durable_index: LogIndex(durable),
            commit_index: LogIndex(commit),
            applied_index: LogIndex(applied),
            log_time,
            messages,
            queues,
            sessions,
            segments,
            log_bytes,
            membership,
            membership_index,
            is_removed,
            is_fit,
            missing,
            lost,
            snapshot_index,
            followers,
            transfer,
            priority,
            uptime: Micros(uptime),
            version,
            room,
            wear,
        }
    })
}

prop_compose! {
    fn log_position()(term in term(), index in index()) -> LogPosition { LogPosition { term, index } }
}
prop_compose! {
    fn record()(
        kind in prop_oneof![Just(EntryKind::Noop), Just(EntryKind::Commands), Just(EntryKind::Tick)],
        payload in vec(any::<u8>(), 0..200),
        index in index(),
        term in term(),
        hlc in hlc(),
    ) -> Record {
        sealed(index.0, term.0, hlc, kind, &payload)
    }
}

fn standing() -> impl Strategy<Value = Standing> {
    any::<(u8, [bool; 3], u32)>().prop_map(|(priority, is, promise_ms)| Standing {
        priority,
        is_fit: is[0],
        is_complete: is[1],
        is_short: is[2],
        promise_ms,
    })
}

fn membership() -> impl Strategy<Value = Membership> {
    let voters = vec((1_u64..100).prop_map(NodeId), 1..7);
    (voters.clone(), voters, any::<bool>()).prop_map(|(voters, outgoing, is_joint)| {
        if is_joint { Membership::joint(voters, outgoing) } else { Membership::new(voters) }
    })
}

fn snapshot_piece() -> impl Strategy<Value = Body> {
    let runs = vec((index(), term()), 0..5);
    let places = (log_position(), log_position(), hlc(), runs);
    let numbers = any::<[u64; 4]>();
    (places, index(), membership(), numbers, vec(any::<u8>(), 0..200)).prop_map(
        |((last, base, stamp, term_runs), index, membership, numbers, chunk)| {
            let [round, offset, bytes, checksum] = numbers;
            let membership = (index, membership);
            let meta = SnapshotMeta { last, stamp, base, term_runs, membership, bytes, checksum };
            Body::Snapshot { round, meta: Box::new(meta), offset, chunk: Bytes::from(chunk) }
        },
    )
}

/// Log indexes in ascending order.
fn indices() -> impl Strategy<Value = Vec<LogIndex>> {
    btree_set(index(), 0..5).prop_map(|indices| indices.into_iter().collect())
}

pub(super) fn peer_message() -> impl Strategy<Value = RaftMessage> {
    let append = (log_position(), index(), any::<u64>(), vec(record(), 0..4)).prop_map(
        |(previous, commit, round, records)| Body::Append { previous, commit, round, records },
    );
    let outcome = prop_oneof![
        index().prop_map(|match_index| AppendOutcome::Matched { match_index }),
        (index(), log_position())
            .prop_map(|(previous_index, hint)| AppendOutcome::Rejected { previous_index, hint }),
        Just(AppendOutcome::StaleTerm),
        index().prop_map(|at_least| AppendOutcome::WantsSnapshot { at_least }),
        (index(), log_position())
            .prop_map(|(previous_index, hint)| AppendOutcome::Lost { previous_index, hint }),
    ];
    let body = prop_oneof![
        log_position().prop_map(|last| Body::PreVoteRequest { last }),
        any::<bool>().prop_map(|granted| Body::PreVoteResponse { granted }),
        (log_position(), any::<bool>())
            .prop_map(|(last, is_transfer)| Body::VoteRequest { last, is_transfer }),
        any::<bool>().prop_map(|granted| Body::VoteResponse { granted }),
        append,
        (any::<u64>(), standing(), outcome).prop_map(|(round, standing, outcome)| {
            Body::AppendResponse { round, standing, outcome }
        }),
        snapshot_piece(),
        (any::<u64>(), standing(), log_position(), any::<u64>()).prop_map(
            |(round, standing, last, next_offset)| Body::SnapshotResponse {
                round,
                standing,
                last,
                next_offset
            }
        ),
        Just(Body::TimeoutNow),
        any::<u64>().prop_map(|id| Body::ReadRequest { id }),
        (any::<u64>(), index()).prop_map(|(id, index)| Body::ReadResponse { id, index }),
        index().prop_map(|membership_index| Body::Removed { membership_index }),
        indices().prop_map(|indices| Body::RecordsRequest { indices }),
        (vec(record(), 0..4), indices(), index())
            .prop_map(|(records, absent, applied)| Body::Records { records, absent, applied }),
        log_position().prop_map(|matched| Body::OlderCopy { matched }),
        btree_map((1_u64..100).prop_map(NodeId), log_position(), 0..7)
            .prop_map(|by| Body::Vouched { by }),
    ];
    (term(), body).prop_map(|(term, body)| RaftMessage { term, body })
}
