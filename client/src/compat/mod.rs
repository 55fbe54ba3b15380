//! What released programs and clusters of older levels need.

mod deprecated;
mod errors;
mod order;
mod v1;

pub(crate) use errors::{
    denial_in, denial_text, full_in, is_too_old, rejected_as_denied, rejected_as_full,
};
