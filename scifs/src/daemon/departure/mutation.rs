//! Deliberate bugs that the simulator must catch. Compiled only with the `mutations` feature.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// The cluster ends without a final checkpoint after its last member with `state=` has left.
    EndAfterStateLeft,
    /// The last member with `state=` leaves although its checkpoint has failed.
    LeaveAfterFailedCheckpoint,
    /// The members that have no pages all leave, although nobody has saved the names of the files.
    AbandonNames,
    /// They do so only if the oldest has another blocker just then, such as being the last node of a drain.
    AbandonNamesOnOtherBlocker,
}
