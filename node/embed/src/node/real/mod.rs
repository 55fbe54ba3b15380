//! Starts a node on real files and sockets. Its loop and its worker each get a thread, so that the program's runtime
//! cannot delay a heartbeat.

mod directory;

use super::error::StartError;
use super::lifecycle::{Endpoint, Launched, Lifecycle, NODE_PANICKED, serve};
use super::settings::Settings;
use crate::disk::StoreError;
use crate::host::{Build, Hosted};
use crate::storage::{self, Place, Storage};
use client::Options;
use directory::{Directory, disk_error};
use server::monitor::Monitored;
use server::security::Secret;
use server::{NodeError, RunOptions, memory};
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// The directory of a machine's store, within its node's.
const STORE_DIRECTORY: &str = "state";
/// How long a dropped node waits for its blocking tasks, such as a name lookup.
const BLOCKING_TASKS_TIMEOUT: Duration = Duration::from_secs(1);
/// As much as a main thread has, for deeply nested states.
const WORKER_STACK_BYTES: usize = 8 << 20;

pub(super) async fn launch(
    settings: Settings,
    build: Build,
) -> Result<(Launched, Endpoint), StartError> {
    let directory = Directory::prepare(&settings, build).await?;
    let identity = directory.identity().clone();
    let cluster = matches!(directory, Directory::Ready(..)).then_some(identity.cluster);
    let options = Options { cluster, ..Options::default() };
    let endpoint = Endpoint {
        addresses: vec![identity.address],
        options,
        secret: Secret::of(&settings.data)?,
    };
    let (lifecycle, monitored) = Lifecycle::new(identity.node);
    let (machine, closed) = start_worker(&settings, build, lifecycle.wake.clone()).await?;
    let (link, shared) = (machine.link(), lifecycle.clone());
    let stall_timeout = Duration::from_micros(settings.bounds().stall_timeout.0);
    let runner = NodeThread::spawn(move || {
        let node = run(settings, (shared.clone(), monitored), directory, machine);
        shared.supervise(node, closed, stall_timeout)
    });
    let runner = Box::new(runner.await.map_err(StartError::Thread)?);
    Ok((Launched { link, lifecycle, _runner: runner }, endpoint))
}

async fn run(
    settings: Settings,
    (lifecycle, monitored): (Arc<Lifecycle>, Monitored),
    directory: Directory,
    machine: Hosted,
) -> Result<(), NodeError> {
    let (directory, security) = tokio::select! {
        biased;
        opened = directory.open(&settings, &lifecycle.monitor) => opened?,
        () = lifecycle.clone().stop_requested() => return Ok(()),
    };
    lifecycle.id.set(directory.identity().node);
    let (mut config, ports) =
        directory.into_ports(Box::pin(std::future::pending())).map_err(disk_error)?;
    config.listen = settings.listen.clone().unwrap_or(config.listen);
    let mut options = RunOptions::default();
    options.security = security;
    options.time_servers = settings.time_servers.clone();
    options.memory_bytes =
        memory::effective_memory_limit(&memory::SystemMemory).map(|(bytes, _)| bytes);
    options.threads =
        RunOptions::default_threads(thread::available_parallelism().map_or(1, usize::from));
    // A task is cheaper to wake than the future that a runtime blocks on.
    tokio::spawn(serve(settings, (lifecycle, monitored), (config, ports, options), machine))
        .await
        .expect(NODE_PANICKED)
}

/// A thread with a runtime. Dropping it ends all its tasks, and returns when they have released the directory.
struct NodeThread(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl NodeThread {
    async fn spawn<F: Future<Output = ()>>(
        run: impl FnOnce() -> F + Send + 'static,
    ) -> io::Result<Self> {
        let ((abort, aborted), (fail, failed)) = (oneshot::channel(), oneshot::channel());
        let main = move || {
            let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(fail.send(error)),
            };
            drop(fail);
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = aborted => {}
                    () = run() => {}
                }
            });
            runtime.shutdown_timeout(BLOCKING_TASKS_TIMEOUT);
        };
        let thread =
            Self(Some((abort, thread::Builder::new().name("posthaste".to_owned()).spawn(main)?)));
        failed.await.map_or(Ok(thread), Err)
    }
}

impl Drop for NodeThread {
    fn drop(&mut self) {
        if let Some((abort, thread)) = self.0.take() {
            drop(abort);
            // A read that was never run may hold the last reference to its node, and is dropped on that thread.
            if thread.thread().id() != thread::current().id() {
                drop(thread.join());
            }
        }
    }
}

/// Opens the machine's store on the thread that will work on it. The receiver completes when the store is closed.
async fn start_worker(
    settings: &Settings,
    build: Build,
    wake: Arc<Notify>,
) -> Result<(Hosted, oneshot::Receiver<()>), StartError> {
    let (directory, bounds) = (settings.data.join(STORE_DIRECTORY), settings.bounds());
    let ((open, opened), (close, closed), place) =
        (oneshot::channel(), oneshot::channel(), directory.clone());
    let work = move || {
        let opening = || -> Result<_, StoreError> {
            let lock = build.keeps_state.then(|| storage::lock(&place)).transpose()?;
            let backend = build.open(Storage(Place::Directory(place.clone())))?;
            Ok((Hosted::new(backend, build, bounds)?, lock))
        };
        match opening() {
            Ok((machine, _lock)) => {
                let link = machine.link();
                drop(open.send(Ok(machine)));
                link.serve(|| wake.notify_one());
            }
            Err(error) => drop(open.send(Err(error))),
        }
        drop(close);
    };
    thread::Builder::new()
        .name("machine".to_owned())
        .stack_size(WORKER_STACK_BYTES)
        .spawn(work)
        .map_err(StartError::Thread)?;
    let opened = opened.await.unwrap_or_else(|_| Err("it panicked".into()));
    Ok((opened.map_err(|error| StartError::Store { directory, error })?, closed))
}
