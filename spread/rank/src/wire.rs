//! The messages on a [link](crate::link). All ranks have the same version, so these need not be stable.

use std::collections::BTreeMap;
use std::ops::Range;

use scifs_spread_policy::ThreadId;
use serde::{Deserialize, Serialize};

use crate::clocks::Readings;
use crate::cpu::{Context, Signal};
use crate::features::Processor;
use crate::futex::Wake;
use crate::runners::Usage;
use crate::samples::Access;

/// The first message from rank 0.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Hello {
    /// Asks for a process that maps the file with this suffix and size. The answer is a [`Welcome`].
    Attach { suffix: String, bytes: usize },
    /// Makes the rank accept no further connections. The answer is a [`Reply::Done`].
    Retire,
}

/// The error says why the rank cannot open the file.
pub(crate) type Welcome = Result<Description, String>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) node: u32,
    pub(crate) cpus: u32,
    pub(crate) processor: Processor,
}

/// Each later message from rank 0. The rank starts to perform them in order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// The number that the reply must have, or `None` if there is no reply.
    pub(crate) ticket: Option<u64>,
    pub(crate) clocks: Readings,
    pub(crate) order: Order,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Runs a thread until it needs rank 0. `cpu` is the number that getcpu(2) gives it.
    Run {
        thread: ThreadId,
        context: Box<Context>,
        cpu: u32,
    },
    /// Makes a thread return if it is still there. Unless this is urgent, one that sleeps does so when it
    /// wakes.
    Recall {
        thread: ThreadId,
        is_urgent: bool,
    },
    /// Ends the carrier of a thread that has exited or has gone to another rank.
    Dismiss {
        thread: ThreadId,
    },
    Wake(Wake),
    /// Changes protections, after mapping an executable with `fixed` addresses if that has not been done.
    Protect {
        fixed: Option<Range<usize>>,
        changes: Vec<(Range<usize>, i32)>,
    },
    /// Says that another rank uses the same node. It precedes the first thread.
    ShareNode,
    /// Keeps all threads out of the program until `Resume`.
    Pause,
    Resume,
    Measure,
    CpuTime,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Arrival(Box<Arrival>),
    Woken(u32),
    Measurement(Measurement),
    CpuTime(i64),
    Done,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Arrival {
    pub(crate) context: Context,
    pub(crate) reason: Reason,
    /// The time for which the thread was on the rank, and its CPU time there.
    pub(crate) stay_nanos: i64,
    pub(crate) cpu_nanos: i64,
}

/// Why a thread needs its thread of rank 0.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Reason {
    /// It has been told to stop.
    Stopped,
    Call,
    /// Its call of futex(2) has woken this many sleepers of its rank, and has to wake more elsewhere.
    Waking {
        woken: u32,
    },
    /// An urgent recall has ended its sleep in futex(2).
    Awakened {
        has_timeout: bool,
    },
    Fault(Signal),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) usages: BTreeMap<ThreadId, Usage>,
    pub(crate) accesses: Vec<Access>,
    pub(crate) resident_bytes: u64,
}
