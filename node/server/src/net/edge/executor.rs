//! Runs an edge's tasks on a thread of its own. The simulator has `simulated.rs` in place of this file.

use crate::log;
use crate::runtime::runtime;
use std::io;
use std::os::fd::AsFd;
use std::thread;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The runtime of an edge; by default, that of the caller.
#[derive(Debug, Default)]
pub(super) struct Executor(Option<Handle>);

/// Dropping this ends the thread, and waits until its sockets are closed.
#[derive(Debug, Default)]
pub(super) struct EdgeThread(Option<(oneshot::Sender<()>, thread::JoinHandle<()>)>);

impl Executor {
    pub(super) fn start(name: String) -> (Self, EdgeThread) {
        let started = runtime().and_then(|runtime| {
            let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
            let run = move || drop(runtime.block_on(stopped));
            let thread = thread::Builder::new().name(name.clone()).spawn(run)?;
            Ok((Self(Some(handle)), EdgeThread(Some((stop, thread)))))
        });
        started.unwrap_or_else(|error| {
            log::warn!(
                "cannot start the thread {name}, so its work runs on the event loop: {error}; allow this process \
                 more threads and open files, or lower `threads`"
            );
            Default::default()
        })
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        match &self.0 {
            Some(runtime) => runtime.spawn(task),
            None => tokio::spawn(task),
        }
    }

    /// A socket is tied to the runtime that has registered it, so it is replaced by a duplicate. That works under TLS,
    /// too, which does not give its socket back.
    pub(super) fn adopt(&self, socket: &mut TcpStream) -> io::Result<()> {
        if let Some(runtime) = &self.0 {
            let _context = runtime.enter();
            *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        }
        Ok(())
    }
}

impl Drop for EdgeThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // If the thread has panicked, it has printed that already.
            let _ = thread.join();
        }
    }
}
