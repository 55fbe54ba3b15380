//! A column for values that few slots have.
//!
//! A long-lived message, such as a dropped one or a dead letter, would otherwise hold a whole chunk of each column that
//! it uses, while the other slots of that chunk only remember ids.

use super::{CHUNK_LEN, Column, StateVersion, chunk_of};
use crate::store::garbage::{Discardable, Garbage};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Index;
use engine::limits::bounds::SPARSE_LEN_MAX;

/// Values with their slots, in the order of those.
type SparseChunk<T> = Arc<Vec<(u32, T)>>;

/// Like [`Column`]. Each chunk is absent, a short list or an array; an absent value stands for the default.
#[derive(Default, Debug)]
pub(crate) struct SparseColumn<T> {
    /// Its vector of chunks also spans the sparse ones, so that one comparison answers for an unused column.
    dense: Column<T>,
    /// By the number of the chunk.
    sparse: Column<Option<SparseChunk<T>>>,
}

impl<T: Clone + Default + PartialEq> SparseColumn<T> {
    #[inline]
    pub(crate) fn put(&mut self, number: u32, value: T) {
        match self.dense.find(number) {
            Some(_) => self.dense[number] = value,
            None => self.put_sparse(number, value),
        }
    }

    #[inline(never)]
    fn put_sparse(&mut self, number: u32, value: T) {
        let chunk = chunk_of(number);
        if self.list_at(StateVersion::Now, chunk).is_none() {
            self.dense.chunks.resize_with(self.dense.chunks.len().max(chunk + 1), || None);
            self.sparse.put(chunk as u32, Some(Arc::default()));
        }
        let list = Arc::make_mut(self.sparse[chunk as u32].as_mut().expect("it was just added"));
        match (list.binary_search_by_key(&number, |it| it.0), value == T::default()) {
            (Ok(at), true) => drop(list.remove(at)),
            (Ok(at), false) => list[at].1 = value,
            (Err(_), true) => {}
            (Err(at), false) if !SPARSE_LEN_MAX.is_reached_by(list.len()) => {
                list.insert(at, (number, value))
            }
            (Err(_), false) => {
                list.drain(..).chain([(number, value)]).for_each(|it| self.dense.put(it.0, it.1));
                self.sparse.put(chunk as u32, None);
            }
        }
    }

    #[inline(always)]
    pub(crate) fn find(&self, number: u32) -> Option<&T> {
        match self.dense.chunks.get(chunk_of(number))? {
            Some(values) => Some(&values[number as usize % CHUNK_LEN]),
            None => self.find_sparse(StateVersion::Now, number),
        }
    }

    #[inline]
    pub(crate) fn get_at_version(&self, at: StateVersion, number: u32) -> Option<&T> {
        self.dense.chunks.get(chunk_of(number))?;
        self.dense.get_at_version(at, number).or_else(|| self.find_sparse(at, number))
    }

    #[cold]
    fn find_sparse(&self, at: StateVersion, number: u32) -> Option<&T> {
        let list = self.list_at(at, chunk_of(number))?;
        Some(&list[list.binary_search_by_key(&number, |it| it.0).ok()?].1)
    }

    fn list_at(&self, at: StateVersion, chunk: usize) -> Option<&SparseChunk<T>> {
        self.sparse.get_at_version(at, chunk as u32)?.as_ref()
    }

    pub(crate) fn has_chunk_at(&self, at: StateVersion, chunk: usize) -> bool {
        self.dense.chunk_at(at, chunk).is_some() || self.list_at(at, chunk).is_some()
    }

    /// Keeps only the values of a chunk whose slots are in use, as a list if they are few.
    pub(crate) fn shrink(&mut self, chunk: usize, is_used: &dyn Fn(u32) -> bool) {
        let dense =
            ((chunk * CHUNK_LEN) as u32..).zip(self.dense.chunk(chunk).into_iter().flatten());
        let sparse = self.list_at(StateVersion::Now, chunk).into_iter().flat_map(|it| it.iter());
        let kept = dense
            .chain(sparse.map(|it| (it.0, &it.1)))
            .filter(|it| *it.1 != T::default() && is_used(it.0));
        let kept = Vec::from_iter(kept.map(|(number, value)| (number, value.clone())));
        self.release(chunk);
        if !kept.is_empty() {
            self.sparse.put(chunk as u32, Some(Arc::new(kept)));
        }
    }

    pub(crate) fn release(&mut self, chunk: usize) {
        self.dense.release(chunk);
        if self.list_at(StateVersion::Now, chunk).is_some() {
            self.sparse.put(chunk as u32, None);
        }
    }

    pub(crate) fn freeze(&mut self) {
        self.dense.freeze();
        self.sparse.freeze();
    }

    pub(crate) fn unfreeze_incrementally(&mut self, budget: &mut usize) -> bool {
        self.dense.unfreeze_incrementally(budget) & self.sparse.unfreeze_incrementally(budget)
    }

    /// See [`Column::discard`].
    pub(crate) fn discard<const VALUE_BYTES: usize>(self, garbage: &mut Garbage)
    where
        T: Discardable,
    {
        self.dense.discard::<VALUE_BYTES>(garbage);
        self.sparse.discard::<8>(garbage);
    }
}

impl<T: Clone + Default + PartialEq> Index<u32> for SparseColumn<T> {
    type Output = T;

    #[inline]
    fn index(&self, number: u32) -> &T {
        self.find(number).expect("the slot has a value")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_changes_its_form_and_a_snapshot_sees_the_old_values() {
        let (mut column, slots) = (SparseColumn::<u32>::default(), 1_024..2_048);
        let values = |column: &SparseColumn<u32>, at| {
            Vec::from_iter(slots.clone().filter_map(|it| column.get_at_version(at, it).copied()))
        };
        [2_000, 1_500].into_iter().for_each(|it| column.put(it, it));
        assert!(column.dense.find(1_500).is_none());
        column.freeze();
        slots.clone().for_each(|it| column.put(it, it + 1));
        assert_eq!(column.dense.find(1_500), Some(&1_501));
        assert_eq!(values(&column, StateVersion::Freeze), [1_500, 2_000]);

        column.freeze();
        column.shrink(1, &|it| it == 1_100);
        assert!(column.dense.find(1_100).is_none());
        assert_eq!(values(&column, StateVersion::Now), [1_101]);
        assert_eq!(values(&column, StateVersion::Freeze), Vec::from_iter(1_025..2_049));
    }
}
