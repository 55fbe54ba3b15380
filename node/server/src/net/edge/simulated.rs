//! Stands in for `executor.rs` in the simulator, whose scheduler interleaves an edge's tasks with the loop by the seed.

use std::io;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

#[derive(Debug, Default)]
pub(super) struct Executor(());

#[derive(Debug)]
pub(super) struct EdgeThread;

impl Executor {
    pub(super) fn start(_name: String) -> (Self, EdgeThread) {
        (Self(()), EdgeThread)
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        tokio::spawn(task)
    }

    pub(super) fn adopt(&self, _socket: &mut TcpStream) -> io::Result<()> {
        Ok(())
    }
}
