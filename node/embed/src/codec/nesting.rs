//! Bounds how deeply a request is nested, before a recursive decoder sees it. The limit of `rmp_serde` does not count
//! the variants of enums, so it depends on the type, and does not bound the stack.

use rmp::{Marker, decode};

/// How deeply arrays and maps are nested, counted up to `depth_max` + 1; `None` unless `bytes` begin with a whole value.
pub(crate) fn depth(mut bytes: &[u8], depth_max: usize) -> Option<usize> {
    // The values that are left on the current level, and on those around it.
    let (mut left, mut outer, mut deepest) = (1, Vec::new(), 0);
    while deepest <= depth_max {
        if left == 0 {
            let Some(next) = outer.pop() else { break };
            left = next;
            continue;
        }
        left -= 1;
        if let Token::Container { values } = take_token(&mut bytes)? {
            outer.push(std::mem::replace(&mut left, values));
            deepest = deepest.max(outer.len());
        }
    }
    Some(deepest)
}

enum Token {
    Scalar,
    Container { values: u64 },
}

fn take_token(bytes: &mut &[u8]) -> Option<Token> {
    use Marker::*;
    let rest = match Marker::from_u8(*bytes.first()?) {
        FixArray(_) | Array16 | Array32 => {
            return Some(Token::Container { values: decode::read_array_len(bytes).ok()?.into() });
        }
        FixMap(_) | Map16 | Map32 => {
            return Some(Token::Container {
                values: 2 * u64::from(decode::read_map_len(bytes).ok()?),
            });
        }
        Reserved => return None,
        Null | True | False | FixPos(_) | FixNeg(_) => 1,
        U8 | I8 => 2,
        U16 | I16 => 3,
        U32 | I32 | F32 => 5,
        U64 | I64 | F64 => 9,
        FixStr(_) | Str8 | Str16 | Str32 => decode::read_str_len(bytes).ok()?,
        Bin8 | Bin16 | Bin32 => decode::read_bin_len(bytes).ok()?,
        FixExt1 | FixExt2 | FixExt4 | FixExt8 | FixExt16 | Ext8 | Ext16 | Ext32 => {
            decode::read_ext_meta(bytes).ok()?.size
        }
    };
    bytes.split_off(..rest as usize).map(|_| Token::Scalar)
}
