//! The file of definitions: queues, topics, subscriptions, schedules, users and the cluster's settings. See
//! docs/guide/definitions.md.
//!
//! Shared by `posthaste apply` and `export` and by a starting node. Reaches the cluster only as a client, and has the
//! engine and the gateway's own code check what they will later be given.
//!
//! | for | read |
//! |---|---|
//! | from text to definitions and back | `file`, then `queue`, `topic`, `subscription`, `schedule`, `user`, `settings` |
//! | TOML with lines; SQS and SNS attributes | `source`, `field`, `entries`; `attributes` |
//! | from definitions to a cluster | `cluster`, `plan`, `limits`, `change`; `startup` and `history` for a node |

mod attributes;
mod change;
mod cluster;
mod declared;
mod entries;
mod error;
mod field;
mod file;
mod history;
mod limits;
mod plan;
mod queue;
mod schedule;
mod settings;
mod source;
mod startup;
mod subscription;
mod topic;
mod user;

pub use change::Change;
pub use cluster::{Export, export};
pub use error::{Error, Problem};
pub use file::Definitions;
pub use plan::{Plan, PlanOptions, plan};
pub use source::{check_size, decode_text, read_bounded};
pub use startup::{Startup, apply_at_start, record_applied, record_applied_except};
