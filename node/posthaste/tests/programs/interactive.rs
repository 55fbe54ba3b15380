//! `posthaste shell`, and what other commands show on a terminal.

mod piped;
mod terminal;
mod tmux;
