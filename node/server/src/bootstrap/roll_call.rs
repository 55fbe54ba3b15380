//! The check before a cluster's first start: founding nodes without a data directory verify that all of them are new.
//!
//! Each founder dials every other with the normal peer handshake. A founder that has its directory answers as usual: it
//! admits the caller, or objects that it remembers a different directory. A founder without one answers that it is
//! waiting too. No node votes or acknowledges entries until all have answered. `founding` decides about directories.
//! Next: `listener` and `dialer`, which do the same handshake in a running node.

use crate::error::NodeError;
use crate::net::connection::{FrameReader, HANDSHAKE_BYTES_MAX, HANDSHAKE_TIMEOUT};
use crate::net::dialer::{DialError, hello_for_peer, initiate_handshake};
use crate::net::listener;
use crate::security::{PresentedTlsIdentity, Security};
use bytes::BytesMut;
use client::tls::Wire;
use engine::ids::NodeId;
use engine::raft::Claim;
use engine::storage::Identity;
use engine::wire;
use engine::wire::access::write_denial;
use engine::wire::client::{Caller, DirectoryIds, Greeting, Hello, Refusal, Welcome};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The log target of this module, kept stable for existing log filters.
const LOG_TARGET: &str = "node::cli::roll_call";
/// The reply of a founding node that is still waiting for the other founders. A running node allows at least one
/// connection, so it never sends a limit of 0. Clients and running members that get it retry later.
const STILL_WAITING_REPLY: Refusal = Refusal::Full { max: 0 };
/// How often the other founding nodes are dialled.
const DIAL_INTERVAL: Duration = Duration::from_millis(200);
/// How often to log the founding nodes that have not yet accepted this node's handshake.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// A founding node's refusal of this node, because it has recorded a different data directory id for it.
#[derive(Debug)]
pub struct DirectoryMismatchRefusal {
    /// The founding node that refused.
    pub by: NodeId,
    /// The address of the founding node that refused.
    pub address: String,
}

/// A founding node's check before its first start: it dials all other founders, and answers their handshakes.
pub(super) struct RollCall {
    identity: Identity,
    claim: Claim,
    listener: TcpListener,
    /// In a secured cluster, the keys with which founding nodes prove that they have the cluster secret.
    security: Option<Security>,
    others: RefCell<BTreeMap<NodeId, OtherFounder>>,
    /// Whether a founding node that is already running has connected and knows this directory's id. That proves that
    /// all founding nodes passed this check in an earlier run.
    is_recognised: Cell<bool>,
    /// Ends the pause between two rounds when another founder has come up.
    newcomer: Notify,
}

/// The state of the start-up check with one other founding node.
#[derive(Debug)]
struct OtherFounder {
    address: String,
    /// The directory id that this founder presented when it connected.
    claim: Option<Claim>,
    /// Why this founding node is still awaited; `None` once it has accepted this node's handshake.
    missing: Option<String>,
}

/// The outcome of one handshake with another founder.
enum HandshakeOutcome {
    Agrees,
    Objects,
    /// No usable answer, for this reason.
    Nothing(String),
}

impl RollCall {
    /// Listens at `listen`, to answer the other founders.
    pub(super) async fn begin(
        identity: &Identity,
        claim: Claim,
        listen: &str,
        security: Option<Security>,
    ) -> Result<Self, NodeError> {
        let listener = listener::bind(listen).await?;
        let others = identity.members.iter().filter(|(node, _)| *node != identity.node);
        let others = others.map(|(node, address)| {
            (
                *node,
                OtherFounder {
                    address: address.clone(),
                    claim: None,
                    missing: Some(String::new()),
                },
            )
        });
        let others = RefCell::new(others.collect());
        let (cluster, node) = (identity.cluster, identity.node);
        tracing::info!(target: LOG_TARGET, "first start of node {node} of cluster {cluster}: waiting for all initial members");
        let is_recognised = Cell::new(false);
        let identity = identity.clone();
        Ok(Self {
            identity,
            claim,
            listener,
            security,
            others,
            is_recognised,
            newcomer: Notify::new(),
        })
    }

    /// Returns the other founders' directory ids once all of them have accepted this node and connected to it, or the
    /// first refusal because of a directory id mismatch.
    pub(super) async fn wait_for_all(
        self,
    ) -> Result<Vec<(NodeId, Claim)>, DirectoryMismatchRefusal> {
        tokio::select! {
            biased;
            objection = self.accept_handshakes() => Err(objection),
            heard = self.dial_all_founders() => heard,
        }
    }

    async fn dial_all_founders(&self) -> Result<Vec<(NodeId, Claim)>, DirectoryMismatchRefusal> {
        let mut tell_at = Instant::now() + LOG_INTERVAL;
        loop {
            let mut calls = JoinSet::new();
            for (node, other) in &*self.others.borrow() {
                let (node, address) = (*node, other.address.clone());
                let security = self.security.clone();
                let call = dial_founder(self.identity.clone(), self.claim, node, address, security);
                calls.spawn(async move { (node, call.await) });
            }
            while let Some(called) = calls.join_next().await {
                let (node, answer) = called.expect("calls do not panic");
                self.record_handshake_outcome(node, answer)?;
            }
            if let Some(heard) = self.directory_ids_if_all_agreed() {
                return Ok(heard);
            }
            if Instant::now() >= tell_at {
                self.log_missing_founders();
                tell_at = Instant::now() + LOG_INTERVAL;
            }
            let _elapsed = timeout(DIAL_INTERVAL, self.newcomer.notified()).await;
        }
    }

    /// The directory id reported by each founding node that has accepted this one; `None` while any is still awaited.
    fn directory_ids_if_all_agreed(&self) -> Option<Vec<(NodeId, Claim)>> {
        let others = self.others.borrow();
        let agreed = others.iter().filter(|(_, other)| other.missing.is_none());
        let heard: Vec<_> =
            agreed.filter_map(|(node, other)| Some((*node, other.claim?))).collect();
        // If the check passed in an earlier, interrupted run, do not wait for founding nodes that are down now.
        (heard.len() == others.len() || self.is_recognised.get()).then_some(heard)
    }

    fn record_handshake_outcome(
        &self,
        node: NodeId,
        answer: HandshakeOutcome,
    ) -> Result<(), DirectoryMismatchRefusal> {
        let mut others = self.others.borrow_mut();
        let other = others.get_mut(&node).expect("only founders are called");
        let missing = match answer {
            HandshakeOutcome::Agrees => None,
            HandshakeOutcome::Objects => {
                return Err(DirectoryMismatchRefusal { by: node, address: other.address.clone() });
            }
            HandshakeOutcome::Nothing(reason) => Some(reason),
        };
        // Log only when the reason changes, not for every attempt.
        if missing != other.missing {
            let address = &other.address;
            match &missing {
                Some(reason) => {
                    tracing::info!(target: LOG_TARGET, "waiting for node {node} at {address}: {reason}")
                }
                None => tracing::info!(target: LOG_TARGET, "node {node} at {address} is reachable"),
            }
            other.missing = missing;
        }
        Ok(())
    }

    /// Logs every founder that is still missing.
    fn log_missing_founders(&self) {
        for (node, OtherFounder { address, claim, missing }) in &*self.others.borrow() {
            let own = &self.identity.address;
            match missing {
                Some(reason) => {
                    tracing::warn!(target: LOG_TARGET, "still waiting for node {node} at {address}: {reason}")
                }
                None if claim.is_none() => tracing::warn!(target: LOG_TARGET,
                    "node {node} at {address} is reachable, but has not connected to this node at {own}; check that \
                     it can reach that address"
                ),
                None => {}
            }
        }
    }

    /// Answers incoming handshakes until one shows that the caller has recorded a different directory id for this node.
    async fn accept_handshakes(&self) -> DirectoryMismatchRefusal {
        loop {
            let Ok((stream, _)) = self.listener.accept().await else {
                sleep(DIAL_INTERVAL).await;
                continue;
            };
            // One at a time is enough: callers are few, and their hellos are short.
            let answered = timeout(HANDSHAKE_TIMEOUT, self.answer_handshake(stream)).await;
            if let Ok(Some(objection)) = answered {
                return objection;
            }
        }
    }

    async fn answer_handshake(&self, stream: TcpStream) -> Option<DirectoryMismatchRefusal> {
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
            let _ = stream.write_all(&bytes).await;
            let _ = stream.shutdown().await;
            return None;
        }
        let said = wire::decode("an acquaintance", &frame.tail).ok();
        let refusal = self.reply_to_hello(&hello, said);
        let objection = match (&refusal, &hello.caller) {
            (Refusal::Forgetful { .. }, Caller::Peer { from, address, .. }) => {
                Some(DirectoryMismatchRefusal { by: *from, address: address.clone() })
            }
            _ => None,
        };
        // Ignore errors: a peer that misses the reply connects again.
        let _ = listener::refuse(&mut stream, refusal).await;
        let _ = stream.shutdown().await;
        objection
    }

    /// Records a connecting founder's directory id, and chooses the reply.
    fn reply_to_hello(&self, hello: &Hello, said: Option<DirectoryIds>) -> Refusal {
        let Identity { cluster: here, node, .. } = self.identity;
        if hello.common_protocol().is_none() {
            return Refusal::Protocol { min: wire::PROTOCOL_MIN, max: wire::PROTOCOL_MAX };
        }
        match &hello.caller {
            Caller::Client { cluster: Some(wanted) } | Caller::Peer { cluster: wanted, .. }
                if *wanted != here =>
            {
                Refusal::WrongCluster { here, wanted: *wanted }
            }
            Caller::Client { .. } => STILL_WAITING_REPLY,
            Caller::Peer { to, .. } if *to != node => {
                Refusal::WrongNode { here: node, wanted: *to }
            }
            Caller::Peer { from, .. } => {
                match said.and_then(|said| said.callee) {
                    Some(known) if known == self.claim => self.is_recognised.set(true),
                    Some(_) => return Refusal::Forgetful { node },
                    None => {}
                }
                if let (Some(other), Some(said)) = (self.others.borrow_mut().get_mut(from), said) {
                    // The latest directory id wins: a founder that has not voted or stored entries yet may start over
                    // with a new directory.
                    if other.claim.replace(said.caller) != Some(said.caller) {
                        self.newcomer.notify_one();
                    }
                }
                STILL_WAITING_REPLY
            }
        }
    }
}

/// Dials another founding node, with the same handshake that a running node uses.
async fn dial_founder(
    identity: Identity,
    claim: Claim,
    to: NodeId,
    address: String,
    security: Option<Security>,
) -> HandshakeOutcome {
    let greeted = async {
        let stream = TcpStream::connect(address).await?;
        let mut stream = match security {
            Some(security) => security.connect(to, stream).await?,
            None => Wire::Plain(stream),
        };
        let said = DirectoryIds { caller: claim, callee: None };
        initiate_handshake(&mut stream, &hello_for_peer(to, &identity), Some(said)).await
    };
    let greeting = match timeout(HANDSHAKE_TIMEOUT, greeted).await {
        Ok(Ok((greeting, _))) => greeting,
        Ok(Err(DialError::Denied(denial))) => return HandshakeOutcome::Nothing(denial.to_string()),
        Ok(Err(error)) => return HandshakeOutcome::Nothing(error.to_string()),
        Err(_) => {
            let millis = HANDSHAKE_TIMEOUT.as_millis();
            return HandshakeOutcome::Nothing(format!("no answer within {millis} ms"));
        }
    };
    match greeting {
        Greeting::Refused(Refusal::Forgetful { node }) if node == identity.node => {
            HandshakeOutcome::Objects
        }
        Greeting::Refused(STILL_WAITING_REPLY) => HandshakeOutcome::Agrees,
        Greeting::Welcome(Welcome { cluster, node, .. })
            if (cluster, node) == (identity.cluster, to) =>
        {
            HandshakeOutcome::Agrees
        }
        Greeting::Refused(Refusal::WrongCluster { here, wanted }) => {
            HandshakeOutcome::Nothing(format!(
                "that node belongs to cluster {here}, and not to {wanted}. Give the same --cluster and --member on all nodes; \
             to add this node to a cluster that runs, use `join`"
            ))
        }
        Greeting::Refused(refusal) => HandshakeOutcome::Nothing(refusal.to_string()),
        Greeting::Welcome(Welcome { cluster, node, .. }) => HandshakeOutcome::Nothing(format!(
            "that address belongs to node {node} of cluster {cluster}; check the members' addresses"
        )),
    }
}
