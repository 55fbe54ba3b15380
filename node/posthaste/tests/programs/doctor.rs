//! `posthaste doctor`.
