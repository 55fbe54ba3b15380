//! The HTTP side of a node: SQS, SNS, plain HTTP and the console on one port, metrics on another.
//!
//! Reaches the cluster as a client, so any node can answer and a request survives a fail-over. Keeps no state that has
//! to survive a restart. Time, entropy and sockets come through [`Ports`], so the simulator runs the same code.
//! Programs use this through the crate `node`; this crate's API is unstable.
//!
//! | for | read |
//! |---|---|
//! | start and stop; readiness | `service`, `lifecycle`; `reach`, `health` |
//! | the path of a request | `listener`, `edge`, `connection`, `routes`, then `aws_dispatch` with `sqs` and `sns`, `rest` or [`console`] |
//! | authentication | `gateway`, `accounts`, `account`, `caller` |
//! | calls whose caller may disconnect | `poll`, `receive`, `chores`, `fence` |
//! | bounds on memory | `budget`, `pool`, `traffic` |

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mod account;
mod accounts;
mod audit;
mod aws;
mod aws_dispatch;
mod budget;
mod caller;
mod chores;
mod conditions;
mod config;
mod connection;
pub mod console;
#[doc(hidden)]
pub mod doctor;
#[doc(hidden)]
pub mod dropped_forms;
mod edge;
mod exchange;
mod fence;
#[doc(hidden)]
pub mod fuzzing;
mod gateway;
mod guard;
mod health;
#[doc(hidden)]
pub mod job_forms;
mod lifecycle;
mod listener;
pub mod metrics;
mod observers;
mod poll;
mod ports;
#[cfg(not(feature = "sim"))]
mod process;
mod proxy;
mod reach;
mod receive;
mod rest;
mod routes;
#[doc(hidden)]
pub mod schedule_forms;
#[doc(hidden)]
pub mod search;
mod service;
#[doc(hidden)]
pub mod setting_table;
#[doc(hidden)]
pub mod sns;
#[doc(hidden)]
pub mod sqs;
#[doc(hidden)]
pub mod tenant_forms;
mod topic_cache;
#[doc(hidden)]
pub mod topic_forms;
mod traffic;
mod view;
#[doc(hidden)]
pub mod warnings;

pub use config::{Config, url};
#[doc(hidden)]
pub use exchange::error_json;
pub use guard::HostNames;
#[doc(hidden)]
pub use lifecycle::DefinitionsState;
pub use lifecycle::Lifecycle;
pub use ports::Ports;
#[cfg(not(feature = "sim"))]
pub use process::{spawn, spawn_metrics};
pub use proxy::{Network, PublicUrl};
pub use service::{GatewayHandle, Service, prepare};
