//! Estimates an engine's heap memory in constant time, so that the driver can charge it to the memory budget.

use super::engine::Engine;
use super::page_map::btree_bytes;

impl Engine {
    /// Estimates the heap memory of the state that outlives a request or a recovery. `bytes_per_held_page` is
    /// what the driver allocates for each page that this node holds.
    pub fn heap_bytes(&self, bytes_per_held_page: usize) -> usize {
        self.held.heap_bytes()
            + self.held.capacity() * bytes_per_held_page
            + self.directory.heap_bytes()
            + btree_bytes(&self.extents)
            + btree_bytes(&self.registered)
    }
}
