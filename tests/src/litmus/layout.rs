//! Places a test's variables on one cache line, on one page, on separate pages or in separate files. Each
//! iteration uses a fresh instance of the variables. A page holds several instances, plus scratch words
//! through which a thread can fault it in without touching a variable.

use std::ops::Range;

use super::program::THREADS_MAX;
use crate::shared::mapped::first_huge_folio;

pub const PAGE_BYTES: usize = 4096;
/// Test instances per page (or set of pages).
pub const INSTANCES_PER_PAGE: usize = 60;
const LINE_BYTES: usize = 64;
/// Distance between variables on the same cache line.
const STEP_BYTES: usize = 16;
/// Offset of the per-thread scratch words, which follow the instances.
const SCRATCH_OFFSET: usize = INSTANCES_PER_PAGE * LINE_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VariableLayout {
    Line,
    Page,
    Pages,
    Files,
    /// Like `Pages`, with frames from a huge folio on the fast path.
    Folio,
}

impl VariableLayout {
    pub const ALL: [VariableLayout; 5] = [
        VariableLayout::Line,
        VariableLayout::Page,
        VariableLayout::Pages,
        VariableLayout::Files,
        VariableLayout::Folio,
    ];

    pub fn name(self) -> &'static str {
        match self {
            VariableLayout::Line => "one-line",
            VariableLayout::Page => "one-page",
            VariableLayout::Pages => "pages",
            VariableLayout::Files => "files",
            VariableLayout::Folio => "huge-folio",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|layout| layout.name() == name)
    }

    pub fn files(self, variables: usize) -> usize {
        if self == VariableLayout::Files { variables } else { 1 }
    }

    /// Returns the part of each file that has variables.
    pub fn used_bytes(self, variables: usize, instances: usize) -> Range<usize> {
        self.page(variables, 0, 0)..self.page(variables, 0, instances.next_multiple_of(INSTANCES_PER_PAGE))
    }

    pub fn file_bytes(self, variables: usize, instances: usize) -> usize {
        let end = self.used_bytes(variables, instances).end;
        if self == VariableLayout::Folio { end.max(first_huge_folio().end * PAGE_BYTES) } else { end }
    }

    pub fn file_of(self, variable: usize) -> usize {
        if self == VariableLayout::Files { variable } else { 0 }
    }

    /// Returns the file offset of a variable in the given instance.
    pub fn offset(self, variables: usize, variable: usize, instance: usize) -> usize {
        let slot = instance % INSTANCES_PER_PAGE;
        let inside = match self {
            VariableLayout::Line => slot * LINE_BYTES + variable * STEP_BYTES,
            VariableLayout::Page => (variable * INSTANCES_PER_PAGE + slot) * STEP_BYTES,
            VariableLayout::Pages | VariableLayout::Files | VariableLayout::Folio => slot * LINE_BYTES,
        };
        self.page(variables, variable, instance) + inside
    }

    /// Returns the file offset of the thread's scratch word on the variable's page.
    pub fn scratch(self, variables: usize, variable: usize, instance: usize, thread: usize) -> usize {
        debug_assert!(thread < THREADS_MAX);
        self.page(variables, variable, instance) + SCRATCH_OFFSET + thread * LINE_BYTES
    }

    fn page(self, variables: usize, variable: usize, instance: usize) -> usize {
        let group = instance / INSTANCES_PER_PAGE;
        match self {
            VariableLayout::Pages => PAGE_BYTES * (group * variables + variable),
            // The daemon gives the first page of a folio an ordinary frame.
            VariableLayout::Folio => {
                PAGE_BYTES * (first_huge_folio().start + 1 + group * variables + variable)
            }
            _ => PAGE_BYTES * group,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_variables_of_any_instance_share_bytes() {
        let variables = 4;
        let instances = 130;
        for layout in VariableLayout::ALL {
            let mut taken = std::collections::HashSet::new();
            let size = layout.file_bytes(variables, instances);
            for (instance, variable) in (0..instances).flat_map(|i| (0..variables).map(move |v| (i, v))) {
                let file = layout.file_of(variable);
                let at = layout.offset(variables, variable, instance);
                assert!(taken.insert((file, at)) && at % 8 == 0 && at + 8 <= size, "{layout:?}");
                let scratch = layout.scratch(variables, variable, instance, THREADS_MAX - 1);
                assert!(scratch / PAGE_BYTES == at / PAGE_BYTES && scratch + 8 <= size, "{layout:?}");
                assert!(at % PAGE_BYTES + 8 <= SCRATCH_OFFSET, "{layout:?}");
            }
        }
    }
}
