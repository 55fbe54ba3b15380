//! The handshakes of a node without an identity: it dials all listed members, itself included, and answers them.
//!
//! It is the usual peer handshake, so running nodes of all releases answer it. A node without an identity refuses it,
//! and adds its statement if it accepts the caller's directory.
//! Next: `decision` for what the answers mean, `listener` and `dialer` for the same handshake in a running node.

use super::copy::Offer;
use super::decision::{InitialState, Observation, Plan, Reply, Statement};
use crate::disk::claims::{DirectoryIdRegistry, DirectoryMismatch};
use crate::locked::Locked;
use crate::net::connection::{
    FrameReader, HANDSHAKE_BYTES_MAX, HANDSHAKE_TIMEOUT, HANDSHAKE_TIMEOUT_ERROR,
};
use crate::net::dialer::{DialError, call_once};
use crate::security::{PresentedTlsIdentity, Secret, SecretError, Security, TlsHandshakeError};
use crate::task::AbortOnDrop;
use bytes::{Bytes, BytesMut};
use client::tls::Wire;
use engine::ids::{ClusterId, NodeId};
use engine::raft::Claim;
use engine::storage::Identity;
use engine::wire;
use engine::wire::access::write_denial;
use engine::wire::client::{Caller, DirectoryIds, Greeting, Hello, Refusal};
use std::collections::{BTreeSet, VecDeque};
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
/// Begins a statement, so that no release takes it for the reason of a denial.
const STATEMENT_TAG: u8 = u8::MAX;

#[derive(Debug)]
pub(super) struct RollCall {
    pub(super) plan: Plan,
    pub(super) claim: Claim,
    pub(super) ids: DirectoryIdRegistry,
    pub(super) role: Locked<Arc<Role>>,
    pub(super) offer: Locked<Option<Offer>>,
    /// The listed members that have connected.
    pub(super) callers: Locked<BTreeSet<NodeId>>,
    pub(super) new_caller: Notify,
}

/// Who the node says it is. A node's certificate names its cluster.
#[derive(Debug)]
pub(super) struct Role {
    identity: Identity,
    security: Option<Security>,
}

impl Role {
    pub(super) fn new(identity: Identity, secrets: &[Secret]) -> Result<Arc<Self>, SecretError> {
        let security = (!secrets.is_empty()).then(|| Security::of_all(secrets, &identity, false));
        Ok(Arc::new(Self { identity, security: security.transpose()? }))
    }
}

impl RollCall {
    /// Dials all listed members at once.
    pub(super) async fn round(&self) -> Vec<Observation> {
        let role = self.role.lock().clone();
        let Identity { node: own, members, .. } = &role.identity;
        let provisional = self.plan.provisional_identity().cluster;
        // Without the callee's id, which would stop a new node if it were wrong.
        let ids = DirectoryIds { caller: self.claim, callee: None };
        let calls = Vec::from_iter(members.iter().cloned().map(|(node, address)| {
            let (role, (answer, answered)) = (role.clone(), oneshot::channel());
            let call = async move {
                let caller = (&role.identity, role.security.as_ref());
                let call =
                    timeout(HANDSHAKE_TIMEOUT, call_once(caller, (node, &address), Some(ids)));
                let greeting = call.await.unwrap_or(Err(HANDSHAKE_TIMEOUT_ERROR.into()));
                drop(answer.send(classify(greeting, [provisional, role.identity.cluster])));
            };
            (AbortOnDrop(tokio::spawn(Box::pin(call))), answered)
        }));
        let mut round = Vec::new();
        for ((node, address), (_task, answered)) in members.iter().cloned().zip(calls) {
            let unanswered = |error| (Reply::Unreachable(format!("{error}")), Statement::default());
            let (reply, statement) = answered.await.unwrap_or_else(unanswered);
            round.push(Observation { node, address, reply, has_called: false, statement });
        }
        for it in &mut round {
            it.has_called = it.node == *own || self.callers.lock().contains(&it.node);
            if it.node == *own {
                it.statement = self.statement();
            }
        }
        round
    }

    fn statement(&self) -> Statement {
        Statement { accepted: self.ids.accepted(), offer: *self.offer.lock() }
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
        let role = self.role.lock().clone();
        let (mut stream, shown) = match &role.security {
            Some(security) => security.accept(stream).await.ok()?,
            None => (Wire::Plain(stream), PresentedTlsIdentity::Nobody),
        };
        let frame = FrameReader::new(&mut stream).first_frame(HANDSHAKE_BYTES_MAX).await.ok()??;
        let hello: Hello = wire::decode("a hello", &frame.head).ok()?;
        if let Some(security) = &role.security
            && matches!(hello.caller, Caller::Peer { .. })
            && let Err(denial) = security.authenticate_caller(&hello.caller, &shown, None)
        {
            let mut bytes = BytesMut::new();
            write_denial(&mut bytes, &denial);
            stream.write_all(&bytes).await.ok()?;
            return stream.shutdown().await.ok();
        }
        let ids = wire::decode("directory ids", &frame.tail).ok();
        let reply = self.reply_to(&role.identity, &hello, ids)?;
        let mut tail = None;
        if let Caller::Peer { from, .. } = hello.caller
            && (reply == STILL_WAITING || reply == Refusal::Forgetful { node: from })
            && self.ids.known_id(from).is_some()
        {
            tail = Some(wire::encode(&(STATEMENT_TAG, self.statement())).into());
            if self.callers.lock().insert(from) {
                self.new_caller.notify_one();
            }
        }
        let (mut bytes, greeting) = (BytesMut::new(), Greeting::Refused(reply));
        wire::write_frame(&mut bytes, &greeting, tail.as_slice(), wire::TailCheck::Frame);
        stream.write_all(&bytes).await.ok()?;
        stream.flush().await.ok()?;
        stream.shutdown().await.ok()
    }

    /// `None` if the caller's directory id cannot be recorded.
    fn reply_to(
        &self,
        own: &Identity,
        hello: &Hello,
        ids: Option<DirectoryIds>,
    ) -> Option<Refusal> {
        let Identity { cluster: here, node, .. } = *own;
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
            // A restore gives out new node ids, so any directory will do, such as a volume that is mounted late.
            if self.plan.initial != InitialState::Empty {
                self.ids.forget_other_than(from, ids?.caller);
            }
            match self.ids.meet(from, ids) {
                Ok(()) => self.ids.known_id(from).map(|_| STILL_WAITING)?,
                // A running node may stop at this refusal, and a directory that is no member must not have that power.
                Err(DirectoryMismatch::Caller) if ids?.callee.is_some() => return None,
                Err(DirectoryMismatch::Caller) => Refusal::Forgetful { node: from },
                Err(DirectoryMismatch::Callee) => Refusal::Forgetful { node },
            }
        })
    }
}

fn classify(
    greeting: Result<(Greeting, Bytes), DialError>,
    [provisional, asked_as]: [ClusterId; 2],
) -> (Reply, Statement) {
    let tail = greeting.as_ref().map(|(_, tail)| wire::decode("a statement", tail));
    let (_, statement): (u8, _) = tail.ok().and_then(Result::ok).unwrap_or_default();
    let reply = match greeting.map(|(greeting, _)| greeting) {
        Ok(Greeting::Refused(STILL_WAITING)) => Reply::Waiting,
        Ok(Greeting::Welcome(_)) => Reply::Running,
        Ok(Greeting::Refused(Refusal::Forgetful { .. })) => Reply::Rejects,
        Ok(Greeting::Refused(Refusal::WrongCluster { here, .. })) if here == provisional => {
            Reply::Late
        }
        Ok(Greeting::Refused(Refusal::WrongCluster { here, .. })) => {
            Reply::OtherNode(format!("it belongs to cluster {here}, or has other settings"))
        }
        Ok(Greeting::Refused(
            Refusal::WrongNode { here, .. } | Refusal::NotAMember { caller: here, .. },
        )) => Reply::OtherNode(format!("it is node {here}")),
        Err(DialError::NotEncrypted(TlsHandshakeError::OtherNode(Some(cluster))))
            if cluster == provisional && asked_as != provisional =>
        {
            Reply::Late
        }
        Err(error @ DialError::NotEncrypted(TlsHandshakeError::OtherNode(_))) => {
            Reply::OtherNode(error.to_string())
        }
        Ok(Greeting::Refused(refusal)) => Reply::Unreachable(refusal.to_string()),
        Err(error) => Reply::Unreachable(error.to_string()),
    };
    (reply, statement)
}
