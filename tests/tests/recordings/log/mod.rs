//! Recordings of whole logs, which a follower's engine applies: sessions, outages, clock jumps and the leader's commands.

mod draw;
mod replay;
mod requests;

pub(super) use draw::record;
pub(super) use replay::Follower;
