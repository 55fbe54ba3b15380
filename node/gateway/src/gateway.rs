//! Authenticates requests, and keeps a [`Caller`] for each user who has come lately.
//!
//! Refuses credentials only after the node has caught up with the leader, so new ones work on every node at once.
//! Accepting them grants nothing yet: the leader checks the token of the caller's connection itself.

use crate::caller::{CLIENTS_MAX, Caller, Dial, HOLD};
use crate::exchange::token_in;
use crate::exchange::{Rejection, Request, is_encrypted};
use crate::ports::Environment;
use crate::view::NodeView;
use client::{Pass, ReadFrom};
use engine::access::{ADMINISTRATOR, Access, User};
use engine::ids::MessageId;
use engine::storage::Identity;
use engine::time::Micros;
use engine::wire::access::Denial;
use hyper::StatusCode;
use server::log_limit::LogLimit;
use server::security::{Security, hash};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use zeroize::Zeroizing;

/// A client connects to every member; few clusters have more.
const DESCRIPTORS_PER_CALLER: usize = 7 * CLIENTS_MAX;

/// What a caller's connections show to the cluster.
pub(crate) struct Login {
    /// `None` for the administrator.
    pub(crate) user: Option<User>,
    pub(crate) token: Zeroizing<[u8; 32]>,
}

/// A token's hash, and the fingerprint of the authority that its connections trust. `None` without a pass.
type CallerKey = Option<([u8; 32], String)>;
/// When a caller last came, and the caller once it has connected.
type CallerSlot = (Instant, Rc<OnceCell<Rc<Caller>>>);

/// The state that all routes share.
pub(crate) struct Gateway {
    pub(crate) identity: Identity,
    pub(crate) security: Option<Security>,
    pub(crate) node: NodeView,
    pub(crate) environment: Rc<Environment>,
    /// Room for the parsed batches of plain HTTP.
    pub(crate) parsed_bytes: tokio::sync::Semaphore,
    callers: RefCell<BTreeMap<CallerKey, CallerSlot>>,
    /// A further caller replaces the one that has been idle longest.
    callers_max: usize,
    started: Instant,
    log_limit: RefCell<LogLimit>,
}

impl Gateway {
    pub(crate) fn start(
        identity: Identity,
        security: Option<Security>,
        node: NodeView,
        environment: Environment,
        descriptors: usize,
    ) -> Rc<Self> {
        let (callers, callers_max) = (RefCell::default(), descriptors / DESCRIPTORS_PER_CALLER + 1);
        let gateway = Rc::new(Self {
            identity,
            security,
            node,
            environment: Rc::new(environment),
            parsed_bytes: tokio::sync::Semaphore::new(crate::rest::PARSED_BYTES_MAX),
            callers,
            callers_max,
            started: Instant::now(),
            log_limit: RefCell::default(),
        });
        tokio::task::spawn_local(gateway.clone().forget_changed_users());
        gateway
    }

    /// The time against which signatures and receipt handles are judged, in milliseconds since 1970-01-01 UTC.
    pub(crate) fn now_millis(&self) -> u64 {
        self.environment.wall_millis()
    }

    async fn forget_changed_users(self: Rc<Self>) {
        let mut changes = self.node.access.clone();
        while changes.changed().await.is_ok() {
            let access = changes.borrow();
            let is_current = |caller: &Rc<Caller>| match &caller.user {
                Some(user) => access.user(user.id) == Some(user),
                None => !caller.name.is_empty() || access.admits_strangers != Some(false),
            };
            self.callers.borrow_mut().retain(|_, (_, slot)| slot.get().is_some_and(is_current));
        }
    }

    /// The caller that a request's bearer token names.
    pub(crate) async fn caller(&self, request: &Request) -> Result<Rc<Caller>, Rejection> {
        let way = "show the token of a current pass as `Authorization: Bearer TOKEN`; `posthaste pass token` prints it";
        let Some(token) = token_in(request.headers()) else {
            return self.stranger(request, way).await;
        };
        let find = |security: &Security, access: &Access| {
            let shown = hash(&token);
            let user = access.users().find(|user| user.tokens.contains(&shown)).cloned();
            (user.is_some() || security.is_administrator(&token))
                .then(|| Login { user, token: token.into() })
        };
        self.authenticate(request, &find, way).await
    }

    /// The node's own caller, who may do everything.
    pub(crate) async fn own(&self) -> Result<Rc<Caller>, Rejection> {
        let token = self.security.as_ref().map(Security::administrator_token);
        self.connect(token.map(|token| Login { user: None, token })).await
    }

    /// The caller of a request without credentials. `way` tells how to get them.
    pub(crate) async fn stranger(
        &self,
        request: &Request,
        way: &str,
    ) -> Result<Rc<Caller>, Rejection> {
        match &self.security {
            Some(security) if !security.is_gradual() => Err(self.deny(security, request, way)),
            Some(_) | None => self.connect(None).await,
        }
    }

    /// The caller whose credentials `find` recognises; in an open cluster, anybody.
    pub(crate) async fn authenticate(
        &self,
        request: &Request,
        find: &dyn Fn(&Security, &Access) -> Option<Login>,
        way: &str,
    ) -> Result<Rc<Caller>, Rejection> {
        let Some(security) = &self.security else { return self.connect(None).await };
        if !is_encrypted(request) {
            return Err(self.deny(security, request, way));
        }
        let mut login = find(security, &self.node.access.borrow());
        if login.is_none() {
            let caught_up = tokio::time::timeout(HOLD, Box::pin(self.catch_up())).await;
            caught_up.map_err(|_| unavailable("this node lags behind; try another"))??;
            login = find(security, &self.node.access.borrow());
        }
        self.connect(Some(login.ok_or_else(|| self.deny(security, request, way))?)).await
    }

    fn deny(&self, security: &Security, request: &Request, way: &str) -> Rejection {
        security.counts().refused(&Denial::Unknown);
        let now = Micros::from_secs(self.started.elapsed().as_secs());
        if let Some(suppressed) = self.log_limit.borrow_mut().admit(now) {
            let from = crate::proxy::source(request);
            tracing::warn!(target: "audit", suppressed, "refused an HTTP request from {from}: no valid credentials");
        }
        if is_encrypted(request) {
            Rejection::new(StatusCode::UNAUTHORIZED, format!("this cluster is secured: {way}"))
        } else {
            let reason = format!(
                "this cluster is secured: use https://, and {way}; if TLS ends at a proxy, have that send X-Forwarded-Proto, and name it in --trusted-proxies"
            );
            Rejection::new(StatusCode::FORBIDDEN, reason)
        }
    }

    /// Waits until this node has applied all that is committed now.
    async fn catch_up(&self) -> Result<(), Rejection> {
        let leader = self.own().await?.client.reader(ReadFrom::Leader);
        // Any linearizable read tells the index.
        let at = leader.get("-", MessageId([0; 16])).await.map_err(unavailable)?.at;
        let lags = || self.node.inspect(move |_, replica| replica.applied_index() < at);
        while lags().await.ok_or_else(|| unavailable("this node is stopping; try another"))? {}
        Ok(())
    }

    async fn connect(&self, login: Option<Login>) -> Result<Rc<Caller>, Rejection> {
        let secured = login.as_ref().zip(self.security.as_ref());
        let slot = self.slot(secured.map(|(login, it)| (hash(&login.token).0, it.fingerprint())));
        slot.get_or_try_init(|| Box::pin(self.dial(login))).await.cloned()
    }

    fn slot(&self, key: CallerKey) -> Rc<OnceCell<Rc<Caller>>> {
        let (mut callers, now) = (self.callers.borrow_mut(), Instant::now());
        if callers.len() >= self.callers_max && !callers.contains_key(&key) {
            let oldest = callers.values().map(|(used, _)| *used).min();
            callers.retain(|_, (used, _)| Some(*used) != oldest);
        }
        let (used, slot) = callers.entry(key).or_insert_with(|| (now, Rc::default()));
        *used = now;
        slot.clone()
    }

    async fn dial(&self, login: Option<Login>) -> Result<Rc<Caller>, Rejection> {
        let Identity { node, address, members, .. } = &self.identity;
        let others =
            members.iter().filter(|(member, _)| member != node).map(|(_, address)| address);
        let addresses: Vec<_> = [address].into_iter().chain(others).cloned().collect();
        let pass = login.as_ref().zip(self.security.as_ref()).map(|(login, security)| {
            let name = login.user.as_ref().map_or(ADMINISTRATOR, |user| &user.name).to_owned();
            Pass::new(addresses.clone(), name, login.token.clone(), security.authority())
                .expect("the node has made the authority's certificate")
        });
        let dial = Dial {
            cluster: self.identity.cluster,
            addresses,
            pass,
            environment: self.environment.clone(),
        };
        let caller = Caller::connect(dial, login.and_then(|login| login.user)).await;
        caller.map(Rc::new).map_err(unavailable)
    }
}

fn unavailable(reason: impl ToString) -> Rejection {
    Rejection::new(StatusCode::SERVICE_UNAVAILABLE, reason.to_string())
}
