//! The messages on a [link](crate::link). All ranks have the same version, so these need not be stable.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::ops::Range;

use scifs_processor::Processor;
use scifs_spread_policy::ThreadId;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::clocks::Readings;
use crate::cpu::{Context, Signal};
use crate::foresight::{Feedback, Foresight};
use crate::futex::Wake;
use crate::link::Route;
use crate::memory::Inputs;
use crate::runners::Usage;
use crate::samples::Access;

/// The first message from rank 0. A worker takes the `name` of its process, for ps(1) and `scifs top`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Hello {
    /// Asks for a process that maps the file with this suffix and size. The answer is a [`Welcome`].
    Attach { name: CString, suffix: String, bytes: usize },
    /// Asks for a process that holds the private memory of one that is away. Its threads return to rank 0
    /// after each `tick` of CPU time, in nanoseconds. The answer is a [`Welcome`].
    Host { name: CString, bytes: usize, fixed: Option<Range<usize>>, tick: i64 },
    /// Makes the rank accept no further connections. The answer is a [`Reply::Done`].
    Retire,
}

/// The error says why the rank cannot provide the memory.
pub(crate) type Welcome = Result<Description, String>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    /// The node whose pages the worker maps, if any.
    pub(crate) node: Option<u32>,
    pub(crate) cpus: u32,
    /// The RAM of the machine.
    pub(crate) memory_bytes: usize,
    /// How much of it a process that is away may take now.
    pub(crate) slack_bytes: i64,
    /// The name of the machine.
    pub(crate) name: String,
    pub(crate) processor: Processor,
}

/// Each later message from rank 0. The rank starts to perform them in order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// The number that the reply must have, or `None` if there is no reply.
    pub(crate) ticket: Option<u64>,
    pub(crate) clocks: Readings,
    /// These precede the order.
    pub(crate) changes: Vec<Change>,
    pub(crate) order: Order,
}

/// A change to the memory of a process that is away.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    /// Maps zeros, or pages that rank 0 supplies when they are touched.
    Map {
        range: Range<usize>,
        protection: i32,
        is_absent: bool,
    },
    Unmap(Range<usize>),
    Protect {
        range: Range<usize>,
        protection: i32,
    },
    Move {
        range: Range<usize>,
        target: usize,
    },
    Advise {
        range: Range<usize>,
        advice: i32,
    },
    Write {
        address: usize,
        bytes: ByteBuf,
    },
    /// Writes pages whatever their protection. It precedes the first thread.
    Restore {
        address: usize,
        protection: i32,
        bytes: ByteBuf,
    },
}

impl Change {
    pub(crate) fn data_bytes(&self) -> usize {
        match self {
            Self::Write { bytes, .. } | Self::Restore { bytes, .. } => bytes.len(),
            _ => 0,
        }
    }
}

/// Names a file, or the memory of a parent, in a rank's store.
pub(crate) type SourceId = u64;
pub(crate) type Digest = [u8; 16];

/// The contents of some absent pages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) address: usize,
    pub(crate) protection: i32,
    /// Where the store may have the pages.
    pub(crate) source: SourceId,
    pub(crate) position: usize,
    pub(crate) pages: Vec<Page>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Page {
    Zero,
    /// Other processes may have the same page.
    Common(Digest),
    Own(ByteBuf),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Runs a thread until it needs rank 0. `cpu` is the number that getcpu(2) gives it.
    Run {
        thread: ThreadId,
        context: Box<Context>,
        cpu: u32,
        foresight: Foresight,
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

    // The remaining orders are for a process that is away.
    /// Only carries changes.
    Nothing,
    /// Creates the first mappings with their protections, and makes some of their pages absent.
    Lay {
        regions: Vec<(Range<usize>, i32)>,
        absent: Vec<(Range<usize>, i32)>,
    },
    Read {
        address: usize,
        bytes: usize,
    },
    /// Replaces a word atomically if it has the value `old`.
    Exchange {
        address: usize,
        old: u32,
        new: u32,
    },
    /// If the answer lists any missing pages, the next order is `Complete` with their data.
    Offer(Offer),
    Complete(ByteBuf),
    /// Forks the worker. The child waits for a connection with this route.
    Fork(Route),
    Activity,
    /// Prepares for `Collect`, which returns the next pages of these ranges that rank 0 lacks.
    Pack(Vec<Range<usize>>),
    Collect {
        bytes: usize,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Arrival(Box<Arrival>),
    Woken(u32),
    Measurement(Measurement),
    CpuTime(i64),
    Activity(Activity),
    Bytes(ByteBuf),
    /// The value that a word has had, unless it is not writable.
    Word(Option<u32>),
    Missing(Vec<usize>),
    Pages(Vec<(usize, ByteBuf)>),
    Refusal(String),
    Done,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Arrival {
    pub(crate) context: Context,
    pub(crate) reason: Reason,
    pub(crate) inputs: Inputs,
    pub(crate) feedback: Feedback,
    /// The worker is running out of mappings, or its host of memory.
    pub(crate) is_crowded: bool,
    /// The most private memory that the worker has had.
    pub(crate) peak_kibibytes: i64,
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
    Awakened,
    Fault(Signal),
    /// Its call of futex(2) cannot read this address.
    Absent {
        address: usize,
    },
    /// It can continue only when its process is on rank 0.
    NeedsHome,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Activity {
    /// The time in which the threads have not slept since the last such reply.
    pub(crate) active_nanos: i64,
    /// The memory that would have to move with the process.
    pub(crate) own_bytes: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) usages: BTreeMap<ThreadId, Usage>,
    pub(crate) accesses: Vec<Access>,
    pub(crate) resident_pages: u64,
    /// The page faults since the worker has started.
    pub(crate) faults: u64,
}
