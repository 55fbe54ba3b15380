//! Members fetch missing records from their peers: after a snapshot, a failed checksum or a read error. The replicas
//! run on simulated disks, and the test delivers, drops and duplicates their messages.

mod damage;
mod pull;
mod unreadable;
