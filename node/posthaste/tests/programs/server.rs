//! The server's command line: settings, first starts, and the commands that it prints for users to copy. Health and
//! metrics are in `metrics`.

mod closed;
mod config_file;
mod edits;
mod files;
mod first_start;
mod levels;
mod printed;
mod settings;
mod single;
