//! `posthaste work`.
