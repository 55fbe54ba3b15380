//! The event loop that drives the replica: inputs, one turn of the engine, effects.
//!
//! Owns the replica and all state that only the loop touches. Every turn (iteration) feeds in all pending input, from
//! sockets and disk alike, before the engine seals its batch; so a batch is whatever arrived while the last one was in
//! flight, and no timer delays anything. Never waits for a socket or the log; only small files are written on its
//! thread, and seldom: a new peer's directory id, a new address, whether unauthenticated callers are admitted.
//!
//! Next: `opener` for start-up, `place` for the listening address, `clock` for time, `calls` for client requests,
//! `admission` for authentication, `damage` for reports of disk damage, `stop` for shutdown, `engine::replica` for what
//! happens in a step. Peer messages come from `listener` and leave through `peers`; disk jobs go to `disk`.

mod admission;
mod agreement;
mod audit;
mod calls;
mod catch_up;
mod clock;
mod damage;
mod divergence;
mod evidence;
mod guards;
mod holders;
mod links;
mod loop_timer;
mod losses;
mod memory;
mod metadata_saver;
mod opener;
mod opening;
mod place;
mod receivers;
mod rejections;
mod service;
mod stop;
mod time;

use crate::clock::SystemClock;
use crate::config::NodeConfig;
use crate::descriptors::{self, ConnectionLimits};
use crate::disk::FileDisk;
use crate::error::NodeError;
use crate::log;
use crate::net::clients::{Clients, PendingClient, greet};
use crate::net::connection::{AdmittedCaller, ConnectionId, DecodedFrame, Inbound};
use crate::net::dialer::DialerContext;
use crate::net::edge::{Edge, Edges};
use crate::net::levels::ProtocolLevels;
use crate::net::listener;
use crate::net::outbound::Outbound;
use crate::net::peers::Peers;
use crate::net::time_servers::{TimeServers, poll_interval};
use crate::options::RunOptions;
use crate::ports::{ClockPort, DiskPort, MachinePorts, Ports};
use crate::task::AbortOnDrop;
use crate::text::program::join_instruction;
use admission::Admission;
use agreement::LoggedClusterSettings;
use clock::Clock;
use engine::agreement::ReplicatedSettings;
use engine::api::{LimitedResource, Rejection, Response, Token};
use engine::engine::RoleName;
use engine::hlc::Hlc;
use engine::ids::{ClusterId, LogIndex, NodeId};
use engine::limits;
use engine::limits::bounds::network as bounds;
use engine::raft::Membership;
use engine::replica::driver::{Input, LinkEvent, Output, Setup};
use engine::replica::{Event, Replica};
use engine::state_machine::divergence::StateChecks;
use engine::state_machine::unstable::MachineHealth;
use engine::state_machine::{MachineName, StateMachine};
use engine::storage::disk::JobDone;
use engine::time::{Micros, Now};
use engine::wire::client::{ClusterView, Greeting, Welcome};
use engine::wire::evidence::Condition;
use engine::wire::peer::PeerMessage;
use holders::Holders;
use links::LoggedElectionTimeout;
use memory::MemoryReportState;
use opener::{Cancellation, open_unless_stopped};
use opening::RecoveryProgress;
use queues::Queues;
use queues::wire::ServerFrame;
use service::{MachineService, MachineWithService, QueueService, ReplyOf, Service};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use stop::Stopping;
use time::LoggedTimeProblems;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

/// How long a node whose state has diverged keeps its connections, so that the others get its digest and can name it.
const DIVERGED_LINGER: Duration = Duration::from_millis(200);

/// Runs a node until its shutdown signal, or until its disk fails.
///
/// The data directory behind `ports.disk` must have been initialised for `config.identity`. Spawn the future: one that
/// is given to `block_on` costs a system call more each time it is woken.
///
/// # Errors
/// The address cannot be listened on, the data directory cannot be opened, a peer remembers a different directory for
/// this node, or the disk failed. Without [`RunOptions`], the node listens only on loopback, and opens no secured
/// directory.
pub async fn run<D: DiskPort, C: ClockPort>(
    config: NodeConfig,
    ports: Ports<D, C>,
) -> Result<(), NodeError> {
    run_with(config, ports, RunOptions::default()).await
}

/// Like [`run`], with options.
///
/// # Errors
/// Those of [`run`].
pub async fn run_with<D: DiskPort, C: ClockPort>(
    config: NodeConfig,
    ports: Ports<D, C>,
    options: RunOptions,
) -> Result<(), NodeError> {
    let Ports { disk, claims, clock, seed, shutdown, window, observer } = ports;
    let ports = MachinePorts { window, ..MachinePorts::new(disk, claims, clock, seed, shutdown) };
    let machine = Queues::new(&config.limits);
    serve(config, ports, MachineWithService { machine, service: QueueService(observer) }, options)
        .await
}

/// Spawns [`run_with`] on real files and clocks. Not generic, so that the loop and the engine are compiled here, with
/// this crate's optimisations.
#[inline(never)]
pub fn spawn(
    config: NodeConfig,
    ports: Ports<FileDisk, SystemClock>,
    options: RunOptions,
) -> JoinHandle<Result<(), NodeError>> {
    tokio::spawn(run_with(config, ports, options))
}

/// Runs a node whose cluster replicates `machine` instead of queues, until its shutdown signal, or until its disk
/// fails. Clients connect with `client::MachineClient`.
///
/// `machine` must be empty: the node brings it up to date from its directory. All nodes of a cluster run the same one.
/// For the directory and the ports see [`DataDirectory`](crate::DataDirectory).
///
/// # Errors
/// Those of [`run`].
pub async fn run_machine<D: DiskPort, C: ClockPort, M>(
    config: NodeConfig,
    ports: MachinePorts<D, C>,
    machine: M,
) -> Result<(), NodeError>
where
    M: StateMachine<Reply: Send> + Send + 'static,
{
    run_machine_with(config, ports, machine, RunOptions::default()).await
}

/// Like [`run_machine`], with options such as time servers.
///
/// # Errors
/// Those of [`run`].
pub async fn run_machine_with<D: DiskPort, C: ClockPort, M>(
    config: NodeConfig,
    mut ports: MachinePorts<D, C>,
    machine: M,
    options: RunOptions,
) -> Result<(), NodeError>
where
    M: StateMachine<Reply: Send> + Send + 'static,
{
    let service = MachineService::new(ports.monitored.take(), options.security.clone());
    serve(config, ports, MachineWithService { machine, service }, options).await
}

async fn serve<D: DiskPort, C: ClockPort, S: Service>(
    mut config: NodeConfig,
    ports: MachinePorts<D, C>,
    served: MachineWithService<S>,
    options: RunOptions,
) -> Result<(), NodeError> {
    let mut machine = S::machine_build();
    if let Some(detached) = served.machine.detached() {
        (machine.name, machine.version) = (detached.name(), detached.version());
    }
    ports.claims.check_machine(&machine.name).map_err(NodeError::refused)?;
    ports.claims.check_not_diverged(config.identity.node).map_err(NodeError::refused)?;
    guards::check_directory(&ports.claims, &options)?;
    guards::check_is_no_copy(&config, &ports.claims, &options).await?;
    guards::check_new_address(&config, &ports.claims, &options).await?;
    let (inbox, mut inbound) = mpsc::channel(bounds::INBOX_BATCHES_MAX.get());
    let edges = Edges::start(options.threads.min(RunOptions::THREADS_MAX), inbox);
    let listener = listener::bind_on(&edges.clients[0], config.listen.clone()).await?;
    guards::check_listener(&listener, &options)?;
    let ConnectionLimits { clients, handshakes } =
        descriptors::connection_limits(config.client_connections_max);
    config.client_connections_max = clients;
    let (done, mut disk_done) = mpsc::unbounded_channel();
    let mut shutdown = ports.shutdown;
    let claims = Arc::new(ports.claims);
    let levels =
        Arc::new(ProtocolLevels::with_max_level(options.level_max).held_at(options.level_hold));
    let own_settings = claims.restore_initial_settings(&mut config.limits);
    let clock = Clock::new(ports.clock, options.clock_error);
    let (identity, window, seed) = (config.identity.clone(), ports.window, ports.seed);
    let (security, edge) = (options.security, edges.peers.clone());
    let dialling =
        DialerContext { identity, claims, levels, edge, window, seed, security, machine };
    let (disk, settings) = (ports.disk, config.clone());
    let mut setup = Box::<Setup>::default();
    setup.level_max = dialling.levels.max;
    setup.level_hold = options.level_hold;
    // A released machine has no name, and may have got by with snapshots whose bytes differ.
    setup.compares_states = dialling.machine.name != MachineName::Unnamed;
    setup.is_timeout_adaptive = options.is_timeout_adaptive;
    setup.memory_bytes = options.memory_bytes;
    setup.time_servers = options.time_servers.iter().map(|name| poll_interval(name)).collect();
    setup.log_positions = dialling.claims.saved_log_positions();
    let open = move |cancellation: &Cancellation| {
        Driver::open((&settings, setup), clock, disk, cancellation, done, dialling, served)
    };
    let Some(driver) = open_unless_stopped(&mut shutdown, open).await else { return Ok(()) };
    let mut driver = driver?;
    driver.logged_agreement = LoggedClusterSettings::new(own_settings);
    driver.http_url = options.http_url;
    driver.add_evidence(driver.dialling.claims.saved_evidence());
    driver.save_shunned_addresses();
    driver.dialling.claims.record_move(&driver.dialling.identity);
    driver.warn_of_shunned_addresses();
    driver.set_memory(options.memory_bytes);
    driver.configure_time_servers(&options.time_servers);
    if let Ok(local) = listener.local_addr() {
        place::log_listen_address(driver.node, local, &driver.replica.status().membership);
    }
    let _listening = driver.start_listening(listener, &config, &edges.clients, handshakes);

    let inputs_max = bounds::TURN_INPUTS_MAX.get();
    let mut batches = Vec::with_capacity(inputs_max);
    let mut reports = Vec::with_capacity(inputs_max);
    let mut shutdown = pin!(client::poll_when_woken(shutdown));
    let mut timer = pin!(sleep_until(Instant::now()));
    let mut is_asked_to_stop = false;
    let DialerContext { claims, identity, .. } = &driver.dialling;
    let mut metadata = metadata_saver::MetadataSaver::new(
        claims.clone(),
        identity.address.clone(),
        driver.now.monotonic,
    );
    driver.run_turn()?;
    edges.wake_writers();
    while !driver.is_stopped() {
        let deadline = driver.next_deadline();
        if let Some(deadline) = deadline {
            // Every message from the leader postpones a follower's deadline. One early wake-up is cheaper than
            // resetting the timer each time.
            if deadline < timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(deadline);
            }
            // A replica with many entries to apply needs back-to-back loop iterations. Yield, so that the connection
            // tasks on this thread can still deliver heartbeats.
            if deadline <= Instant::now() {
                tokio::task::yield_now().await;
            }
        }
        tokio::select! {
            biased;
            () = &mut shutdown, if driver.stopping.is_none() => is_asked_to_stop = true,
            _ = disk_done.recv_many(&mut reports, inputs_max) => {}
            Some(batch) = inbound.recv() => batch.unpack_into(&mut batches),
            () = ports.wake.notified(), if S::IS_WOKEN => {}
            () = &mut timer, if deadline.is_some() => {}
        }
        while reports.len() < inputs_max
            && let Ok(report) = disk_done.try_recv()
        {
            reports.push(report);
        }
        while batches.len() < inputs_max
            && let Ok(batch) = inbound.try_recv()
        {
            batch.unpack_into(&mut batches);
        }
        bounds::TURN_INPUTS_MAX.note(batches.len());
        bounds::INBOX_BATCHES_MAX.note(batches.len());
        driver.begin_turn();
        reports.drain(..).for_each(|report| driver.step(Input::Disk(report)));
        batches.drain(..).for_each(|batch| driver.on_inbound(batch));
        if std::mem::take(&mut is_asked_to_stop) {
            driver.begin_to_stop();
        }
        let turn = driver.run_turn();
        edges.wake_writers();
        if driver.service.is_observed() {
            driver.clock.end_turn();
        }
        if let Err(error) = turn {
            driver.report_conflict(&edges).await;
            if driver.replica.diverged_at().is_some() {
                drop(driver.replica);
                sleep(DIVERGED_LINGER).await;
            }
            return Err(error);
        }
        metadata.save_if_due(
            driver.now.monotonic,
            &driver.dialling.identity.address,
            driver.replica.raft().vouched_by(),
        );
    }
    metadata
        .save_at_shutdown(&driver.dialling.identity.address, driver.replica.raft().vouched_by());
    edges.flush().await;
    let allowance = driver.replica.raft().disk_allowance();
    stop::seal_log(driver.replica.shut_down(), allowance, &mut driver.disk, &mut disk_done).await;
    Ok(())
}

/// The state of the loop.
struct Driver<D, C, S: Service> {
    replica: Replica<S::Machine>,
    service: S,
    outputs: Vec<Output<ReplyOf<S>>>,
    disk: D,
    clock: Clock<C>,
    /// The current time, read once per iteration of the event loop.
    now: Now,
    node: NodeId,
    cluster: ClusterId,
    priority: u8,
    clients: Clients,
    peers: Peers,
    dialling: DialerContext,
    view: ClusterView,
    view_check_at: Micros,
    view_check_interval: Micros,
    /// The timestamp of the last applied entry.
    log_time: Hlc,
    /// The node is no longer a member: it serves no client, and does not disrupt the remaining members.
    is_removed: bool,
    rejections: rejections::Rejections,
    /// As the directory has them.
    shunned_addresses: BTreeSet<String>,
    catch_up: catch_up::CatchUp,
    evidence: evidence::SharedEvidence,
    /// As the service last got it.
    condition: Condition,
    /// Set once the node was asked to stop.
    stopping: Option<Stopping>,
    logged_agreement: LoggedClusterSettings,
    outdated_peers: BTreeMap<NodeId, agreement::OutdatedPeer>,
    logged_checks: StateChecks,
    logged_health: MachineHealth,
    admission: Admission,
    time_servers: TimeServers,
    logged_timeout: LoggedElectionTimeout,
    logged_time: LoggedTimeProblems,
    holders: Holders,
    memory: MemoryReportState,
    losses: losses::LossLog,
    /// When to say next that an election waits for voters.
    awaited_voters_warning_at: Micros,
    stalled_disk_warning_at: Micros,
    http_url: Option<String>,
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    fn open(
        (config, setup): (&NodeConfig, Box<Setup>),
        mut clock: Clock<C>,
        mut disk: D,
        cancellation: &Cancellation,
        done: mpsc::UnboundedSender<JobDone>,
        dialling: DialerContext,
        MachineWithService { machine, mut service }: MachineWithService<S>,
    ) -> Result<Self, NodeError> {
        let now = clock.now();
        let engine = config.engine(dialling.seed);
        let begun_at = Instant::now();
        let elapsed = || begun_at.elapsed();
        let mut recovery = cancellation.wrap_disk(disk.recovery());
        let mut replica = opening::open(
            engine,
            machine,
            now,
            &mut recovery,
            elapsed,
            RecoveryProgress::log_progress,
        )?;
        dialling.claims.record_machine(&dialling.machine.name);
        if dialling.machine.name != MachineName::Queues {
            replica.serve_backups_without_records();
        }
        let mut outputs = Vec::new();
        replica.handle(now, Input::Start(setup), &mut outputs);
        replica.handle(now, Input::SteadyClock(clock.steady_now()), &mut outputs);
        let opened_in_ms = elapsed().as_millis();
        disk.start(done);
        let status = replica.status();
        let (last_index, term) = (status.last_index.0, status.term.0);
        log::info!(
            node = status.node.0,
            term,
            last_index,
            opened_in_ms,
            listen = config.listen,
            "log recovered"
        );
        damage::log_damage_found_in_recovery(
            replica.damaged_at_start(),
            &replica.wear(),
            replica.raft().has_uncertain_tail(),
        );
        service.on_open(&status);
        let mut peers = Peers::new(config, dialling.claims.configured_addresses(), now.monotonic);
        for member in replica.stranded_members() {
            peers.remember_non_member(now.monotonic, member.node, member.address.clone());
        }
        let shunned_addresses = peers.shunned_addresses().clone();
        peers.on_membership(now.monotonic, &status.membership);
        let (node, membership) = (status.node, &status.membership);
        if status.is_removed {
            log_removal(node, status.membership_index);
        } else if membership.was_given_out(node) && !membership.contains(node) {
            // Before its restart the node may have known that its removal is committed, without persisting that.
            log::warn!(
                "node {node} seems to be REMOVED from the cluster by entry {}, its latest membership entry; it stays \
                 idle unless that entry is rolled back",
                status.membership_index
            );
        }
        Ok(Self {
            view: peers.view(now.monotonic, &status),
            replica,
            service,
            outputs,
            disk,
            clock,
            now,
            node: config.identity.node,
            cluster: config.identity.cluster,
            priority: config.priority,
            clients: Clients::new(config.client_connections_max),
            peers,
            dialling,
            view_check_at: Micros::ZERO,
            view_check_interval: config.election_timeout,
            log_time: Hlc::ZERO,
            is_removed: status.is_removed,
            rejections: rejections::Rejections::default(),
            shunned_addresses,
            catch_up: catch_up::CatchUp::default(),
            evidence: evidence::SharedEvidence::default(),
            condition: Condition::default(),
            stopping: None,
            logged_agreement: LoggedClusterSettings::new(ReplicatedSettings::of(&config.limits)),
            outdated_peers: BTreeMap::new(),
            admission: Admission::default(),
            logged_checks: StateChecks::default(),
            logged_health: MachineHealth::default(),
            time_servers: TimeServers::default(),
            logged_timeout: LoggedElectionTimeout::new(config.election_timeout),
            logged_time: LoggedTimeProblems::default(),
            holders: Holders::default(),
            memory: MemoryReportState::default(),
            losses: losses::LossLog::default(),
            awaited_voters_warning_at: now.monotonic + damage::AWAITED_VOTERS_PATIENCE,
            stalled_disk_warning_at: now.monotonic,
            http_url: None,
        })
    }

    /// Accepts clients and peers until the returned task is dropped.
    fn start_listening(
        &self,
        listener: tokio::net::TcpListener,
        config: &NodeConfig,
        edges: &[Arc<Edge>],
        handshakes_max: usize,
    ) -> AbortOnDrop {
        let accepting = listener::accept_all(
            listener,
            config,
            &self.dialling,
            edges,
            handshakes_max,
            self.memory.budget(),
            self.clients.responses.clone(),
        );
        AbortOnDrop(edges[0].spawn(accepting))
    }

    fn next_deadline(&self) -> Option<Instant> {
        let own = [self.peers.next_expiry(), self.stop_deadline()];
        let deadline = own.into_iter().chain([self.replica.next_deadline()]).flatten().min()?;
        // Cap the wait at an hour, so that the sum cannot overflow.
        let wait = deadline.since(self.now.monotonic).0.min(Micros::from_secs(3_600).0);
        Some(self.clock.timer_at(self.now.monotonic + Micros(wait)))
    }

    fn begin_turn(&mut self) {
        self.now = self.clock.now();
        if self.service.is_observed() {
            self.service.on_loop_time(self.clock.begin_turn(self.now));
        }
        let steady = self.clock.steady_now();
        self.handle(Input::SteadyClock(steady));
        self.handle(Input::ResponseBudget(self.clients.response_budget()));
    }

    fn handle(&mut self, input: Input) {
        self.replica.handle(self.now, input, &mut self.outputs);
    }

    fn step(&mut self, input: Input) {
        self.service.on_input(self.now, &input);
        self.handle(input);
    }

    fn on_link(&mut self, peer: NodeId, event: LinkEvent) {
        self.handle(Input::Link { peer, event });
    }

    /// Runs the engine on the inputs of this loop iteration, and performs its effects.
    fn run_turn(&mut self) -> Result<(), NodeError> {
        self.rejections.verdict.take().map_or(Ok(()), Err)?;
        self.step(Input::Turn);
        let mut outputs = core::mem::take(&mut self.outputs);
        let performed = outputs.drain(..).try_for_each(|output| self.perform(output));
        self.outputs = outputs;
        performed?;
        self.sync_agreed_level_and_settings();
        self.check_outdated_peers()?;
        self.enforce_access_changes();
        self.peers.expire(self.now.monotonic);
        self.clients.expire(self.now.monotonic);
        self.peers.start_dialers(|callee| self.dialling.start(callee));
        if self.now.monotonic >= self.view_check_at {
            self.broadcast_view_if_changed();
        }
        if self.catch_up.on_turn(self.now.monotonic, &self.replica) != self.condition.is_caught_up {
            self.condition.is_caught_up ^= true;
            self.service.on_condition(&self.condition);
        }
        self.service.on_turn(self.now, &self.replica);
        Ok(())
    }

    fn perform(&mut self, output: Output<ReplyOf<S>>) -> Result<(), NodeError> {
        self.service.on_output(self.now, &output);
        match output {
            Output::Disk(job) => self.disk.submit(job),
            Output::Send { to, packet } => match &packet.message {
                PeerMessage::Raft(message) => self.peers.send(self.now.monotonic, to, message),
                message => {
                    if matches!(message, PeerMessage::LogRepair(_)) {
                        self.peers.keep_dialling(self.now.monotonic, to);
                    }
                    self.peers.send_if_connected(to, message);
                }
            },
            Output::Broadcast(packet) => {
                self.peers.broadcast(&packet.message);
                self.log_state_checks();
            }
            Output::Respond { token, response } => {
                let is_own = self.handle_handover_response(token, &response)
                    || self.handle_admission_response(token, &response);
                if !is_own {
                    self.respond(token, response);
                }
            }
            Output::TimeRequest { server, datagram } => {
                self.time_servers.queue_request(server, datagram)
            }
            Output::Event(event) => return self.on_event(event),
            _ => {}
        }
        Ok(())
    }

    fn respond(&mut self, token: Token, mut response: Response<ReplyOf<S>>) {
        // A small read request can ask for many megabytes, so it is refused if the client's send queue is congested.
        // The client then retries.
        if let Response::Answer { bodies, .. } | Response::Stale { bodies, .. } = &response
            && (S::HAS_LARGE_REPLIES || !bodies.is_empty())
            && let Some(full) = self.clients.rejection_if_congested(token)
        {
            response = Response::Rejected(full);
        }
        if let Response::Rejected(rejection) = &response
            && let Some(denied) = rejection.as_denial()
        {
            self.clients.log_denied(self.now.monotonic, token, &denied);
            if let Some(security) = &self.dialling.security {
                security.counters().record_denial();
            }
        }
        if self.dialling.security.is_some() {
            self.redact(token, &mut response);
        }
        self.record_lease_holder(token, &response);
        if matches!(
            response,
            Response::Unknown { .. }
                | Response::Rejected(Rejection::Full { what: LimitedResource::WaitingBytes, .. })
        ) {
            self.clients.note_put_off(token);
        }
        let substitute =
            self.clients.response_budget().substitute_for(&response, self.replica.raft().leader());
        let writer =
            |response| move |out: &mut _, request| S::write_response(out, request, response);
        self.clients.respond(token, writer(response), writer(substitute));
    }

    fn on_event(&mut self, event: Event) -> Result<(), NodeError> {
        match event {
            Event::Role { role, term, leader } => {
                let leader = leader.map(|leader| leader.0);
                log::info!(role = role_name(role), term = term.0, leader, "role");
                self.view_check_at = self.now.monotonic;
            }
            Event::Applied { hlc, .. } => self.log_time = hlc,
            Event::Truncated { from } => {
                log::info!(from = from.0, "truncated log entries that conflict with the leader's");
            }
            Event::Membership { index, membership } => {
                log::info!(index = index.0, "members: {}", describe(&membership));
                self.peers.on_membership(self.now.monotonic, &membership);
                self.dialling.adopt_address(self.peers.own_address());
                self.save_shunned_addresses();
                self.view_check_at = self.now.monotonic;
            }
            Event::Removed { index } => {
                log_removal(self.node, index);
                self.is_removed = true;
            }
            Event::Installed { index, hlc, .. } => {
                log::info!(index = index.0, "installed a snapshot");
                self.log_time = hlc;
            }
            Event::Damaged { index, is_snapshot } => damage::log_damaged(index, is_snapshot),
            Event::FileDamaged(damaged) => damage::log_file_damaged(&damaged),
            Event::Repaired { entries } => damage::log_repaired(entries),
            Event::SnapshotTooLarge { index, bytes } => {
                let max = limits::SNAPSHOT_BYTES_MAX;
                log::error!(%index, bytes, max, "this node CANNOT catch up: the snapshot it needs is too large; reduce the backlog, or shorten \
                     dedup_window");
            }
            Event::Lost { index } => {
                log::error!(
                    index = index.0,
                    "data lost: a log entry that contains messages is missing on all members"
                );
            }
            Event::Space { shortage: Some(shortage) } => {
                log::warn!("sends are REFUSED: {shortage}");
            }
            Event::Space { shortage: None } => {
                log::info!("disk space is available again: sends are accepted");
            }
            Event::Fatal { reason } => return Err(self.stop_error(reason)),
        }
        Ok(())
    }

    fn on_inbound(&mut self, inbound: Inbound) {
        match inbound {
            Inbound::Batch(batch) => batch.into_iter().for_each(|event| self.on_inbound(event)),
            Inbound::Messages { from, messages, room: _room } => {
                self.peers.on_heard(self.now.monotonic, from);
                for message in messages {
                    match message {
                        PeerMessage::Raft(message) => {
                            self.catch_up.on_message(&message);
                            self.step(Input::Packet { from, packet: message.into() })
                        }
                        PeerMessage::Evidence(evidence) => self.add_evidence(evidence),
                        PeerMessage::Digest(_) => {
                            self.handle(Input::Packet { from, packet: message.into() });
                            self.log_state_checks();
                        }
                        _ => self.handle(Input::Packet { from, packet: message.into() }),
                    }
                }
            }
            Inbound::Calls { connection, calls, room: _room, upload: _upload, mut share } => {
                self.clients.on_heard(self.now.monotonic, connection);
                for asked in calls {
                    match asked {
                        DecodedFrame::Frame(call, tail) => {
                            self.on_client_frame(connection, call, tail, &mut share)
                        }
                        DecodedFrame::Question { request, question } => {
                            self.on_admin_request(connection, request, &question);
                        }
                    }
                }
            }
            Inbound::Uploading { connection } => {
                self.clients.on_upload_progress(self.now.monotonic, connection)
            }
            Inbound::HeldBack { connection } => {
                // While a client is under back-pressure its pings are not read, so it gets an unsolicited pong. Clients
                // of all releases accept any pong as a keepalive.
                self.clients.on_heard(self.now.monotonic, connection);
                self.clients.send(connection, &ServerFrame::Pong(0));
            }
            Inbound::BytesMoving { node } => self.on_long_message_progress(node),
            Inbound::RoundTrip { node, round_trip } => self.on_round_trip(node, round_trip),
            Inbound::Opened { connection, caller, outbound } => {
                self.on_opened(connection, caller, outbound);
            }
            Inbound::Closed { connection } => {
                let mut forgotten: Vec<Token> = Vec::new();
                self.admission.on_closed(connection);
                self.clients.on_closed(connection, &mut forgotten);
                for token in forgotten {
                    self.step(Input::Cancel { token });
                }
            }
            Inbound::ServerTime { server, packet } => {
                self.handle(Input::TimeResponse { server, datagram: packet });
            }
            Inbound::PeerClosed { from } => self.on_link(from, LinkEvent::Disconnected),
            Inbound::Disowned { by } => self.on_rejected(by, by.to_string(), None),
            Inbound::Displaced { peer, at, by } => self.on_rejected(peer, at, Some(by)),
            Inbound::Speaks { node, level, machine_version } => {
                self.note_evidence_reader(node, level);
                self.on_negotiated_level(node, level);
                self.on_link(node, LinkEvent::MachineVersion(machine_version));
            }
            Inbound::Announces { node, level } => self.on_announced_level(node, level),
            Inbound::Dialled { dialer, to, reached } => {
                if reached.is_none() {
                    self.on_link(to, LinkEvent::MachineVersion(None));
                }
                self.peers.on_dialled(self.now.monotonic, dialer, to, reached);
                self.save_shunned_addresses();
                self.send_evidence(to);
                self.view_check_at = self.now.monotonic;
            }
        }
    }

    fn on_opened(
        &mut self,
        connection: ConnectionId,
        caller: AdmittedCaller,
        outbound: Arc<Outbound>,
    ) {
        match caller {
            AdmittedCaller::Client { address, protocol, claimed } => {
                let newcomer = PendingClient { connection, address, protocol, outbound };
                self.on_client_identity(newcomer, claimed);
            }
            AdmittedCaller::Peer { from, address, protocol } => {
                let tail = self.dialling.machine.to_tail(protocol);
                let mut welcome = self.welcome_message(protocol);
                self.peers.add_own_address(&mut welcome.view);
                greet(&outbound, &Greeting::Welcome(welcome), tail);
                self.peers.on_peer_connected(self.now.monotonic, from, address);
                self.note_evidence_reader(from, protocol);
                self.on_negotiated_level(from, protocol);
            }
        }
    }

    fn welcome_message(&self, protocol: u16) -> Welcome {
        let (cluster, node, view) = (self.cluster, self.node, self.view.clone());
        Welcome { protocol, cluster, node, view }
    }

    /// Notifies all clients if the leader, the term or a member's health has changed.
    fn broadcast_view_if_changed(&mut self) {
        self.view_check_at = self.now.monotonic + self.view_check_interval;
        let is_leader = self.replica.raft().is_leader();
        let misplaced = self.peers.check_addresses(self.now.monotonic, is_leader);
        self.handle(Input::Addresses(misplaced));
        self.log_election_timeout_changes();
        self.log_full_pools();
        self.log_machine_health();
        self.log_losses();
        self.warn_of_awaited_voters();
        self.warn_of_stalled_disk();
        self.warn_of_time_problems();
        let view = self.peers.view(self.now.monotonic, &self.replica.status());
        self.service.on_view(&view);
        let is_mute = |leader| leader != self.node && !self.peers.is_connected(leader);
        self.service.on_leader_link(!view.leader.is_some_and(is_mute));
        if view != self.view {
            self.view = view;
            self.clients.broadcast(&ServerFrame::View(self.view.clone()));
        }
    }
}

fn role_name(role: RoleName) -> &'static str {
    match role {
        RoleName::Follower => "follower",
        RoleName::PreCandidate => "pre-candidate",
        RoleName::Candidate => "candidate",
        RoleName::Leader => "leader",
    }
}

/// Formats a membership for a log line.
fn describe(membership: &Membership) -> String {
    let list = |nodes: &[NodeId]| {
        let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        nodes.join(", ")
    };
    let mut line = format!("voters {}", list(membership.incoming()));
    let learners: Vec<NodeId> = membership.learners().collect();
    if !learners.is_empty() {
        line.push_str(&format!("; learners {}", list(&learners)));
    }
    if membership.is_joint() {
        line.push_str(&format!("; changing from voters {}", list(membership.outgoing())));
    }
    line
}

fn log_removal(node: NodeId, index: LogIndex) {
    log::warn!(
        "node {node} WAS REMOVED from the cluster, by entry {index}. Stop it, and keep its data directory until the \
         cluster is verified. To bring this machine back, give it an empty directory and {}",
        join_instruction("")
    );
}
