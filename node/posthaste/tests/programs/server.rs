//! The server's command line: settings, first starts, and what it prints to be copied. Health and metrics are in
//! `metrics`.

mod first_start;
mod printed;
mod settings;
mod single;
