//! The encoding of [`Rights`]: its fields in order. One byte of flags holds `observe`, and says whether the key
//! patterns of level 9 follow at the end. Without those, the bytes are what every release reads.

use super::Rights;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

const OBSERVE: u8 = 1;
const HAS_KEY_PATTERNS: u8 = 2;

impl Encode for Rights {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self {
            send,
            receive,
            browse,
            manage,
            observe,
            administer,
            certificates,
            read_keys,
            write_keys,
        } = self;
        let flags =
            u8::from(*observe) * OBSERVE + u8::from(self.has_key_patterns()) * HAS_KEY_PATTERNS;
        (send, receive, browse, manage, flags, administer, certificates).encode(encoder)?;
        if self.has_key_patterns() { (read_keys, write_keys).encode(encoder) } else { Ok(()) }
    }
}

impl<C> Decode<C> for Rights {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (send, receive, browse, manage) = Decode::decode(decoder)?;
        let (flags, administer, certificates): (u8, _, _) = Decode::decode(decoder)?;
        let (read_keys, write_keys) = match flags & !OBSERVE {
            0 => Default::default(),
            HAS_KEY_PATTERNS => Decode::decode(decoder)?,
            _ => return Err(DecodeError::Other("unknown flags in a user's permissions")),
        };
        let observe = flags & OBSERVE != 0;
        Ok(Self {
            send,
            receive,
            browse,
            manage,
            observe,
            administer,
            certificates,
            read_keys,
            write_keys,
        })
    }
}

bincode::impl_borrow_decode!(Rights);
