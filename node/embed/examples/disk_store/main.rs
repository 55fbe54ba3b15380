//! A replicated key-value store in redb: its nodes, and a client that fills it.
//!
//! ```text
//! disk_store found DIR NUMBER FOUNDER...     a founder, or its restart
//! disk_store join DIR ADDRESS MEMBER...      a further member
//! disk_store fill FIRST END MEMBER...        puts the keys FIRST..END, with values of 1,000 bytes
//! ```
//!
//! `node/embed/large-state` runs it with 2 GB.

#[cfg(not(feature = "sim"))]
mod program;
#[cfg_attr(feature = "sim", allow(dead_code))]
mod store;

#[cfg(not(feature = "sim"))]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(program::run())
}

#[cfg(feature = "sim")]
fn main() {
    eprintln!("this example needs real sockets; build it without the feature `sim`");
}
