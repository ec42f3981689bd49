//! Decides where the processes and threads of `scifs spread` run. See "Placement" in `spread/DESIGN.md`.
//!
//! Each process has a [`Placement`], which moves it as a whole. Only if that is not enough does a [`Policy`]
//! spread its threads. Both see the rest of the job in one table of [`Loads`]. They are pure state machines:
//! they read no clock, and all of their times are in seconds.

mod processes;
mod threads;

pub use crate::processes::{Decision, Loads, Placement, ProcessSample};
pub use crate::threads::{Interval, Move, Phase, Policy, Review, Sample, ThreadId};
