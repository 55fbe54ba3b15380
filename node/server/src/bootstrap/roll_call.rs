//! The handshakes of a node without an identity: it dials all listed members, itself included, and answers them.
//!
//! It is the usual peer handshake, so running nodes of all releases answer it. During a restore, an accepted caller
//! then sends its *offer*: the last entry that it can restore.
//! Next: `decision` for what the answers mean, `listener` and `dialer` for the same handshake in a running node.

use super::decision::{InitialState, Observation, Plan, Reply};
use crate::disk::claims::{DirectoryIdRegistry, DirectoryMismatch};
use crate::locked::Locked;
use crate::net::connection::{
    FrameReader, HANDSHAKE_BYTES_MAX, HANDSHAKE_TIMEOUT, HANDSHAKE_TIMEOUT_ERROR,
};
use crate::net::dialer::{DialError, hello_for_peer, initiate_handshake};
use crate::net::listener;
use crate::security::{PresentedTlsIdentity, Security, TlsHandshakeError};
use crate::task::AbortOnDrop;
use bytes::BytesMut;
use client::tls::Wire;
use engine::ids::NodeId;
use engine::raft::{Claim, LogPosition};
use engine::storage::Identity;
use engine::wire;
use engine::wire::access::write_denial;
use engine::wire::client::{Caller, DirectoryIds, Greeting, Hello, Refusal};
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

/// The reply of a node without an identity. A running node allows at least one connection, so it never sends a limit of
/// 0. Clients and running members that get it retry later.
const STILL_WAITING: Refusal = Refusal::Full { max: 0 };
/// A further connection ends the oldest handshake.
const HANDSHAKES_MAX: usize = 256;
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct RollCall {
    pub(super) plan: Plan,
    pub(super) claim: Claim,
    pub(super) ids: DirectoryIdRegistry,
    pub(super) security: Option<Security>,
    /// The listed members that have connected, with their offers.
    pub(super) callers: Locked<BTreeMap<NodeId, Option<LogPosition>>>,
    pub(super) new_caller: Notify,
}

impl RollCall {
    /// Dials all listed members at once.
    pub(super) async fn round(self: &Arc<Self>, offer: Option<LogPosition>) -> Vec<Observation> {
        let founder = &self.plan.founder;
        let calls = Vec::from_iter(founder.members.iter().cloned().map(|(node, address)| {
            let (this, (answer, answered)) = (self.clone(), oneshot::channel());
            let call = async move {
                let greeting = timeout(HANDSHAKE_TIMEOUT, this.dial(node, address, offer)).await;
                drop(
                    answer.send(classify(greeting.unwrap_or(Err(HANDSHAKE_TIMEOUT_ERROR.into())))),
                );
            };
            (AbortOnDrop(tokio::spawn(Box::pin(call))), answered)
        }));
        let mut round = Vec::new();
        for ((node, address), (_task, answered)) in founder.members.iter().cloned().zip(calls) {
            let reply = answered.await.unwrap_or_else(|it| Reply::Unreachable(it.to_string()));
            let called = if node == founder.node {
                Some(offer)
            } else {
                self.callers.lock().get(&node).copied()
            };
            round.push(Observation {
                node,
                address,
                reply,
                has_called: called.is_some(),
                offer: called.flatten(),
            });
        }
        round
    }

    fn has_offers(&self) -> bool {
        self.plan.initial != Some(InitialState::Empty)
    }

    async fn dial(
        &self,
        to: NodeId,
        address: String,
        offer: Option<LogPosition>,
    ) -> Result<Greeting, DialError> {
        let stream = TcpStream::connect(address).await?;
        let mut stream = match &self.security {
            Some(security) => security.connect(to, stream).await?,
            None => Wire::Plain(stream),
        };
        // Without the callee's id, which would stop a running node if it were wrong.
        let ids = DirectoryIds { caller: self.claim, callee: None };
        let hello = hello_for_peer(to, &self.plan.founder);
        let (greeting, _) =
            initiate_handshake(&mut stream, &hello, Some(wire::encode(&ids).into())).await?;
        // A node reads no offer from itself, so writing one would fail the call.
        let is_peer = to != self.plan.founder.node;
        if is_peer && self.has_offers() && greeting == Greeting::Refused(STILL_WAITING) {
            let mut bytes = BytesMut::new();
            wire::write_frame(&mut bytes, &offer, &[], wire::TailCheck::Frame);
            stream.write_all(&bytes).await?;
            stream.shutdown().await?;
        }
        Ok(greeting)
    }

    pub(super) async fn answer_all(self: &Arc<Self>, listener: TcpListener) -> Infallible {
        let mut handshakes = VecDeque::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let this = self.clone();
            // A caller that gets no reply connects again.
            let answer = async move { _ = timeout(HANDSHAKE_TIMEOUT, this.answer(stream)).await };
            handshakes.push_front(AbortOnDrop(tokio::spawn(Box::pin(answer))));
            handshakes.truncate(HANDSHAKES_MAX);
        }
    }

    async fn answer(&self, stream: TcpStream) -> Option<()> {
        let (mut stream, shown) = match &self.security {
            Some(security) => security.accept(stream).await.ok()?,
            None => (Wire::Plain(stream), PresentedTlsIdentity::Nobody),
        };
        let frame = FrameReader::new(&mut stream).first_frame(HANDSHAKE_BYTES_MAX).await.ok()??;
        let hello: Hello = wire::decode("a hello", &frame.head).ok()?;
        if let Some(security) = &self.security
            && matches!(hello.caller, Caller::Peer { .. })
            && let Err(denial) = security.authenticate_caller(&hello.caller, &shown, None)
        {
            let mut bytes = BytesMut::new();
            write_denial(&mut bytes, &denial);
            stream.write_all(&bytes).await.ok()?;
            return stream.shutdown().await.ok();
        }
        let reply = self.reply_to(&hello, wire::decode("directory ids", &frame.tail).ok())?;
        listener::refuse(&mut stream, reply.clone()).await.ok()?;
        if let Caller::Peer { from, .. } = hello.caller
            && (reply == STILL_WAITING || reply == Refusal::Forgetful { node: from })
            && self.ids.known_id(from).is_some()
        {
            let mut offer = None;
            if self.has_offers() && reply == STILL_WAITING {
                let frame =
                    FrameReader::new(&mut stream).first_frame(HANDSHAKE_BYTES_MAX).await.ok()??;
                offer = wire::decode("an offer", &frame.head).ok()?;
            }
            if self.callers.lock().insert(from, offer).is_none() {
                self.new_caller.notify_one();
            }
        }
        stream.shutdown().await.ok()
    }

    /// `None` if the caller's directory id cannot be recorded.
    fn reply_to(&self, hello: &Hello, ids: Option<DirectoryIds>) -> Option<Refusal> {
        let Identity { cluster: here, node, .. } = self.plan.founder;
        if hello.common_protocol().is_none() {
            return Some(Refusal::Protocol { min: wire::PROTOCOL_MIN, max: wire::PROTOCOL_MAX });
        }
        // This node may yet join the cluster that a client asks for.
        let Caller::Peer { cluster: wanted, from, to, .. } = hello.caller else {
            return Some(STILL_WAITING);
        };
        Some(if wanted != here {
            Refusal::WrongCluster { here, wanted }
        } else if to != node {
            Refusal::WrongNode { here: node, wanted: to }
        } else if ids?.caller == self.claim {
            STILL_WAITING
        } else if from == node {
            Refusal::NotAMember { caller: from, cluster: here }
        } else {
            match self.ids.meet(from, ids) {
                Ok(()) => self.ids.known_id(from).map(|_| STILL_WAITING)?,
                // A running node stops at this refusal, and a directory that is no member must not have that power.
                Err(DirectoryMismatch::Caller) if ids?.callee.is_some() => return None,
                Err(DirectoryMismatch::Caller) => Refusal::Forgetful { node: from },
                Err(DirectoryMismatch::Callee) => Refusal::Forgetful { node },
            }
        })
    }
}

fn classify(greeting: Result<Greeting, DialError>) -> Reply {
    match greeting {
        Ok(Greeting::Refused(STILL_WAITING)) => Reply::Waiting,
        Ok(Greeting::Welcome(_)) => Reply::Running,
        Ok(Greeting::Refused(Refusal::Forgetful { .. })) => Reply::Rejects,
        Ok(Greeting::Refused(Refusal::WrongCluster { here, .. })) => {
            Reply::OtherNode(format!("it belongs to cluster {here}"))
        }
        Ok(Greeting::Refused(
            Refusal::WrongNode { here, .. } | Refusal::NotAMember { caller: here, .. },
        )) => Reply::OtherNode(format!("it is node {here}")),
        Err(error @ DialError::NotEncrypted(TlsHandshakeError::OtherNode)) => {
            Reply::OtherNode(error.to_string())
        }
        Ok(Greeting::Refused(refusal)) => Reply::Unreachable(refusal.to_string()),
        Err(error) => Reply::Unreachable(error.to_string()),
    }
}
