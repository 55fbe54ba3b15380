//! What travels inside the types that released programs match on. A tape has its own: `scenario::tape::compat`.

pub mod envelope;
