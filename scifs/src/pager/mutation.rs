//! Deliberate bugs that the simulation of the pager must catch. Each of them has once corrupted data.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A read fault gets write access in the middle of a step, before the page has its twin.
    WritableBeforeTwin,
    /// A run that was stored in advance also covers the same indexes of other files.
    PreparedInAnyFile,
}

/// The mutation of one pager. Without the `mutations` feature there is none, and the checks cost nothing.
#[derive(Clone, Copy, Default)]
pub(super) struct Mutated(pub(super) Option<Mutation>);

impl Mutated {
    pub(super) fn by(self, mutation: Mutation) -> bool {
        cfg!(feature = "mutations") && self.0 == Some(mutation)
    }
}
