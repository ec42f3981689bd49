//! The path of a command: from its proposer to the leader's log, and from the log into every replica.

mod proposals;
mod replica;

pub(super) use self::proposals::{Origin, Proposals, append_forwarded};
pub(super) use self::replica::Replica;
