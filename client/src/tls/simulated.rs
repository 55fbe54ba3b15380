//! Deterministic stand-ins for TLS randomness, so that a seed reproduces the same bytes. They provide no secrecy, and
//! exist only in simulator builds.

use rustls::crypto::{
    ActiveKeyExchange, GetRandomFailed, SecureRandom, SharedSecret, SupportedKxGroup,
};
use rustls::{Error, NamedGroup};

/// The TLS group id of the fake key exchange. It is in the private-use range, so that it cannot be mistaken for a real
/// group.
const KEY_EXCHANGE_GROUP: NamedGroup = NamedGroup::Unknown(0xFE01);
const PUBLIC_KEY: [u8; 32] = [1; 32];

/// A random source that returns constant bytes.
#[derive(Debug)]
pub(super) struct FixedRandom;

impl SecureRandom for FixedRandom {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        bytes.fill(7);
        Ok(())
    }
}

/// A key exchange that yields a constant, public secret.
#[derive(Debug)]
pub(super) struct FixedKeyExchange;

impl SupportedKxGroup for FixedKeyExchange {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Ok(Box::new(Self))
    }

    fn name(&self) -> NamedGroup {
        KEY_EXCHANGE_GROUP
    }
}

impl ActiveKeyExchange for FixedKeyExchange {
    fn complete(self: Box<Self>, _: &[u8]) -> Result<SharedSecret, Error> {
        Ok(SharedSecret::from(&[9; 32][..]))
    }

    fn pub_key(&self) -> &[u8] {
        &PUBLIC_KEY
    }

    fn group(&self) -> NamedGroup {
        KEY_EXCHANGE_GROUP
    }
}
