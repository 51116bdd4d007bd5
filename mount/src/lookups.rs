//! Which inodes the kernel knows, with how many look-ups it has not given back. So a revocation of
//! something that the kernel never saw costs no notification, and a lost lease finds all that must be dropped.

use std::collections::BTreeMap;

use fuse::Ino;
use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct Known(Mutex<BTreeMap<u64, Node>>);

#[derive(Default)]
struct Node {
    lookups: u64,
    /// Which of the files that have had its number the kernel was told of last.
    generation: u64,
    /// It was read since [`Known::take_read`].
    read: bool,
}

impl Known {
    /// One more look-up is about to be answered.
    pub(crate) fn add(&self, ino: Ino, generation: u64) {
        let mut known = self.0.lock();
        let node = known.entry(ino.0).or_default();
        node.lookups += 1;
        node.generation = generation;
    }

    /// Whether the kernel means another file by this number.
    pub(crate) fn is_other(&self, ino: Ino, generation: u64) -> bool {
        self.0.lock().get(&ino.0).is_some_and(|node| node.generation != generation)
    }

    /// The kernel gave look-ups back.
    pub(crate) fn take(&self, ino: Ino, count: u64) {
        let mut known = self.0.lock();
        if let Some(Node { lookups: left, .. }) = known.get_mut(&ino.0) {
            *left = left.saturating_sub(count);
            if *left == 0 {
                known.remove(&ino.0);
            }
        }
    }

    /// The kernel is about to get bytes of a file.
    pub(crate) fn note_read(&self, ino: Ino) {
        if let Some(node) = self.0.lock().get_mut(&ino.0) {
            node.read = true;
        }
    }

    /// Whether it got any since this was asked last.
    pub(crate) fn take_read(&self, ino: Ino) -> bool {
        self.0.lock().get_mut(&ino.0).is_some_and(|node| std::mem::take(&mut node.read))
    }

    /// The root is always known: no look-up leads to it.
    pub(crate) fn has(&self, ino: Ino) -> bool {
        ino == Ino::ROOT || self.0.lock().contains_key(&ino.0)
    }

    pub(crate) fn all(&self) -> Vec<Ino> {
        let mut all = vec![Ino::ROOT];
        all.extend(self.0.lock().keys().map(|ino| Ino(*ino)));
        all
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().len()
    }
}

#[cfg(test)]
mod tests {
    use fuse::Ino;

    use super::Known;

    #[test]
    fn an_inode_is_known_until_as_many_look_ups_are_given_back_as_were_answered() {
        let known = Known::default();
        known.add(Ino(7), 1);
        known.add(Ino(7), 1);
        known.take(Ino(7), 1);
        assert!(known.has(Ino(7)));
        known.take(Ino(7), 1);
        assert!(!known.has(Ino(7)));
        known.take(Ino(7), 5);
        assert!(known.has(Ino::ROOT));
        assert_eq!(known.all(), [Ino::ROOT]);
    }
}
