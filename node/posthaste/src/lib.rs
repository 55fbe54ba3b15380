//! Posthaste for applications: re-exports all of [`client`] under the product's name.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use posthaste::{Client, ReceiveMode};
//!
//! let client = Client::connect(&["127.0.0.1:7400".into()], Default::default()).await?;
//! let orders = client.queue("orders");
//! orders.send("one pair of boots".into(), Default::default()).await?;
//! for order in orders.receive(10, ReceiveMode::Lease { millis: 30_000 }).await? {
//!     orders.settle(&[order.acknowledgement()]).await?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The package also has the programs: `posthaste`, the command line, whose code is beside this file in `cli`, and
//! `posthasted`, the server, whose code is in the crate `node`. Without its default features only
//! the library is built. The feature `machine` adds the module `machine`, which replicates a state machine of your own,
//! and `simulator` tests it.
#![warn(unnameable_types)]

pub use client::*;
#[cfg(feature = "machine")]
#[doc(inline)]
pub use embed as machine;

/// Compiles the examples of the page on the Rust client as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guide/rust.md")]
#[doc(test(attr(allow(dead_code))))]
struct Guide;

/// Likewise for the page on topics.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guide/topics.md")]
#[doc(test(attr(allow(dead_code))))]
struct TopicsGuide;

/// Likewise for the page on workers.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guide/workers.md")]
#[doc(test(attr(allow(dead_code))))]
struct WorkersGuide;

/// Likewise for the page on schedules.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guide/schedules.md")]
#[doc(test(attr(allow(dead_code))))]
struct SchedulesGuide;
