//! Combines several observers of a node into one.

use engine::api::Token;
use engine::engine::Status;
use engine::replica::Replica;
use engine::replica::driver::{Input, Output};
use engine::time::Now;
use engine::wire::client::ClusterView;
use engine::wire::evidence::Condition;
use queues::{Queues, Reply};
use server::Observer;
use server::metrics::LoopTime;

struct CombinedObserver(Vec<Box<dyn Observer>>);

/// One observer that calls each of these in turn.
pub(crate) fn combine(observers: Vec<Box<dyn Observer>>) -> Box<dyn Observer> {
    Box::new(CombinedObserver(observers))
}

impl Observer for CombinedObserver {
    fn on_input(&mut self, now: Now, input: &Input) {
        self.0.iter_mut().for_each(|observer| observer.on_input(now, input));
    }

    fn on_watch(&mut self, token: Token, query: &[u8]) {
        self.0.iter_mut().for_each(|observer| observer.on_watch(token, query));
    }

    fn on_output(&mut self, now: Now, output: &Output<Reply>) {
        self.0.iter_mut().for_each(|observer| observer.on_output(now, output));
    }

    fn on_view(&mut self, view: &ClusterView) {
        self.0.iter_mut().for_each(|observer| observer.on_view(view));
    }

    fn on_leader_link(&mut self, is_up: bool) {
        self.0.iter_mut().for_each(|observer| observer.on_leader_link(is_up));
    }

    fn on_condition(&mut self, condition: &Condition) {
        self.0.iter_mut().for_each(|observer| observer.on_condition(condition));
    }

    fn on_loop_time(&mut self, loop_time: LoopTime) {
        self.0.iter_mut().for_each(|observer| observer.on_loop_time(loop_time));
    }

    fn on_turn(&mut self, now: Now, replica: &Replica<Queues>) {
        self.0.iter_mut().for_each(|observer| observer.on_turn(now, replica));
    }

    fn on_open(&mut self, status: &Status) {
        self.0.iter_mut().for_each(|observer| observer.on_open(status));
    }
}
