//! Starts a node on the current host of a simulation. The worker is a task that takes simulated time.

use super::error::StartError;
use super::lifecycle::{Endpoint, Launched, Lifecycle, serve};
use super::settings::{FirstStart, Settings};
use crate::codec::{self, opaque::Opaque};
use crate::context::CommandContext;
use crate::disk::StoreError;
use crate::error::LocalError;
use crate::host::link::Link;
use crate::host::reply::describe_reply;
use crate::host::worker::Follower;
use crate::host::{Bounds, Build, Hosted};
use crate::simulation::file::SimulatedFile;
use client::Options;
use server::monitor::Phase;
use server::security::Security;
use server::task::AbortOnDrop;
use sim::app::Host;
use sim::streams::Stream;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

pub(super) async fn launch(
    settings: Settings,
    build: Build,
) -> Result<(Launched, Endpoint), StartError> {
    let is_founder = matches!(settings.first_start, None | Some(FirstStart::Found { .. }));
    let host = Host::current().filter(|_| is_founder).ok_or(StartError::NotSimulated)?;
    let (config, ports, mut options) = host.ports();
    let (identity, secret) = (config.identity.clone(), settings.secret.clone());
    options.security =
        secret.as_ref().map(|secret| Security::new(secret, &identity, false)).transpose()?;
    let machine = open(&host, build, settings.bounds())
        .map_err(|error| StartError::Machine(error.to_string()))?;
    let (link, (lifecycle, monitored), (close, closed)) =
        (machine.link(), Lifecycle::new(identity.node), oneshot::channel());
    if host.is_traced() {
        link.add_follower(Box::new(Tracer(host.clone())));
    }
    tokio::spawn(work(link.clone(), lifecycle.wake.clone(), host.stream("worker"), close));
    tokio::spawn(report_leadership(host.clone(), lifecycle.clone()));
    let stall_timeout = Duration::from_micros(settings.bounds().stall_timeout.0);
    let node = serve(settings, (lifecycle.clone(), monitored), (config, ports, options), machine);
    let runner =
        AbortOnDrop(tokio::spawn(lifecycle.clone().supervise(node, closed, stall_timeout)));
    let options = Options { timeout: Options::default().timeout, ..host.cluster().options() };
    let endpoint = Endpoint { addresses: vec![identity.address], options, secret };
    Ok((Launched { link, lifecycle, _runner: Box::new(runner) }, endpoint))
}

fn open(host: &Host, mut build: Build, bounds: Bounds) -> Result<Hosted, StoreError> {
    let file = host.store(|| SimulatedFile::new(host.cluster().seed(), host.number()));
    file.lose_power();
    let mut backend = build.open(file.open())?;
    if backend.built_in().is_some() && !host.is_upgraded() {
        // That of either release.
        build.version = host.cluster().stream("old version").pick(&[1, 2, 2]);
    }
    let mut stream = host.stream("bounds");
    let mut lowered = |bytes| stream.pick(&[1_000, bytes]);
    let mut bounds = Bounds {
        backlog_bytes: lowered(bounds.backlog_bytes),
        piece_bytes: lowered(bounds.piece_bytes),
        unsent_bytes: lowered(bounds.unsent_bytes),
        ..bounds
    };
    // About one entry, so that commands meet the cursor of a snapshot.
    if build.hooks.is_some() && stream.one_in(4) {
        bounds.piece_bytes = 80;
    }
    Hosted::new(backend, build, bounds)
}

async fn work(
    link: Arc<Link>,
    wake: Arc<Notify>,
    mut stream: Stream,
    _closed: oneshot::Sender<()>,
) {
    while link.next_work().await {
        // Mostly quick, at times slow, and seldom hung for longer than the default stall timeout.
        match stream.between(0, 5_000) {
            0 => tokio::time::sleep(Duration::from_secs(6)).await,
            millis @ 1..=100 => tokio::time::sleep(Duration::from_millis(millis)).await,
            _ => tokio::task::yield_now().await,
        }
        link.step();
        wake.notify_one();
    }
    link.drop_worker();
}

/// Writes the commands to the trace of the run. Their types need not be `Debug`, so they are shown as JSON.
struct Tracer(Host);

impl Follower for Tracer {
    fn on_applied(&mut self, at: CommandContext, command: &[u8], reply: &[u8]) -> bool {
        self.0.note_command((at.index, at.offset), at.term, || {
            let command = codec::decode_committed::<Opaque>(command).map(|it| format!("{it:?}"));
            format!("{} -> {}", command.unwrap_or_else(|why| why), describe_reply::<Opaque>(reply))
        });
        true
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn on_replaced(&mut self, _: LocalError) -> bool {
        true
    }
}

async fn report_leadership(host: Host, lifecycle: Arc<Lifecycle>) {
    let mut known = Phase::Opening;
    while known != Phase::Stopped {
        known = lifecycle.monitor.phase().wait_for(|it| (it != known).then_some(it)).await;
        if let Phase::Leading(term) = known {
            host.note_leadership(term);
        }
    }
}
