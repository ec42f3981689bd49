//! Directory-based page coherence. `PROTOCOL.md` describes the protocol and argues its correctness.
//!
//! This module is pure: it uses no I/O, clocks, threads or randomness, and never touches a frame. Suggested
//! reading order:
//!
//! 1. [`Engine`], [`Input`] and [`Effect`]: the interface.
//! 2. `page_state.rs` and `strict.rs`: the transition tables of the holder and the directory.
//! 3. `holder.rs` and `holder_messages.rs`: the cache controller.
//! 4. `home.rs` and `registry.rs`: the directory controller and home lookup.
//! 5. `lazy.rs` and `update.rs`: concurrent writers.
//! 6. `recovery.rs`, `rebuild.rs`, `resolution.rs`, `rejoin.rs` and `leave.rs`: membership changes.
//! 7. `backup.rs`: replicas.

mod backup;
mod copyset;
mod directory;
mod effects;
mod engine;
mod footprint;
mod forget;
mod holder;
mod holder_messages;
mod home;
mod ids;
mod input;
mod inspect;
mod lazy;
mod leave;
pub mod limits;
mod local_page;
mod message;
#[cfg(feature = "mutations")]
mod mutation;
mod page_map;
mod page_state;
mod placement;
mod protocol;
mod rebuild;
mod recovery;
mod registry;
mod rejoin;
mod resolution;
mod strict;
mod unavailable;
mod update;

pub use backup::{NoReplicas, Replicas};
pub use copyset::CopySet;
pub use effects::Effects;
pub use engine::{Config, Engine};
pub use ids::{Epoch, ExtentId, MapperId, MemberNo, Mode, PageId, SegmentId, Token};
pub use input::{Effect, Fault, Input, Member, PageError, Protection, View, Violation};
pub use inspect::{HomeView, PageView};
pub use leave::HandoverState;
pub use local_page::Consistency;
pub use message::{
    Body, Confirm, Data, DiffBatch, DiffMessage, Doubt, ExtentReport, ForwardKind, ForwardedRequest, Grant,
    HeldAs, Message, PageReport, Report,
};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub use page_state::{IllegalTransition, PageEvent, PageState};
pub use placement::{FirstTouch, Placement, Spread};
pub use protocol::{GetRequest, Holders, Plan, Protocol, Revocation, Source};
pub use rejoin::Retained;
pub use scios::memory::{Diff, LINE_BYTES};
pub use strict::Strict;
