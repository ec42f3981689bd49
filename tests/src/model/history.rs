//! Checks an execution history for sequential consistency.
//!
//! The writes to each page are numbered in order, so all ordering constraints are known: program order,
//! reads-from (a write precedes its readers), coherence order (the writes to one page) and from-read (a read
//! precedes the page's next write). The history is sequentially consistent if and only if their union is
//! acyclic.

use std::collections::BTreeMap;

use scifs::coherence::PageId;

use super::contents::Value;
use super::host::Observed;
use super::violation::Violation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompletedOp {
    pub thread: usize,
    pub page: PageId,
    pub observed: Observed,
}

#[derive(Clone, Debug, Default)]
pub struct History(Vec<CompletedOp>);

impl History {
    pub fn push(&mut self, thread: usize, page: PageId, observed: Observed) {
        self.0.push(CompletedOp { thread, page, observed });
    }

    /// Returns the number of operations that a thread has completed.
    pub fn count(&self, thread: usize) -> usize {
        self.0.iter().filter(|op| op.thread == thread).count()
    }

    /// Checks per-page coherence: no thread observes an older write after a newer one.
    pub fn check_each_page(&self) -> Result<(), Violation> {
        let mut newest: BTreeMap<(usize, PageId), Value> = BTreeMap::new();
        for op in &self.0 {
            if let Some(value) = op.value() {
                let observed = newest.entry((op.thread, op.page)).or_insert(value);
                if value < *observed {
                    return Err(Violation::NotSequential(format!("{op:?} after observing write {observed}")));
                }
                *observed = value;
            }
        }
        Ok(())
    }

    /// Checks by topological sort that a total order of all operations exists.
    pub fn check_all_pages(&self) -> Result<(), Violation> {
        let order = self.constraints();
        let mut in_degree: Vec<usize> = vec![0; self.0.len()];
        for later in order.iter().flatten() {
            in_degree[*later] += 1;
        }
        let mut ready: Vec<_> = (0..self.0.len()).filter(|index| in_degree[*index] == 0).collect();
        let mut ordered = 0;
        while let Some(index) = ready.pop() {
            ordered += 1;
            for later in &order[index] {
                in_degree[*later] -= 1;
                if in_degree[*later] == 0 {
                    ready.push(*later);
                }
            }
        }
        if ordered == self.0.len() {
            return Ok(());
        }
        let cycle: Vec<_> = (0..self.0.len())
            .filter(|index| in_degree[*index] > 0)
            .map(|index| self.0[index])
            .take(20)
            .collect();
        Err(Violation::NotSequential(format!("cycle among {cycle:?}")))
    }

    /// Builds the constraint graph as a list of successors for each operation.
    fn constraints(&self) -> Vec<Vec<usize>> {
        let mut order = vec![Vec::new(); self.0.len()];
        let mut last_of: BTreeMap<usize, usize> = BTreeMap::new();
        let mut writes: BTreeMap<(PageId, Value), usize> = BTreeMap::new();
        for (index, op) in self.0.iter().enumerate() {
            if let Some(previous) = last_of.insert(op.thread, index) {
                order[previous].push(index);
            }
            if let Observed::Wrote(value) = op.observed {
                writes.insert((op.page, value), index);
            }
        }
        for (index, op) in self.0.iter().enumerate() {
            let Some(value) = op.value() else { continue };
            let write = writes.get(&(op.page, value)).copied();
            if let (Observed::Read(_), Some(write)) = (op.observed, write) {
                order[write].push(index);
            }
            if let Some((_, next)) = writes.range((op.page, value + 1)..(op.page, Value::MAX)).next() {
                order[index].push(*next);
            }
        }
        order
    }
}

impl CompletedOp {
    fn value(&self) -> Option<Value> {
        match self.observed {
            Observed::Read(value) | Observed::Wrote(value) => Some(value),
            Observed::Lost => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::scopes::page;
    use super::*;
    use Observed::{Read, Wrote};

    fn history(ops: &[(usize, u64, Observed)]) -> History {
        let mut history = History::default();
        for (thread, index, observed) in ops {
            history.push(*thread, page(*index), *observed);
        }
        history
    }

    #[test]
    fn detects_store_buffering() {
        let both_missed = [(0, 0, Wrote(1)), (1, 1, Wrote(1)), (0, 1, Read(0)), (1, 0, Read(0))];
        assert!(history(&both_missed).check_all_pages().is_err());
        let one_missed = [(0, 0, Wrote(1)), (1, 1, Wrote(1)), (0, 1, Read(1)), (1, 0, Read(0))];
        assert!(history(&one_missed).check_all_pages().is_ok());
    }

    #[test]
    fn detects_stale_read_in_message_passing() {
        let stale = [(0, 0, Wrote(1)), (0, 1, Wrote(1)), (1, 1, Read(1)), (1, 0, Read(0))];
        assert!(history(&stale).check_all_pages().is_err());
    }

    #[test]
    fn detects_readers_that_disagree_on_write_order() {
        let iriw = [
            (0, 0, Wrote(1)),
            (1, 1, Wrote(1)),
            (2, 0, Read(1)),
            (2, 1, Read(0)),
            (3, 1, Read(1)),
            (3, 0, Read(0)),
        ];
        assert!(history(&iriw).check_each_page().is_ok());
        assert!(history(&iriw).check_all_pages().is_err());
    }

    #[test]
    fn detects_non_monotonic_reads_of_one_page() {
        assert!(history(&[(0, 0, Wrote(1)), (1, 0, Read(1)), (1, 0, Read(0))]).check_each_page().is_err());
    }
}
