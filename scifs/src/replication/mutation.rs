//! Deliberate bugs that the simulators must catch. Compiled only with the `mutations` feature.

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// The replicas fetch lazy pages before the writer has published its stores.
    FlushWithoutRelease,
    /// A new replica counts as complete without fetching any page.
    CompleteWithoutFetch,
    /// A sync flushes only the writes of its own node.
    SyncOnlyOwnWrites,
    /// A repair names an evacuated node again without a pause, and that node keeps its pages for it.
    KeepPagesAfterEvacuation,
    /// The coordinator of a cut reports writers as frozen that are not.
    ReportUnfrozenWriters,
    /// A cut keeps its copies of pages that were discarded after it had read them.
    KeepCopiesOfDiscardedPages,
    /// A cut also writes to the slot that has the saved page.
    OverwriteSavedSlot,
    /// A restoration keeps the pages that are not in the saved cut.
    RestoreWithoutClear,
}
