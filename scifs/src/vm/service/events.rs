//! The event thread: waits on the userfaultfds of all attached processes and runs deferred jobs.

use std::collections::VecDeque;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;
use scios::Nanos;
use scios::timer::Alarm;

use super::Vm;
use crate::vm::limits::SWEEP_INTERVAL;
use crate::vm::process::Process;
use crate::vm::uffd::PageFault;

// Reserved epoll tokens. All other tokens are process IDs.
const KICK: u64 = 0;
const ALARM: u64 = u64::MAX;

/// Maximum number of events per `epoll_wait`.
const READY_MAX: usize = 64;

/// Work deferred to the event thread.
pub(super) enum Job {
    /// Serve faults that another thread read.
    Serve(Arc<Process>, Vec<PageFault>),
    /// Drain pending events, then wake the thread waiting at this address so that it faults again.
    Retry(Arc<Process>, u64),
    /// Check for exited processes.
    Sweep,
    /// Remove a process that has exited.
    Remove(Arc<Process>),
}

struct Scheduled {
    due: Nanos,
    job: Job,
}

pub(super) struct Events {
    epoll: OwnedFd,
    kick: OwnedFd,
    jobs: Mutex<VecDeque<Scheduled>>,
}

impl Events {
    /// Creates the epoll set, and the timer to pass to [`run`].
    pub(super) fn new() -> Result<(Self, Alarm), Errno> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let kick = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        epoll::add(&epoll, &kick, EventData::new_u64(KICK), EventFlags::IN)?;
        let alarm = Alarm::new()?;
        epoll::add(&epoll, &alarm, EventData::new_u64(ALARM), EventFlags::IN)?;
        Ok((Self { epoll, kick, jobs: Mutex::default() }, alarm))
    }

    pub(super) fn watch(&self, process: &Process) -> Result<(), Errno> {
        epoll::add(&self.epoll, process, EventData::new_u64(process.id), EventFlags::IN)
    }

    pub(super) fn unwatch(&self, process: &Process) {
        // Closing the descriptor would not remove it from the set while duplicates exist.
        if let Err(error) = epoll::delete(&self.epoll, process.as_fd()) {
            tracing::debug!(%error, "failed to remove userfaultfd from epoll");
        }
    }

    /// Suppresses wakeups for a process while another thread reads its events.
    pub(super) fn pause(&self, process: &Process) {
        self.set_flags(process, EventFlags::empty());
    }

    /// Re-enables wakeups, including for events left unread since `pause`.
    pub(super) fn resume(&self, process: &Process) {
        self.set_flags(process, EventFlags::IN);
    }

    fn set_flags(&self, process: &Process, flags: EventFlags) {
        if let Err(error) = epoll::modify(&self.epoll, process, EventData::new_u64(process.id), flags) {
            tracing::debug!(%error, "failed to change epoll flags of userfaultfd");
        }
    }

    /// Schedules a job. May be called from any thread.
    pub(super) fn push(&self, job: Job, after: Duration) {
        self.jobs.lock().push_back(Scheduled { due: Nanos::monotonic() + after, job });
        self.kick();
    }

    pub(super) fn kick(&self) {
        // Fails only if the counter is full, in which case a wakeup is already pending.
        let _ = rustix::io::write(&self.kick, &1_u64.to_ne_bytes());
    }

    fn take_due(&self) -> Vec<Job> {
        let now = Nanos::monotonic();
        let mut jobs = self.jobs.lock();
        let mut due = Vec::new();
        for scheduled in std::mem::take(&mut *jobs) {
            if scheduled.due <= now {
                due.push(scheduled.job);
            } else {
                jobs.push_back(scheduled);
            }
        }
        due
    }

    /// Returns the deadline of the next job or sweep.
    fn next_deadline(&self, sweep_at: Nanos) -> Nanos {
        self.jobs.lock().iter().map(|scheduled| scheduled.due).fold(sweep_at, Nanos::min)
    }
}

/// Runs the event loop until the [`Vm`] is dropped.
pub(super) fn run(vm: &Weak<Vm>, events: &Events, alarm: Alarm) {
    if let Err(error) = serve(vm, events, alarm) {
        tracing::error!(%error, "event loop failed; fast-path faults are no longer served");
    }
}

fn serve(vm: &Weak<Vm>, events: &Events, mut alarm: Alarm) -> Result<(), Errno> {
    let mut ready = Vec::with_capacity(READY_MAX);
    let mut readable = Vec::with_capacity(READY_MAX);
    let mut sweep_at = Nanos::monotonic() + SWEEP_INTERVAL;
    alarm.set(sweep_at)?;
    loop {
        scios::priority::raise();
        ready.clear();
        readable.clear();
        match epoll::wait(&events.epoll, rustix::buffer::spare_capacity(&mut ready), None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error),
        }
        let Some(vm) = vm.upgrade() else { return Ok(()) };
        let mut jobs = false;
        for event in &ready {
            match event.data.u64() {
                KICK => {
                    // An earlier read may already have reset the counter.
                    let _ = rustix::io::read(&events.kick, &mut [0; 8]);
                    jobs = true;
                }
                ALARM => jobs = true,
                id => readable.push(id),
            }
        }
        vm.on_readable(&readable);
        if !jobs {
            continue;
        }
        for job in events.take_due() {
            vm.run_job(job);
        }
        if Nanos::monotonic() >= sweep_at {
            vm.sweep();
            sweep_at = Nanos::monotonic() + SWEEP_INTERVAL;
        }
        alarm.set(events.next_deadline(sweep_at))?;
    }
}
