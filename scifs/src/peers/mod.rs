//! The other members of the cluster: who they are, and the ordered links to them.
//!
//! Locks and futexes use the *main* link to a member, whose connection also carries Raft, leases and calls.
//! Pages use links of their own, the *lanes*. Messages on different links are not ordered. If any link fails,
//! one epoch change recovers all three services.
//!
//! Each module depends only on those listed after it:
//!
//! - `inbox`: delivers the messages of a service that starts with the first view.
//! - `links`: [`Peers`], the links to all members.
//! - `link`: one message stream to a member.
//! - `membership`: what the services need from the cluster layer.
//! - `registrars`: assigns keys to members by hashing.
//! - `view`: member numbers, epochs and views. Engines use only this module and `registrars`, which are pure.
//! - `kind`: the numbers of all messages.
//! - `limits`.

mod inbox;
mod kind;
pub mod limits;
mod link;
mod links;
mod membership;
mod registrars;
mod view;

pub(crate) use inbox::{Inbox, Recipient};
pub(crate) use kind::MessageKind;
pub(crate) use link::{Link, OutgoingMessage};
pub use links::Peers;
pub(crate) use links::Roster;
pub(crate) use membership::{EPOCH_FIRST, FOUNDER};
pub use membership::{Membership, NodeMember, NodeView};
pub(crate) use registrars::{Registrars, mix};
pub use view::{Epoch, Member, MemberNo, View};
