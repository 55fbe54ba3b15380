//! A directory in memory that keeps only what a file system promises.
//!
//! Owns what is durable and what is only cached. Never corrupts synced data. Next: `host`, which lets it fail.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use rand::{Rng, RngExt};

/// File names, with their places in `Directory::files`.
type Names = BTreeMap<String, usize>;

#[derive(Clone, Default)]
pub(super) struct Directory {
    files: Vec<File>,
    names: Names,
    /// The names as last synced, and after each change since but the last.
    earlier_names: Vec<Names>,
}

#[derive(Clone, Default)]
struct File {
    cached: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<Edit>,
}

#[derive(Clone)]
pub(super) enum Edit {
    Write { offset: usize, bytes: Vec<u8> },
    SetLen(usize),
}

impl Edit {
    fn apply(&self, file: &mut Vec<u8>) {
        match self {
            Self::Write { offset, bytes } => {
                file.resize(file.len().max(offset + bytes.len()), 0);
                file[*offset..][..bytes.len()].copy_from_slice(bytes);
            }
            Self::SetLen(len) => file.resize(*len, 0),
        }
    }

    /// What a power failure leaves of it: all, nothing, or the bytes before or after some point.
    fn tear(self, rng: &mut impl Rng) -> Option<Self> {
        match (rng.random_range(0..4), self) {
            (0, _) => None,
            (kind @ (1 | 2), Self::Write { offset, mut bytes }) => {
                let at = rng.random_range(0..=bytes.len());
                let end = Self::Write { offset: offset + at, bytes: bytes.split_off(at) };
                Some(if kind == 1 { Self::Write { offset, bytes } } else { end })
            }
            (_, whole) => Some(whole),
        }
    }
}

impl Directory {
    pub(super) fn read(&self, name: &str) -> Vec<u8> {
        self.names.get(name).map(|at| self.files[*at].cached.clone()).unwrap_or_default()
    }

    pub(super) fn edit(&mut self, name: &str, edit: Edit) {
        if !self.names.contains_key(name) {
            self.earlier_names.push(self.names.clone());
            self.names.insert(name.into(), self.files.len());
            self.files.push(File::default());
        }
        let file = &mut self.files[self.names[name]];
        edit.apply(&mut file.cached);
        file.unsynced.push(edit);
    }

    /// Returns `None` if there is no such file.
    pub(super) fn sync(&mut self, name: &str) -> Option<()> {
        let File { durable, unsynced, .. } = &mut self.files[*self.names.get(name)?];
        unsynced.drain(..).for_each(|edit| edit.apply(durable));
        Some(())
    }

    /// A sync fails: the writes that it was for are gone, so a second one succeeds without them.
    pub(super) fn fail_sync(&mut self, name: &str) {
        if let Some(at) = self.names.get(name) {
            let File { cached, durable, unsynced } = &mut self.files[*at];
            unsynced.clear();
            cached.clone_from(durable);
        }
    }

    /// Gives a file another name, or none. Returns `None` if there is no such file.
    pub(super) fn rename(&mut self, from: &str, to: Option<&str>) -> Option<()> {
        let at = *self.names.get(from)?;
        self.earlier_names.push(self.names.clone());
        self.names.remove(from);
        self.names.extend(to.map(|to| (to.into(), at)));
        Some(())
    }

    pub(super) fn sync_names(&mut self) {
        self.earlier_names.clear();
    }

    pub(super) fn lose_power(&mut self, rng: &mut impl Rng) {
        let kept = rng.random_range(0..=self.earlier_names.len());
        if let Some(names) = self.earlier_names.drain(..).nth(kept) {
            self.names = names;
        }
        for File { cached, durable, unsynced } in &mut self.files {
            if !unsynced.is_empty() {
                unsynced.drain(..).filter_map(|it| it.tear(rng)).for_each(|it| it.apply(durable));
                cached.clone_from(durable);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use rand::{SeedableRng, rngs::Xoshiro256PlusPlus};

    fn write(offset: usize, bytes: &[u8]) -> Edit {
        Edit::Write { offset, bytes: bytes.into() }
    }

    /// All that a power failure may leave in the file `a`.
    fn remains(directory: &Directory) -> Vec<String> {
        let after = |seed| {
            let mut copy = directory.clone();
            copy.lose_power(&mut Xoshiro256PlusPlus::seed_from_u64(seed));
            String::from_utf8(copy.read("a")).expect("text")
        };
        (0..200).map(after).collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn a_power_failure_keeps_what_is_synced_and_any_part_of_the_rest() {
        let mut directory = Directory::default();
        directory.edit("a", write(0, b"x"));
        directory.sync("a");
        assert_eq!(remains(&directory), ["", "x"]);
        directory.sync_names();
        assert_eq!(remains(&directory), ["x"]);
        directory.edit("a", write(1, b"yz"));
        assert_eq!(remains(&directory), ["x", "x\0\0", "x\0z", "xy", "xyz"]);
        directory.sync("a");
        directory.rename("a", None);
        assert_eq!(remains(&directory), ["", "xyz"]);
        assert_eq!(directory.sync("a"), None);
    }
}
