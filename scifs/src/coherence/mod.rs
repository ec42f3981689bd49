//! Directory-based page coherence. `PROTOCOL.md` describes the protocol and argues its correctness.
//!
//! This module is pure: it uses no I/O, clocks, threads or randomness, and never touches a frame. Its
//! interface is [`Engine`], [`Input`] and [`Effect`], and its transition tables are `page_state.rs` for the
//! holder and `strict.rs` for the home.
//!
//! Each role of a node is a type that owns its state. Work that spans several of them is done by a *handler*,
//! which borrows only what it needs. A module may use only those after it:
//!
//! | Module | Responsibility |
//! |---|---|
//! | `engine` | Routes each input to a role, and answers the driver's queries |
//! | `rejoin` | Carries the pages of an expelled member into its next membership |
//! | `recovery` | Finds the extents that an epoch change affects |
//! | `home` | The directory controller: serializes requests, and rebuilds directory entries |
//! | `leave` | The phases of a graceful leave |
//! | `holder` | The cache controller: this node's copies and their mappers |
//! | `registry` | Assigns homes and records them |
//! | `directory` | The entries of the pages homed on this node |
//! | `extents` | The homes that this node knows |
//! | `context` | The configuration, the view and the output of a step |

mod btree;
mod consistency;
mod context;
mod copyset;
mod diff_log;
mod directory;
mod effects;
mod engine;
mod extents;
mod holder;
mod home;
mod ids;
mod input;
mod leave;
pub mod limits;
mod message;
#[cfg(feature = "mutations")]
mod mutation;
mod page_bitmap;
mod page_map;
mod page_state;
mod placement;
mod protocol;
mod recovery;
mod registry;
mod rejoin;
mod strict;
mod version;

pub use consistency::Consistency;
pub use context::Config;
pub use copyset::CopySet;
pub use effects::Effects;
pub use engine::{Engine, HomeView, PageView};
pub use ids::{ExtentId, MapperId, Mode, PageId, SegmentId, Token, Wanted};
pub use input::{Effect, Fault, Input, PageError, Protection, ReadAhead, Violation};
pub use leave::HandoverState;
pub use message::{
    Body, Confirm, Data, DiffBatch, DiffMessage, Doubt, ExtentReport, ForwardKind, ForwardedRequest, Grant,
    HeldAs, Message, PageReport, Report,
};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub use page_state::{IllegalTransition, PageEvent, PageState};
pub use placement::{FirstTouch, NoReplicas, Placement, Replicas, Spread, Unwitnessed};
pub use protocol::{GetRequest, Holders, Plan, Protocol, Revocation, Source};
pub use rejoin::Retained;
pub use scios::memory::{Diff, LINE_BYTES};
pub use strict::Strict;

pub use crate::peers::{Epoch, Member, MemberNo, View};
