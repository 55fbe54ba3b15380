//! What released programs and clusters of older levels need. The error types have their own: `error::compat`.

mod deprecated;
mod order;
mod v1;
