//! Flow control for simulated connections.
//!
//! On a real network this module only passes writes through. The simulated network accepts any amount, so a writer
//! would never wait for a slow reader; there a [`FlowControlPort`] sets the limit. Next: `outbound` for the queued
//! bytes.

use crate::ports::FlowControlPort;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// The simulated flow-control window of one connection.
#[derive(Debug)]
pub(crate) struct FlowControlWindow {
    port: Option<Arc<dyn FlowControlPort>>,
    /// The dialling side's address, which identifies the connection.
    caller: SocketAddr,
}

impl FlowControlWindow {
    pub(crate) fn new(port: Option<Arc<dyn FlowControlPort>>, caller: SocketAddr) -> Self {
        Self { port, caller }
    }

    /// Writes all of `bytes`, as fast as the flow-control window allows.
    pub(crate) async fn write(
        &self,
        stream: &mut (impl AsyncWrite + Unpin),
        mut bytes: &[u8],
    ) -> io::Result<()> {
        while let Some(port) = &self.port
            && !bytes.is_empty()
        {
            let room = port.room(self.caller, bytes.len()).await.min(bytes.len());
            stream.write_all(&bytes[..room]).await?;
            stream.flush().await?;
            bytes = &bytes[room..];
        }
        stream.write_all(bytes).await?;
        stream.flush().await
    }
}
