//! A worker on a rank other than 0. Its main thread follows the orders of one process of rank 0. It either maps
//! that process's shared memory, or holds all of its private memory.

mod carrier;
mod memory;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Arc, Mutex};

use carrier::{Carrier, Departure, Setting};
use memory::Memory;
use scifs_processor::Processor;
use scifs_spread_abi::{PAGE_BYTES, Settings, memory_file};
use scifs_spread_policy::ThreadId;
use serde_bytes::ByteBuf;

use crate::broker::{Client, Lifeline};
use crate::clocks::{self, Follower};
use crate::cpu::{self, Action};
use crate::futex::Table;
use crate::link::{Key, Link, Receiver, Route, Sender};
use crate::memory::{self as program, ClusterFile, FileError, budget};
use crate::report::{self, OrFail};
use crate::wire::{Activity, Description, Envelope, Hello, Measurement, Order, Reply, Welcome};
use crate::{cpus, lock, runners, vdso};

struct Worker<'a> {
    rank: usize,
    setting: Setting,
    /// This is `None` if the memory is shared.
    memory: Option<Memory>,
    broker: &'a Client,
    /// A worker that the listener has started needs none.
    lifeline: Option<Lifeline>,
    key: &'a Key,
    socket: RawFd,
    sender: Arc<Mutex<Sender>>,
    receiver: Receiver,
    carriers: BTreeMap<ThreadId, Carrier>,
}

/// Returns when the link ends.
pub(crate) fn serve(
    settings: &Settings,
    mut link: Link,
    hello: Hello,
    broker: &Client,
    key: &Key,
) -> io::Result<()> {
    let processor = Processor::of_this_machine().clone();
    // Otherwise rank 0 sends no threads.
    if processor.check_alone().is_ok() {
        cpu::take_over(settings.rank);
        vdso::map();
    }
    if let Hello::Attach { name, .. } | Hello::Host { name, .. } = &hello {
        rustix::thread::set_name(name)?;
    }
    let prepared = match hello {
        Hello::Attach { suffix, bytes, .. } => {
            let setting = Setting::Shared(Table { rank: settings.rank, size: settings.size });
            let node = map_shared_memory(settings, &suffix, bytes).map_err(|error| error.to_string());
            node.map(|node| (setting, Some(node), None))
        }
        Hello::Host { bytes, fixed, tick, .. } => {
            let memory = Memory::new(bytes, fixed).map_err(|error| format!("it needs /proc: {error}"));
            memory.map(|memory| (Setting::Private { tick }, None, Some(memory)))
        }
        Hello::Retire => unreachable!("the listener retires"),
    };
    let (setting, node, memory) = match prepared {
        Ok(prepared) => prepared,
        Err(problem) => return link.sender.send(&Welcome::Err(problem)),
    };
    let name = rustix::system::uname().nodename().to_string_lossy().into();
    let machine = rustix::system::sysinfo();
    let memory_bytes = machine.totalram as usize * machine.mem_unit as usize;
    let slack_bytes = budget::slack_of_host();
    let description =
        Description { node, cpus: cpus::contributed(settings), memory_bytes, slack_bytes, name, processor };
    link.sender.send(&Welcome::Ok(description))?;
    link.trust()?;
    let mut worker = Worker {
        rank: settings.rank,
        setting,
        memory,
        broker,
        lifeline: None,
        key,
        socket: link.socket().as_raw_fd(),
        sender: Arc::new(Mutex::new(link.sender)),
        receiver: link.receiver,
        carriers: BTreeMap::new(),
    };
    let mut follower = Follower::default();
    loop {
        let Envelope { ticket, clocks, changes, order } = worker.receiver.receive()?;
        follower.follow(clocks);
        for change in changes {
            worker.memory().apply(change);
        }
        if let Some(reply) = worker.perform(ticket, order) {
            send_reply(&worker.sender, ticket, &reply);
        }
    }
}

/// Returns the ID of the node that provides the memory.
fn map_shared_memory(settings: &Settings, suffix: &str, bytes: usize) -> Result<u32, FileError> {
    let file = ClusterFile::open(memory_file(&settings.job_file, suffix))?;
    let node = file.node()?;
    program::join(file, bytes);
    clocks::watch_arrivals(program::map_arrivals()?);
    Ok(node)
}

fn send_reply(sender: &Mutex<Sender>, ticket: Option<u64>, reply: &Reply) {
    if let Some(ticket) = ticket {
        // The main thread notices if the link has ended.
        let _ = lock(sender).send(&(ticket, reply));
    }
}

impl Worker<'_> {
    fn memory(&mut self) -> &mut Memory {
        self.memory.as_mut().expect("the order is for a process that is away")
    }

    /// Returns the reply, unless somebody else will send it.
    fn perform(&mut self, ticket: Option<u64>, order: Order) -> Option<Reply> {
        let mut reply = Reply::Done;
        match order {
            Order::Run { thread, context, cpu, foresight } => {
                let departure = Departure { ticket, context, cpu, foresight, received: clocks::now() };
                let Self { setting, rank, sender, carriers, .. } = self;
                carriers
                    .entry(thread)
                    .or_insert_with(|| Carrier::spawn(thread, *setting, *rank, sender))
                    .run(departure);
                return None;
            }
            Order::Recall { thread, is_urgent } => self.carriers[&thread].recall(is_urgent),
            Order::Dismiss { thread } => drop(self.carriers.remove(&thread)),
            Order::Wake(wake) => {
                reply = Reply::Woken(match self.setting {
                    Setting::Shared(table) => table.wake_for_other_rank(wake),
                    Setting::Private { .. } => wake.perform(),
                });
            }
            Order::Protect { fixed, changes } => {
                if let Some(addresses) = fixed {
                    program::shared().set_fixed(addresses);
                }
                for (range, protection) in changes {
                    program::protect(range, protection).or_fail("protect the program's memory");
                }
            }
            Order::ShareNode => clocks::distrust_estimates(),
            Order::Pause => runners::pause(),
            Order::Resume => runners::resume(),
            Order::Measure => {
                let (usages, accesses) = runners::measure();
                let resident_pages = (Residency::read().all / PAGE_BYTES) as u64;
                let faults = program::Footprint::of_this_process().all_faults() as u64;
                reply = Reply::Measurement(Measurement { usages, accesses, resident_pages, faults });
            }
            Order::CpuTime => reply = Reply::CpuTime(runners::cpu_nanos(libc::CLOCK_PROCESS_CPUTIME_ID)),

            Order::Nothing => {}
            Order::Lay { regions, absent } => {
                if let Err(errno) = self.lay(&regions, &absent) {
                    reply = Reply::Refusal(errno.to_string());
                }
            }
            Order::Read { address, bytes } => {
                let mut found = vec![0; bytes];
                let count = program::read_some(address, &mut found);
                found.truncate(count);
                reply = Reply::Bytes(ByteBuf::from(found));
            }
            Order::Exchange { address, old, new } => {
                reply = Reply::Word(program::exchange_here(address, old, new).ok());
            }
            Order::Offer(offer) => {
                let broker = self.broker;
                reply = Reply::Missing(self.memory().consider(offer, broker));
            }
            Order::Complete(data) => self.memory().complete(&data),
            Order::Fork(route) => match self.fork(route) {
                Ok(None) => {}
                Ok(Some(lifeline)) => {
                    self.become_child(lifeline);
                    return None;
                }
                Err(error) => reply = Reply::Refusal(error.to_string()),
            },
            Order::Activity => {
                let Residency { all, of_files } = Residency::read();
                let own_bytes = all.saturating_sub(of_files);
                reply = Reply::Activity(Activity { active_nanos: runners::take_active_nanos(), own_bytes });
            }
            Order::Pack(ranges) => self.memory().pack(&ranges),
            Order::Collect { bytes } => reply = Reply::Pages(self.memory().collect(bytes)),
        }
        Some(reply)
    }

    fn lay(
        &mut self,
        regions: &[(Range<usize>, i32)],
        absent: &[(Range<usize>, i32)],
    ) -> rustix::io::Result<()> {
        for (ranges, is_absent) in [(regions, false), (absent, true)] {
            for (range, protection) in ranges {
                self.memory().map(range, *protection, is_absent)?;
            }
        }
        Ok(())
    }

    /// Returns `None` in the parent.
    #[allow(unsafe_code)]
    fn fork(&self, route: Route) -> io::Result<Option<Lifeline>> {
        let lifeline = self.broker.expect_connection(route)?;
        // Nobody waits for the child. If it fails, its process of rank 0 finds the link closed.
        cpu::swap_action(libc::SIGCHLD, Some(&Action { handler: libc::SIG_IGN, ..Action::default() }))?;
        let _locks = (program::image::hold_exclusively(), runners::registry(), report::lock_for_fork());
        // SAFETY: this thread holds the locks that the child needs, apart from those that libc handles.
        match unsafe { libc::fork() } {
            0 => Ok(Some(lifeline)),
            1.. => Ok(None),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Replaces the parent's link and threads.
    fn become_child(&mut self, lifeline: Lifeline) {
        report::close(self.socket);
        runners::registry().clear();
        std::mem::forget(std::mem::take(&mut self.carriers));
        let Ok(link) = self.connect_child(&lifeline) else {
            #[allow(unsafe_code)]
            // SAFETY: the call takes no pointers.
            unsafe {
                // Rank 0 gives up the fork. Returning would drop the old link, which is closed already.
                libc::_exit(0)
            }
        };
        self.lifeline = Some(lifeline);
        self.socket = link.socket().as_raw_fd();
        std::mem::forget(std::mem::replace(&mut self.sender, Arc::new(Mutex::new(link.sender))));
        std::mem::forget(std::mem::replace(&mut self.receiver, link.receiver));
    }

    fn connect_child(&self, lifeline: &Lifeline) -> io::Result<Link> {
        let (stream, greeting) = lifeline.accept()?;
        let link = Link::answer(self.key.check(&greeting).ok_or(io::ErrorKind::InvalidData)?, stream)?;
        link.trust().map(|()| link)
    }
}

/// The memory that this process has in RAM.
struct Residency {
    all: usize,
    of_files: usize,
}

impl Residency {
    /// Without /proc, the placement only becomes less patient.
    fn read() -> Self {
        let sizes = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
        let field = |index| sizes.split(' ').nth(index).and_then(|pages| pages.parse::<usize>().ok());
        Self { all: field(1).unwrap_or(0) * PAGE_BYTES, of_files: field(2).unwrap_or(0) * PAGE_BYTES }
    }
}
