//! Connections with clients, peers and time servers.
//!
//! `listener` and `dialer` make incoming and outgoing connections, `edge` has the threads that they run on, `connection`
//! and `outbound` read and write, and `clients` and `peers` hold the state of either side.

pub mod address_book;
pub(crate) mod clients;
pub(crate) mod connection;

pub(crate) mod dialer;
pub(crate) mod edge;
pub mod exposure;
pub(crate) mod handshake_slots;
pub(crate) mod levels;
pub(crate) mod listener;
pub(crate) mod outbound;
pub(crate) mod peers;
pub(crate) mod proposal_room;
pub(crate) mod responses;
pub mod time_servers;
pub(crate) mod window;
