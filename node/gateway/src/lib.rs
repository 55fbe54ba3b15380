//! Everything of a node that speaks HTTP: SQS, plain HTTP and the console on one port, metrics on another.
//!
//! Reaches the cluster as a client, so any node answers and a request outlasts a fail-over. Keeps no state that a
//! restart would miss. Time, entropy and sockets come through [`Ports`], so the simulator runs the same code.
//! Programs use this through the crate `node`; all of it may change.
//!
//! Next: `service` for a gateway's life, `connection` for sockets and bounds, `routes` for who answers, `gateway` for
//! who asks.

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mod budget;
mod caller;
mod config;
mod connection;
pub mod console;
#[doc(hidden)]
pub mod doctor;
mod exchange;
#[doc(hidden)]
pub mod fuzzing;
mod gateway;
mod guard;
mod health;
#[cfg(not(feature = "sim"))]
pub mod metrics;
mod observers;
mod poll;
mod ports;
#[cfg(not(feature = "sim"))]
mod process;
mod proxy;
mod rest;
mod routes;
mod service;
mod sqs;
mod view;

pub use config::{Config, url};
pub use ports::Ports;
#[cfg(not(feature = "sim"))]
pub use process::spawn;
pub use proxy::{Network, PublicUrl};
pub use service::{Attachment, Service, prepare};
