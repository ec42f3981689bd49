//! A rank other than 0. Its main thread answers requests, and each *carrier* runs one of the program's
//! threads.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::{io, thread};

use rustix::io::{Errno, Result};
use scifs_omp_abi::{REGIONS_MAX, Settings, call};
use serde::{Deserialize, Serialize};

use crate::clocks::{self, HomeClocks, Readings, USER_TIME};
use crate::cpu::{self, Context, Cpu, KICK, RESTART, Signal, bit};
use crate::mailbox::Mailbox;
use crate::report::OrFail;
use crate::{lock, memory};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Describe,
    CpuTime,
    /// Changes protections, after mapping an executable with `fixed` addresses if that has not been done.
    Protect {
        fixed: Option<Range<usize>>,
        changes: Vec<(Range<usize>, i32)>,
    },
    StartCarrier {
        mailbox: usize,
    },
    /// Sends all threads to rank 0.
    Kick,
    /// Asks for the CPU time since the last such request, of which the most recent belongs to this region.
    Usage {
        region: usize,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Description(Description),
    CpuTime(i64),
    Usage(Usage),
    Done,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) nanos_by_region: BTreeMap<usize, i64>,
    pub(crate) peak_bytes: usize,
}

/// Asks a carrier to run a thread.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Departure {
    pub(crate) context: Context,
    pub(crate) clocks: Readings,
}

/// Returns a thread that needs rank 0.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Arrival {
    pub(crate) context: Context,
    /// `None` if the thread only asks where to continue.
    pub(crate) signal: Option<Signal>,
    /// The CPU time that it has used since its departure.
    pub(crate) cpu_nanos: i64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) threads: u32,
    pub(crate) register_format: [u32; 2],
}

impl Description {
    pub(crate) fn of_this_rank(settings: &Settings) -> Self {
        Self {
            threads: settings.options.threads.unwrap_or_else(usable_cpus),
            register_format: cpu::register_format(),
        }
    }
}

pub(crate) fn usable_cpus() -> u32 {
    thread::available_parallelism().map_or(1, |count| count.get() as u32)
}

/// Attributes this process's CPU time to regions.
struct Meter {
    counted: i64,
    usage: BTreeMap<usize, i64>,
}

static METER: Mutex<Meter> = Mutex::new(Meter { counted: 0, usage: BTreeMap::new() });

impl Meter {
    fn charge(&mut self, region: usize) {
        let now = clocks::read(USER_TIME);
        *self.usage.entry(region.min(REGIONS_MAX - 1)).or_default() += now - self.counted;
        self.counted = now;
    }
}

pub(crate) fn serve(rank: usize, description: &Description) -> ! {
    cpu::take_over(false);
    lock(&METER).counted = clocks::read(USER_TIME);
    thread::spawn(|| {
        // The launcher closes the pipe when the job has ended. An error means the same.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(0);
    });
    Mailbox::new(rank).serve(|request| {
        match request {
            Request::Describe => return Reply::Description(description.clone()),
            Request::CpuTime => return Reply::CpuTime(clocks::read(libc::CLOCK_PROCESS_CPUTIME_ID)),
            Request::Protect { fixed, changes } => {
                if let Some(addresses) = fixed {
                    memory::shared().map_fixed(addresses);
                }
                for (range, protection) in changes {
                    memory::protect(range, protection).or_fail("protect the program's memory");
                }
            }
            Request::StartCarrier { mailbox } => {
                // The new thread may start only after rank 0 has read its clocks.
                let now = Readings::now();
                thread::Builder::new().spawn(move || carry(mailbox, now)).or_fail("start a thread");
            }
            Request::Kick => cpu::runners().kick(),
            Request::Usage { region } => {
                let mut meter = lock(&METER);
                meter.charge(region);
                return Reply::Usage(Usage {
                    nanos_by_region: std::mem::take(&mut meter.usage),
                    peak_bytes: memory::peak_bytes(),
                });
            }
        }
        Reply::Done
    })
}

/// `left` is a time before the next departure from rank 0.
fn carry(mailbox: usize, mut left: Readings) {
    let mut cpu = Cpu::new();
    Cpu::intercept();
    cpu::runners().check_in();
    let mut home_clocks = HomeClocks::default();
    Mailbox::new(mailbox).serve(|Departure { mut context, clocks }| {
        home_clocks.update(left, clocks, Readings::now());
        let start = clocks::read(libc::CLOCK_THREAD_CPUTIME_ID);
        let signal = run_until_home_is_needed(&mut cpu, &mut context, &home_clocks);
        left = Readings::now();
        Arrival { context, signal, cpu_nanos: clocks::read(libc::CLOCK_THREAD_CPUTIME_ID) - start }
    })
}

fn run_until_home_is_needed(cpu: &mut Cpu, context: &mut Context, clocks: &HomeClocks) -> Option<Signal> {
    let placement = &memory::board().placement;
    // A new carrier may have missed the kick that followed this change.
    if !placement.is_distributed() {
        return None;
    }
    loop {
        let signal = cpu::take_caught().unwrap_or_else(|| cpu.run(context, u64::MAX));
        if signal.number == KICK {
            cpu::runners().check_in();
            return None;
        }
        if !signal.is_system_call() {
            return Some(signal);
        }
        let request = context.call();
        let result = match request.number {
            call::BARRIER => {
                lock(&METER).charge(request.arguments[1]);
                barrier(request.arguments[0], u64::MAX)
            }
            call::MOVE if placement.is_distributed() => Ok(0),
            libc::SYS_sched_yield => request.make(),
            _ => match clocks.answer(request) {
                Some(result) => result,
                None => return Some(signal),
            },
        };
        context.finish_call(result);
    }
}

/// Performs [`call::BARRIER`] on any rank. The daemons count the arrivals, so no page moves.
pub(crate) fn barrier(parties: usize, mask: u64) -> Result<usize> {
    // An offset in the file names a barrier. Only one team at a time is distributed.
    let name = memory::shared().segment.as_ptr().wrapping_add(parties);
    let mapping = scifs_client::threads::Context::of(name).or_fail("find a barrier");
    match cpu::with_signals(mask & !bit(KICK), || mapping.arrive_once(name, parties as u32)) {
        Err(Errno::INTR | RESTART) => Err(RESTART),
        result => Ok(result.or_fail("wait for the other ranks").into()),
    }
}
