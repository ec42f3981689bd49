//! Takes consistent cuts of a running cluster. `../DESIGN.md` describes the protocol.
//!
//! Each module depends only on those listed after it:
//!
//! - `coordinator`: runs the rounds of a cut.
//! - `stream`: reads its pages from the members.
//! - `plan`: chooses the pages to read, and the member that supplies each.
//! - `members`: the coordinator's calls to the members.
//! - `service`: performs the steps on each member.
//! - `access`, `wire`, `limits`.

mod access;
mod coordinator;
mod limits;
mod members;
mod plan;
mod service;
mod stream;
mod wire;

pub use access::Credentials;
pub use coordinator::ClusterSource;
pub use service::CutService;
