//! What judges a run: the rules (`oracle`), their verdict (`outcome`), and what the run has reached (`coverage`,
//! `clocks`).

pub mod clocks;
pub mod coverage;
pub mod oracle;
pub mod outcome;
