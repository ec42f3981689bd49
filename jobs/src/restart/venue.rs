//! Lets an agent join its job. The [`Record`] says which run is in progress, because a run outlives rank 0.

use std::thread;
use std::time::Duration;

use super::Plan;
use super::board::Board;
use super::error::RunError;
use super::record::{Condition, Phase, Record, Report};
use crate::error::JobError;
use crate::rendezvous::{self, Place, Rendezvous, Run, Venue};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Joins the run that is in progress, which must be `run` if an earlier agent has joined that. Returns its
/// id.
pub(super) fn join(
    plan: &Plan,
    board: &Board,
    run: Option<u64>,
    launcher: String,
) -> Result<(Rendezvous<Condition>, u64), RunError> {
    let mut venue = StateDirectory { plan, board, rejoined: run, record: None };
    let own = Report {
        id: crate::random_id()?,
        place: plan.place.clone(),
        launcher,
        run,
        state: Condition::default(),
    };
    let mut rendezvous = match Rendezvous::enter(board.path(), own, &mut venue) {
        Err(RunError::Launch(JobError::Duplicate { rank, name, holder })) => {
            return Err(venue.in_use(rank, &name, &holder));
        }
        entered => entered?,
    };
    match rendezvous.join(&mut venue) {
        Ok(run) => Ok((rendezvous, run)),
        Err(error) => {
            // The next run removes a file that remains.
            let _ = rendezvous.leave();
            Err(error)
        }
    }
}

struct StateDirectory<'a> {
    plan: &'a Plan,
    board: &'a Board,
    rejoined: Option<u64>,
    /// The record that was read last. A new run must follow this one, which is known to have no members.
    record: Option<Record>,
}

impl StateDirectory<'_> {
    fn in_use(&self, rank: u32, job: &str, launcher: &str) -> RunError {
        RunError::InUse {
            dir: self.plan.state.clone(),
            holder: format!("rank {rank} of job {job} ({launcher})"),
        }
    }
}

impl Venue for StateDirectory<'_> {
    type State = Condition;
    type Error = RunError;

    fn current_run(&mut self, rendezvous: &mut Rendezvous<Condition>) -> Result<Run, RunError> {
        let Plan { place, state, owner, .. } = self.plan;
        self.record = self.board.record()?;
        let record = match (&self.record, self.rejoined) {
            (Some(record), Some(run)) if record.run == run => return Ok(Run::Open(run)),
            (_, Some(_)) => return Err(RunError::Gone),
            (Some(record), None) => record,
            (None, None) => return Ok(Run::None),
        };
        match rendezvous.members()?.iter().find(|member| member.run == Some(record.run)) {
            Some(_) if record.name == place.name && record.phase != Phase::Ended => {
                place.check_size(record.size)?;
                Ok(Run::Open(record.run))
            }
            Some(member) if rendezvous.are_predecessors_overdue() => {
                let Place { rank, name, .. } = &member.place;
                Err(self.in_use(*rank, name, &member.launcher))
            }
            Some(_) => Ok(Run::Closed),
            None if place.rank == 0 && record.owner != *owner => {
                Err(RunError::OtherOwner { dir: state.clone(), owner: record.owner.clone() })
            }
            None => Ok(Run::None),
        }
    }

    fn begin_run(&mut self, run: u64) -> Result<(), RunError> {
        rendezvous::sweep(self.board.path())?;
        self.board.propose(&Record::begin(self.plan, run, self.record.as_ref()))?;
        Ok(())
    }

    fn pause(&mut self) -> Result<(), RunError> {
        thread::sleep(POLL_INTERVAL);
        Ok(())
    }
}
