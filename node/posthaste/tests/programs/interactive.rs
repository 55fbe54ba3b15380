//! `posthaste shell`.
