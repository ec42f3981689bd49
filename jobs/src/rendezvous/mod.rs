//! Lets the launchers of a job find each other.
//!
//! Rank 0 begins a *run*, and the other ranks join it. A [`Gathering`] decides when all have arrived, and who
//! is late. Launchers that have a mount meet in a directory on it, through a [`Rendezvous`]. Those that have
//! yet to form their [cluster](crate::cluster) arrive over TCP instead.

mod directory;
mod rank_file;

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::error::JobError;
use crate::rank::describe_ranks;

pub(crate) use directory::{Member, Peer, Rendezvous, Run, Venue, sweep};
pub(crate) use rank_file::{RankFile, check_private, list, unless_gone};

/// A launcher's place in its job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Place {
    /// The name under which the launchers find each other, which concurrent jobs of a user must not share.
    pub(crate) name: String,
    pub(crate) rank: u32,
    pub(crate) size: u32,
    /// How long to wait for the other ranks.
    pub(crate) timeout: Duration,
}

impl Place {
    /// Refuses a rank that was started with another size than rank 0.
    pub(crate) fn check_size(&self, expected: u32) -> Result<(), JobError> {
        if self.size != expected {
            return Err(JobError::SizeMismatch { rank: self.rank, size: self.size, expected });
        }
        Ok(())
    }
}

/// The ranks that are late. The error that contains this adds what to do about it.
#[derive(Debug, thiserror::Error)]
#[error("{ranks} of job {name} did not arrive within {seconds} s")]
pub struct Absence {
    ranks: String,
    name: String,
    seconds: u64,
}

/// One launcher's wait for others. The time runs from its creation.
#[derive(Debug)]
pub(crate) struct Gathering {
    place: Place,
    deadline: Instant,
}

impl Gathering {
    pub(crate) fn new(place: &Place) -> Self {
        Self { place: place.clone(), deadline: Instant::now() + place.timeout }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns whether all ranks have arrived. Fails if they have not, and the time is up.
    pub(crate) fn is_complete(&self, has_arrived: impl Fn(u32) -> bool) -> Result<bool, Absence> {
        let mut absent = (0..self.place.size).filter(|rank| !has_arrived(*rank)).peekable();
        if absent.peek().is_none() {
            return Ok(true);
        }
        self.keep_waiting_for(absent)?;
        Ok(false)
    }

    /// Fails if the time to wait for these ranks is up.
    pub(crate) fn keep_waiting_for(&self, ranks: impl IntoIterator<Item = u32>) -> Result<(), Absence> {
        if Instant::now() < self.deadline {
            return Ok(());
        }
        let Place { name, timeout, .. } = &self.place;
        Err(Absence {
            ranks: describe_ranks(ranks.into_iter()),
            name: name.clone(),
            seconds: timeout.as_secs(),
        })
    }
}
