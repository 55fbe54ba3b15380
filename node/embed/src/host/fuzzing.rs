//! Takes arbitrary requests through a node's admission, log and snapshot, without an engine.

use super::backend::{Backend, Encoded};
use super::capture::{Capture, Captured};
use super::{Bounds, Build};
use crate::built_in::EntryContext;
use crate::codec;
use crate::context::CommandContext;
use crate::disk::StoreError;
use crate::machine::Machine;
use crate::replicable::{InMemory, Replicable};
use engine::agreement::LEVEL_MAX;
use engine::hlc::Hlc;
use engine::ids::LogIndex;

/// Applies the commands that are admitted, a millisecond apart, and tries the others as queries. Returns what `look`
/// finds in a state that is restored from a snapshot. Any error would have stopped a node, or its snapshots.
pub fn apply_and_restore<M: Machine, T>(
    requests: &[&[u8]],
    look: impl FnOnce(&M) -> T,
) -> Result<T, StoreError> {
    let [mut node, mut restored] = [(); 2].map(|()| Encoded::<M>(InMemory::default()));
    let context = EntryContext { version: M::VERSION, ..EntryContext::default() };
    for (number, request) in (1..).zip(requests).filter(|it| !it.1.is_empty()) {
        let (index, log_time) = (LogIndex(number), Hlc::from_millis(number));
        let at =
            CommandContext { term: context.term, index, log_time, offset: 0, version: M::VERSION };
        node.advance(index, log_time, context)?;
        match Build::of::<M>().check(request, M::VERSION, LEVEL_MAX) {
            Ok(_) => node.apply(at, request, codec::REPLY_BYTES_MAX)?,
            Err(_) => node.query(request)?,
        };
    }
    let (mut capture, mut snapshot) =
        (Capture::snapshot(&mut node, M::VERSION, Bounds::DEFAULT.piece_bytes), Vec::new());
    if let Some(Captured::Unrestorable(error)) =
        capture.advance(&mut node, usize::MAX, &mut snapshot)?
    {
        return Err(error.into());
    }
    let mut records = &snapshot[1..];
    while let Some(record) = codec::take_frame(&mut records).filter(|it| !it.is_empty()) {
        restored.restore(record)?;
    }
    restored.finish_restore()?;
    let size = |it: &Encoded<M>| it.in_memory().map(|it| it.fingerprint().bytes);
    assert_eq!(size(&node), size(&restored), "members have to agree on the quota");
    Ok(look(M::state(&restored.0)))
}
