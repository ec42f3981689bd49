//! The state of a job, and the rule by which it advances. Performs no I/O.

use serde::{Deserialize, Serialize};

use super::Plan;
use crate::failure::Failure;
use crate::rank::describe_ranks;
use crate::rendezvous::Member;

/// One step of a job. It ends when the launchers have done what its phase requires, or with a failure.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    /// Increases over all runs in a state directory.
    pub(super) step: u64,
    /// A random number that identifies the run, from its start by the user through all restarts.
    pub(super) run: u64,
    pub(super) name: String,
    pub(super) owner: String,
    pub(super) size: u32,
    pub(super) phase: Phase,
    /// The launcher that runs each rank.
    pub(super) hosts: Vec<u64>,
    /// The step in which the ranks were assigned, which identifies their processes.
    pub(super) attempt: u64,
    pub(super) restarts: u32,
    pub(super) checkpoint: Option<Checkpoint>,
    /// Set once the job has failed for good.
    pub(super) failure: Option<Failure>,
    /// The files equal the checkpoint, unless the user has changed them since the job gave up.
    is_rolled_back: bool,
    restarts_max: u32,
    is_collective: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    /// The launchers arrive.
    Gathering,
    /// All launchers kill their ranks.
    Stopping {
        rolls_back: bool,
    },
    /// The host of rank 0 replaces the files with empty ones.
    Clearing,
    /// The hosts fill them.
    Restoring,
    /// The host of rank 0 sets their permissions and times.
    Sealing,
    /// The hosts start their ranks, or let them continue.
    Running,
    /// The hosts pause their ranks.
    Pausing {
        is_final: bool,
    },
    /// The host of rank 0 lists the files.
    Listing(Checkpoint),
    /// The hosts copy them.
    Saving(Checkpoint),
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// The step that has listed its files.
    pub(super) number: u64,
    /// The job has succeeded. The files are replicated instead of copied, and are never rolled back.
    pub(super) is_final: bool,
}

/// What a launcher tells the others.
pub(super) type Report = Member<Condition>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Condition {
    pub(super) progress: Progress,
    pub(super) failure: Option<Failure>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The last step in which the launcher has done its part.
    pub(super) step: u64,
    /// The number of its ranks that wait for a checkpoint.
    pub(super) waiting: u32,
    /// The number of its ranks that have succeeded.
    pub(super) exited: u32,
}

/// A next step, and what the user must be told about it.
#[derive(Debug)]
pub(super) struct Decision {
    pub(super) record: Record,
    pub(super) announcement: Option<String>,
}

impl Record {
    /// Returns the first step of a run.
    pub(super) fn begin(plan: &Plan, run: u64, previous: Option<&Self>) -> Self {
        Self {
            step: previous.map_or(1, |previous| previous.step + 1),
            run,
            name: plan.place.name.clone(),
            owner: plan.owner.clone(),
            size: plan.place.size,
            phase: Phase::Gathering,
            hosts: Vec::new(),
            attempt: 0,
            restarts: 0,
            checkpoint: previous.and_then(|previous| previous.checkpoint),
            failure: None,
            is_rolled_back: previous.is_some_and(|previous| previous.is_rolled_back),
            restarts_max: plan.policy.restarts,
            is_collective: plan.is_collective,
        }
    }

    pub(super) fn ranks_of(&self, launcher: u64) -> Vec<u32> {
        (0..self.size).filter(|rank| self.hosts.get(*rank as usize) == Some(&launcher)).collect()
    }

    /// Returns the next step, unless this one continues. `reports` are those of the run's live launchers.
    pub(super) fn decide(&self, reports: &[Report]) -> Option<Decision> {
        let is_done = |report: &Report| report.state.progress.step == self.step;
        let hosts: Vec<_> = reports.iter().filter(|report| self.hosts.contains(&report.id)).collect();
        let record = match self.phase {
            Phase::Ended => return None,
            Phase::Gathering
                if let Some(failure) = reports.iter().find_map(|it| it.state.failure.clone()) =>
            {
                self.abort(failure)
            }
            // The rendezvous decides when the run can resume.
            Phase::Gathering => return None,
            // Failures in this phase are part of the one that has caused it.
            Phase::Stopping { .. } if reports.is_empty() || !reports.iter().all(is_done) => return None,
            Phase::Stopping { rolls_back } => self.start_attempt(reports, rolls_back),
            _ if let Some(failure) = self.find_failure(&hosts) => return Some(self.fail(failure)),
            _ if !hosts.iter().all(|host| is_done(host)) => return None,
            Phase::Clearing => self.followed_by(Phase::Restoring),
            Phase::Restoring => self.followed_by(Phase::Sealing),
            Phase::Sealing if self.failure.is_some() => {
                Self { is_rolled_back: true, ..self.followed_by(Phase::Ended) }
            }
            Phase::Sealing => self.followed_by(Phase::Running),
            Phase::Running => self.follow_ranks(&hosts)?,
            Phase::Pausing { is_final } => self.begin_checkpoint(is_final),
            Phase::Listing(checkpoint) => self.followed_by(Phase::Saving(checkpoint)),
            Phase::Saving(checkpoint) => {
                let phase = if checkpoint.is_final { Phase::Ended } else { Phase::Running };
                Self { checkpoint: Some(checkpoint), ..self.followed_by(phase) }
            }
        };
        Some(Decision { record, announcement: None })
    }

    /// Ends the job without touching its files.
    pub(super) fn abort(&self, failure: Failure) -> Self {
        Self { failure: Some(failure), ..self.followed_by(Phase::Stopping { rolls_back: false }) }
    }

    fn followed_by(&self, phase: Phase) -> Self {
        Self { step: self.step + 1, phase, ..self.clone() }
    }

    fn has_copy(&self) -> bool {
        self.checkpoint.is_some_and(|checkpoint| !checkpoint.is_final)
    }

    /// Continues from where the previous run has ended. If that has rolled the files back, it keeps the changes
    /// that the user has made since, such as a corrected input.
    pub(super) fn resume(&self) -> Decision {
        let rolls_back = self.has_copy() && !self.is_rolled_back;
        let announcement = "resuming the job from its last checkpoint; later changes to its files are undone";
        Decision {
            record: self.followed_by(Phase::Stopping { rolls_back }),
            announcement: rolls_back.then(|| announcement.into()),
        }
    }

    fn begin_checkpoint(&self, is_final: bool) -> Self {
        self.followed_by(Phase::Listing(Checkpoint { number: self.step + 1, is_final }))
    }

    fn start_attempt(&self, reports: &[Report], rolls_back: bool) -> Self {
        let next = if rolls_back && self.has_copy() {
            self.followed_by(Phase::Clearing)
        } else if self.failure.is_some() {
            self.followed_by(Phase::Ended)
        } else {
            // The first attempt needs something to return to as well.
            self.begin_checkpoint(false)
        };
        let is_rolled_back = self.is_rolled_back && next.phase == Phase::Ended;
        Self { hosts: assign(self.size, reports), attempt: next.step, is_rolled_back, ..next }
    }

    fn follow_ranks(&self, hosts: &[&Report]) -> Option<Self> {
        let waiting: u32 = hosts.iter().map(|host| host.state.progress.waiting).sum();
        let exited: u32 = hosts.iter().map(|host| host.state.progress.exited).sum();
        let callers = if self.is_collective { self.size } else { 1 };
        if exited == self.size {
            Some(self.followed_by(Phase::Pausing { is_final: true }))
        } else if waiting >= callers {
            Some(self.followed_by(Phase::Pausing { is_final: false }))
        } else if waiting + exited == self.size {
            let message = format!(
                "the job cannot continue: {waiting} of its ranks wait for a checkpoint, but the other {exited} \
                 have exited; call scifs_checkpoint equally often in all ranks"
            );
            Some(self.abort(Failure::new(message)))
        } else {
            None
        }
    }

    fn find_failure(&self, hosts: &[&Report]) -> Option<Failure> {
        let mut failures = hosts.iter().filter_map(|host| host.state.failure.clone());
        if let Some(fatal) = failures.clone().find(|failure| failure.is_fatal) {
            return Some(fatal);
        }
        // The failure of a rank is likely to be an effect of such a loss.
        let is_lost = |rank: &u32| hosts.iter().all(|host| host.id != self.hosts[*rank as usize]);
        if (0..self.size).any(|rank| is_lost(&rank)) {
            let ranks = describe_ranks((0..self.size).filter(is_lost));
            return Some(Failure::new(format!("the launcher or the node of {ranks} has failed")));
        }
        failures.next()
    }

    fn fail(&self, failure: Failure) -> Decision {
        let stopping = self.followed_by(Phase::Stopping { rolls_back: true });
        let Failure { message, .. } = &failure;
        let mut announcement = None;
        let record = if let Some(first) = &self.failure {
            let message = format!("{}; the state directory was not rolled back, as {message}", first.message);
            self.abort(Failure { message, ..first.clone() })
        } else if failure.is_fatal {
            self.abort(failure)
        } else if self.restarts == self.restarts_max {
            let message = format!(
                "the job has failed, and has no restarts left (--restarts {}): {message}; if its cluster \
                 outlives it, run the same command again to resume from the last checkpoint",
                self.restarts_max
            );
            Self { failure: Some(Failure { message, ..failure }), ..stopping }
        } else {
            let restarts = self.restarts + 1;
            announcement = Some(format!(
                "{message}; restarting the job from its last checkpoint (restart {restarts} of {})",
                self.restarts_max
            ));
            Self { restarts, ..stopping }
        };
        Decision { record, announcement }
    }
}

/// Gives each rank to its own launcher if that is alive, and otherwise to the one with the fewest.
fn assign(size: u32, reports: &[Report]) -> Vec<u64> {
    let own: Vec<_> =
        (0..size).map(|rank| reports.iter().position(|report| report.place.rank == rank)).collect();
    let mut loads: Vec<_> = (0..reports.len()).map(|index| u32::from(own.contains(&Some(index)))).collect();
    let mut hosts = Vec::new();
    for launcher in own {
        let index = launcher.unwrap_or_else(|| {
            let idlest = (0..loads.len()).min_by_key(|index| loads[*index]).unwrap_or_default();
            loads[idlest] += 1;
            idlest
        });
        hosts.push(reports[index].id);
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rendezvous::Place;

    const FIRST: Checkpoint = Checkpoint { number: 3, is_final: false };
    const SECOND: Checkpoint = Checkpoint { number: 9, is_final: false };

    fn record(phase: Phase) -> Record {
        Record {
            step: 10,
            run: 1,
            name: "job".into(),
            owner: "job".into(),
            size: 4,
            phase,
            hosts: vec![100, 101, 102, 103],
            attempt: 3,
            restarts: 0,
            checkpoint: Some(FIRST),
            failure: None,
            is_rolled_back: false,
            restarts_max: 1,
            is_collective: true,
        }
    }

    /// Returns the reports of launchers that have done their part of a step.
    fn done(record: &Record, ranks: &[u32]) -> Vec<Report> {
        let progress = Progress { step: record.step, ..Progress::default() };
        let report = |rank: &u32| Report {
            id: 100 + u64::from(*rank),
            place: Place { rank: *rank, ..Place::default() },
            state: Condition { progress, failure: None },
            ..Report::default()
        };
        ranks.iter().map(report).collect()
    }

    /// Advances until the job runs or has ended.
    fn settle(mut record: Record, ranks: &[u32]) -> Record {
        while let Some(decision) = record.decide(&done(&record, ranks)) {
            record = decision.record;
        }
        record
    }

    #[test]
    fn loss_in_any_phase_restarts_all_ranks_from_the_committed_checkpoint() {
        use Phase::*;
        for phase in [
            Clearing,
            Restoring,
            Sealing,
            Running,
            Pausing { is_final: true },
            Listing(SECOND),
            Saving(SECOND),
        ] {
            let after = settle(record(phase), &[1, 3]);
            assert_eq!(
                (after.phase, after.restarts, after.checkpoint),
                (Running, 1, Some(FIRST)),
                "{phase:?}"
            );
            assert_eq!(after.hosts, [101, 101, 103, 103]);
        }
    }

    #[test]
    fn checkpoint_commits_only_when_every_host_has_saved() {
        let saving = record(Phase::Saving(SECOND));
        let mut reports = done(&saving, &[0, 1, 2, 3]);
        assert_eq!(saving.decide(&reports).unwrap().record.checkpoint, Some(SECOND));
        reports[2].state.progress.step -= 1;
        assert!(saving.decide(&reports).is_none());
    }

    #[test]
    fn exhausted_restarts_end_the_job_even_if_the_rollback_fails() {
        let last = Record { restarts: 1, ..record(Phase::Running) };
        let ended = settle(last, &[1, 2]);
        assert_eq!((ended.phase, ended.checkpoint), (Phase::Ended, Some(FIRST)));
        let restoring = Record { phase: Phase::Restoring, ..ended };
        let message = settle(restoring, &[1]).failure.unwrap().message;
        assert!(message.contains("no restarts left") && message.contains("not rolled back"), "{message}");
    }
}
