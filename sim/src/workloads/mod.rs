//! What clients and the operator do: random requests (`workload`), whole applications with their black-box checker
//! (`contract`), and membership changes (`admin`).

pub mod admin;
#[doc(hidden)]
pub mod contract;
pub mod workload;
