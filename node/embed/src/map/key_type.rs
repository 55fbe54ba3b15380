//! Keeps a key with a new enum variant out of the map until all members can decode it.
//!
//! Each node declares the variants of its key type through the log. Members then judge a command by those declarations
//! and not by their own types, so all come to the same result.

use super::protocol::{MapCommand, MapReply};
use super::untyped::UntypedMap;
use crate::codec::shape::Shape;
use crate::error::Error;
use crate::handle::unexpected;
use client::admin::Cluster;
use client::{Client, NodeId};
use server::published::Published;
use server::task::AbortOnDrop;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// Starts the task of a node whose key type has enums. Its first command precedes all of the node's user.
pub(crate) async fn declare_key_type(
    client: &Client,
    node: Arc<Published<NodeId>>,
    shape: Shape,
) -> Option<AbortOnDrop> {
    let map = UntypedMap::new(client.clone()).ok().filter(|_| shape != Shape::Any)?;
    let mut task = Box::pin(keep_declaring(map, node, shape));
    let is_running = poll_fn(|context| Poll::Ready(task.as_mut().poll(context).is_pending())).await;
    is_running.then(|| AbortOnDrop(tokio::spawn(task)))
}

/// Declares again whenever the members change.
async fn keep_declaring(map: UntypedMap, node: Arc<Published<NodeId>>, shape: Shape) {
    let ids = |view: &Cluster| Vec::from_iter(view.nodes.iter().map(|it| it.node));
    loop {
        let (mut view, mut delay) = (map.client().admin().nodes(), RETRY_DELAY_MIN);
        let members = ids(&view);
        while declare(&map, node.get(), &shape).await.is_err() {
            tokio::time::sleep(delay).await;
            delay = RETRY_DELAY_MAX.min(2 * delay);
        }
        while ids(&view) == members {
            let Ok(next) = map.client().admin().nodes_changed(&view).await else { return };
            view = next;
        }
    }
}

/// Also removes the declarations of former members.
async fn declare(map: &UntypedMap, NodeId(node): NodeId, shape: &Shape) -> Result<(), Error> {
    let reply =
        map.command(MapCommand::DeclareKeyType { node, shape: Some(shape.clone()) }).await?;
    let MapReply::Declared(nodes) = reply else { return Err(unexpected(&reply)) };
    let members = map.client().admin().members().await?.membership;
    for node in nodes {
        if !members.contains(NodeId(node)) {
            map.command(MapCommand::DeclareKeyType { node, shape: None }).await?;
        }
    }
    Ok(())
}
