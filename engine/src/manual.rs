//! One message, from send to delivery. This module has no code: it is where to start reading.
//!
//! A client sends "one pair of boots" to the queue `orders` of a cluster of three, of which node 1
//! leads; another client receives it.
//!
//! # 1. A command becomes a block
//!
//! The client generates a [`MessageId`], puts the `Message` into a `Command::Send` and gives it the next
//! [`Sequence`] of its session. The [`BlockBuilder`] collects it and any other pending commands into one
//! [block](crate::session::block). These bytes are final: they are never encoded again on the way to the receiver.
//!
//! The session was opened by a block of its own ([`BlockKind::OpenSession`]), so its [`SessionId`]
//! was assigned by the log and every member knows it. See [`session`](crate::session).
//!
//! # 2. A block travels
//!
//! The block is the tail of a [frame](crate::wire) whose head is [`Call::Propose`]. The node passes it to its replica
//! as [`Request::Propose`], with a [`Token`] that only the node interprets. A member that does not lead answers
//! [`Rejection::NotLeader`] at once, with the leader's id, and the client resends the block there.
//!
//! # 3. Blocks become an entry
//!
//! The leader checks the block's structure and has the state machine
//! [validate](crate::state_machine::StateMachine::validate) every command: a refused block never enters the log. Then
//! the block waits for [`Input::Turn`], which the driver sends when no other input is left. All blocks waiting by then
//! form one batch. There is no timer: batches grow under load, and an idle node adds no delay.
//!
//! The batch is stamped by the [clock](crate::hlc::Clock) and sealed by the [`RecordBuilder`]:
//! index, term, stamp, checksum. From here on it is a [`Record`], the same bytes in memory, on
//! three disks and on two wires.
//!
//! # 4. An entry becomes durable
//!
//! [Raft](crate::raft) sends the record to the followers in [`Body::Append`] and, in the same turn,
//! hands it to its own [store](crate::storage) as a [`Persist`], which leaves the replica as a
//! [`Job`]: one write, one sync. Sending and writing run in parallel. While the disk is busy, further persists are
//! merged, so that one sync serves them all.
//!
//! A follower checks that the previous entry matches, verifies the record's checksum, stores the bytes, and answers
//! [`AppendOutcome::Matched`] only once they are durable. The leader counts itself when [`Input::Disk`] reports its own
//! sync. This is why every effect is safe to perform at once: none is emitted before the state that it depends on is
//! durable.
//!
//! # 5. An entry is committed and applied
//!
//! Two of three disks hold it, in the leader's own term: it is committed (§5.4.2 of the Raft
//! paper). The engine tells the [`StateMachine`] that log time has
//! [advanced](crate::state_machine::StateMachine::advance) to the entry's stamp, and then applies
//! the blocks one after another. For each command it asks the session first: new, repeated, or out
//! of order? Only a new one reaches [`StateMachine::apply`].
//!
//! `Queues` checks whether the message id is known. If not, the message is appended to `orders`: only its
//! [`Position`] and a few numbers, while its body stays in the log. The
//! reply is `Reply::SentOne` with a `Receipt`. It is remembered in the session, and the leader,
//! which alone has a token for it, responds with [`Response::Applied`].
//!
//! The followers do the same when the next append brings the commit index. They reach the same state, because the log
//! is their only input.
//!
//! # 6. When something goes wrong
//!
//! - The answer is lost. The client sends the block again, to the same or to a new leader. The
//!   session knows the sequence and repeats the remembered reply.
//! - The leader dies before the entry is on a quorum. A new leader is elected that may or may not
//!   have it. The client sends again: either the sequence is known, or it is new.
//! - The leader is deposed while clients wait. It tells them [`Response::Unknown`], as it cannot
//!   know what its successor does. The retry settles it.
//! - The client dies and comes back without its session. It sends again under the same message id,
//!   and gets the first receipt, marked as a duplicate.
//! - A node loses power in the middle of a write. Recovery cuts off the torn flush, which was never acknowledged.
//!
//! # 7. A message is delivered
//!
//! The receiver asks with `Command::Receive`, which is a command like any other, since it changes
//! what the next receiver gets: steps 1 to 5 once more. If the queue is empty, the receive waits at the leader
//! ([`Request::ProposeWhenReady`]), which adds it to the entry of the next send. Applying the receive leases the message until a log time, under a
//! [`LeaseToken`] that increases with every lease. The reply, `Reply::Received`, holds positions. The engine asks the
//! machine for the reply's [bodies](crate::state_machine::StateMachine::bodies), reads them from its cache or from the
//! disk, and sends them along.
//!
//! The receiver does its work and sends `Command::Acknowledge` with the message's `LeaseRef`. The message is
//! removed, and its id is remembered for the rest of the dedup window. If the lease had expired first, the message
//! would have become available again, and the late acknowledgement with the older token would be answered as having no
//! effect.
//!
//! # Further reading
//!
//! [`replica`](crate::replica) is the entry point. [`engine`](crate::engine) covers the life cycle of a request,
//! [`raft`](crate::raft) consensus, [`storage`](crate::storage) the disk, and the crate `queues` the meaning of
//! commands. [`limits`](crate::limits) lists the engine's bounds.
//!
//! To follow a vote, read `raft::election`, `raft::promises` (what waits), `storage::log::writer` (what is written) and
//! `server::disk` (the system calls).
//!
//! [`AppendOutcome::Matched`]: crate::raft::AppendOutcome::Matched
//! [`BlockBuilder`]: crate::session::block::BlockBuilder
//! [`BlockKind::OpenSession`]: crate::session::block::BlockKind::OpenSession
//! [`Body::Append`]: crate::raft::Body::Append
//! [`Call::Propose`]: crate::wire::client::Call::Propose
//! [`Input::Disk`]: crate::replica::driver::Input::Disk
//! [`Input::Turn`]: crate::replica::driver::Input::Turn
//! [`Job`]: crate::storage::disk::Job
//! [`LeaseToken`]: crate::ids::LeaseToken
//! [`MessageId`]: crate::ids::MessageId
//! [`Persist`]: crate::storage::Persist
//! [`Position`]: crate::ids::Position
//! [`RecordBuilder`]: crate::record::RecordBuilder
//! [`Record`]: crate::record::Record
//! [`Rejection::NotLeader`]: crate::api::Rejection::NotLeader
//! [`Request::Propose`]: crate::api::Request::Propose
//! [`Request::ProposeWhenReady`]: crate::api::Request::ProposeWhenReady
//! [`Response::Applied`]: crate::api::Response::Applied
//! [`Response::Unknown`]: crate::api::Response::Unknown
//! [`Sequence`]: crate::ids::Sequence
//! [`SessionId`]: crate::ids::SessionId
//! [`StateMachine`]: crate::state_machine::StateMachine
//! [`StateMachine::apply`]: crate::state_machine::StateMachine::apply
//! [`Token`]: crate::api::Token
