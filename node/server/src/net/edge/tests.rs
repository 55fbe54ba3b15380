use super::*;
use crate::net::connection::ConnectionId;
use crate::net::outbound::Outbound;
use crate::net::window::FlowControlWindow;
use crate::runtime::runtime;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Wake};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

fn start(threads: usize) -> (Edges, mpsc::Receiver<Inbound>) {
    let (inbox, inbound) = mpsc::channel(1);
    (Edges::start(threads, inbox), inbound)
}

#[test]
fn events_of_connections_that_are_ready_together_reach_the_loop_in_one_batch_and_in_order() {
    let (edges, mut inbound) = start(1);
    let inbox = edges.clients[0].inbox.clone();
    edges.clients[0].spawn(async move {
        for connection in (0..20).map(ConnectionId) {
            let inbox = inbox.clone();
            tokio::spawn(async move { inbox.send(Inbound::Closed { connection }).await });
        }
    });
    let mut events = Vec::new();
    inbound.blocking_recv().unwrap().unpack_into(&mut events);
    let number = |event: &Inbound| match event {
        Inbound::Closed { connection } => connection.0,
        other => panic!("{other:?}"),
    };
    assert_eq!(events.iter().map(number).collect::<Vec<_>>(), Vec::from_iter(0..20));
}

#[test]
fn a_writer_is_not_woken_before_the_end_of_the_turn_and_then_once() {
    struct Count(AtomicUsize);
    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }
    let (edges, _inbound) = start(1);
    let (outbound, count) = (Outbound::open(100), Arc::new(Count(AtomicUsize::new(0))));
    let window = FlowControlWindow::new(None, ([127, 0, 0, 1], 1).into());
    let writer = pin!(outbound.write_to(tokio::io::sink(), &window, edges.peers.wakes.as_ref()));
    assert!(writer.poll(&mut Context::from_waker(&count.clone().into())).is_pending());
    let woken = || {
        runtime().unwrap().block_on(edges.flush());
        count.0.load(Ordering::SeqCst)
    };
    (0..3).for_each(|_| outbound.append(|out| out.extend_from_slice(b"a")).unwrap());
    assert_eq!(woken(), 0);
    edges.wake_writers();
    assert_eq!(woken(), 1);
}

#[test]
fn an_adopted_socket_needs_no_more_the_edge_that_accepted_it() {
    let ((first, _), (second, _)) = (start(1), start(1));
    runtime().unwrap().block_on(async {
        let bound = first.clients[0].spawn(TcpListener::bind("127.0.0.1:0"));
        let listener = bound.await.unwrap().unwrap();
        let mut caller = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut socket, _) =
            first.clients[0].spawn(async move { listener.accept().await.unwrap() }).await.unwrap();
        second.peers.adopt(&mut socket).unwrap();
        drop(first);
        let read = second.peers.spawn(async move { socket.read_u8().await });
        caller.write_u8(7).await.unwrap();
        assert_eq!(read.await.unwrap().unwrap(), 7);
    });
}

#[test]
fn a_new_connection_goes_to_the_edge_with_the_fewest() {
    let (edges, _inbound) = start(3);
    let connect = || Edge::least_loaded(&edges.clients).clone();
    let mut connections: Vec<_> = (0..6).map(|_| connect()).collect();
    assert!(edges.clients.iter().all(|edge| Arc::strong_count(edge) == 1 + 2));
    connections.retain(|edge| !Arc::ptr_eq(edge, &edges.clients[1]));
    assert!(Arc::ptr_eq(&connect(), &edges.clients[1]));
}
