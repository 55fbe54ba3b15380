//! The edges, among which a listener's connections are spread. Each has a thread, or is a task in the simulator.
//!
//! A connection stays on its edge, which does its TLS, HTTP, signatures and JSON. The edges share all bounds and
//! caches. The first also accepts, and runs the background tasks. Next: `connection`.

use crate::config::Config;
use crate::connection::Connection;
use crate::console::Console;
use crate::gateway::Gateway;
use crate::listener::{ConnectionSlot, SPARE_SLOTS};
use crate::routes::Routes;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// A connection counts as its edge's for as long as it holds this.
type Seat = Arc<()>;

/// An edge other than the first. It may move to another thread before it runs.
pub(crate) struct Edge {
    routes: Routes,
    idle_timeout: Duration,
    arrivals: mpsc::Receiver<(DetachedStream, ConnectionSlot, Seat)>,
}

/// Gives each connection to the edge that has the fewest.
pub(crate) struct Spreader {
    first: Rc<Routes>,
    idle_timeout: Duration,
    others: Vec<mpsc::Sender<(DetachedStream, ConnectionSlot, Seat)>>,
    seating: Seating,
}

/// Counts the connections of each edge.
struct Seating {
    seats: Vec<Seat>,
    last: usize,
}

/// Makes the edges: the spreader, which is the first, and the others. These end when the spreader is dropped.
pub(crate) fn create(
    config: &Config,
    gateway: &Arc<Gateway>,
    console: &Arc<Console>,
) -> (impl FnOnce() -> Spreader + Send + use<>, Vec<Edge>) {
    let routes = |edge| Routes::new(edge, config, gateway.clone(), console.clone());
    let (idle_timeout, seating) = (config.idle_timeout, Seating::new(config.edges()));
    let (others, edges) = (1..config.edges())
        .map(|edge| {
            // Never full, since each connection in it has a slot.
            let (sender, arrivals) = mpsc::channel(config.connections_max() + SPARE_SLOTS);
            (sender, Edge { routes: routes(edge), idle_timeout, arrivals })
        })
        .unzip();
    let first = routes(0);
    (move || Spreader { first: Rc::new(first), idle_timeout, others, seating }, edges)
}

impl Spreader {
    pub(crate) fn spread(&mut self, stream: TcpStream, place: ConnectionSlot) {
        let (edge, seat) = self.seating.take_seat();
        if edge == 0 {
            serve(Connection::new(self.first.clone(), place, self.idle_timeout), stream, seat);
        } else if let Ok(stream) = detach(stream) {
            // If the edge is gone, the connection is closed.
            drop(self.others[edge - 1].try_send((stream, place, seat)));
        }
    }
}

impl Edge {
    /// Spawns local tasks, so real tokio must run it in a `LocalSet`.
    pub(crate) async fn run(mut self) {
        let routes = Rc::new(self.routes);
        while let Some((stream, place, seat)) = self.arrivals.recv().await {
            // If the system has no room to watch another socket, the connection is closed.
            if let Ok(stream) = attach(stream) {
                serve(Connection::new(routes.clone(), place, self.idle_timeout), stream, seat);
            }
        }
    }
}

fn serve(connection: Connection, stream: TcpStream, seat: Seat) {
    tokio::task::spawn_local(async move {
        connection.run(stream).await;
        drop(seat);
    });
}

impl Seating {
    fn new(edges: usize) -> Self {
        Self { seats: (0..edges).map(|_| Seat::default()).collect(), last: edges - 1 }
    }

    /// Edges with equally few connections take turns, so that short connections are spread too.
    fn take_seat(&mut self) -> (usize, Seat) {
        let in_turn = (1..=self.seats.len()).map(|step| (self.last + step) % self.seats.len());
        let emptiest = in_turn.min_by_key(|edge| Arc::strong_count(&self.seats[*edge]));
        self.last = emptiest.expect("there is an edge");
        (self.last, self.seats[self.last].clone())
    }
}

/// A socket that no runtime watches.
#[cfg(not(feature = "sim"))]
type DetachedStream = std::net::TcpStream;
#[cfg(feature = "sim")]
type DetachedStream = TcpStream;

fn detach(stream: TcpStream) -> io::Result<DetachedStream> {
    #[cfg(not(feature = "sim"))]
    return stream.into_std();
    #[cfg(feature = "sim")]
    return Ok(stream);
}

fn attach(stream: DetachedStream) -> io::Result<TcpStream> {
    #[cfg(not(feature = "sim"))]
    return TcpStream::from_std(stream);
    #[cfg(feature = "sim")]
    return Ok(stream);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_goes_to_the_edge_with_the_fewest_and_equal_edges_take_turns() {
        let mut seating = Seating::new(3);
        assert_eq!([(); 4].map(|()| seating.take_seat().0), [0, 1, 2, 0]);
        let mut held = Vec::from_iter((0..9).map(|_| seating.take_seat()));
        held.retain(|(edge, _)| *edge != 2);
        assert_eq!([(); 3].map(|()| seating.take_seat()).map(|(edge, _)| edge), [2; 3]);
    }
}
