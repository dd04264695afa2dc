//! A slab: a vector of slots with stable indexes, which reuses free slots to avoid allocations.

pub(super) struct Slab<T> {
    slots: Vec<Option<T>>,
    free: Vec<usize>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { slots: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slab<T> {
    /// Stores `value` in a free slot, and returns the slot's index.
    pub(super) fn insert(&mut self, value: T) -> usize {
        if let Some(slot) = self.free.pop() {
            self.slots[slot] = Some(value);
            return slot;
        }
        self.slots.push(Some(value));
        self.slots.len() - 1
    }

    pub(super) fn get(&self, slot: usize) -> &T {
        self.slots[slot].as_ref().expect("the slot is occupied")
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().flatten()
    }

    pub(super) fn remove(&mut self, slot: usize) -> T {
        self.free.push(slot);
        self.slots[slot].take().expect("the slot is occupied")
    }
}
