//! What the threads of one of the program's processes share, and its use of the other ranks.

use std::fs::File;
use std::os::fd::{AsFd, RawFd};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;

use scifs_spread_abi::{Cluster, Distribution, JobDescriptors, Settings, file_bytes};

use crate::clocks::{self, seconds};
use crate::cpu::{self, Call};
use crate::cpus::{self, Cpus};
use crate::futex::{Table, Wake};
use crate::link::Key;
use crate::loader::Executable;
use crate::meetings::Meetings;
use crate::memory::costs::{self, Summary};
use crate::memory::{self, ClusterFile, Stage, budget, image, paging};
use crate::moves::Moves;
use crate::peer::AttachError;
use crate::peers::{self, Peers};
use crate::placement::{self, Placer, Seats};
use crate::report::{self, OrFail};
use crate::space::Space;
use crate::{curfew, job, lock, processors};

/// The placer is locked before the seats and the space, and those before anything in the peers.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) settings: Settings,
    /// It is the child of a fork that has not called exec. Its threads do not spread.
    pub(crate) is_forked: bool,
    pub(crate) executable: Arc<Executable>,
    pub(crate) space: Arc<Mutex<Space>>,
    pub(crate) cpus: Arc<Cpus>,
    pub(crate) moves: Moves,
    /// Whether the page is mapped in which threads take turns to execute single instructions.
    pub(crate) step_page: Mutex<bool>,
    pub(crate) seats: Seats,
    pub(crate) meetings: Meetings,
    placer: Mutex<Placer>,
    /// This is set when the other ranks have mapped the file for the memory.
    peers: OnceLock<Peers>,
    /// The thread that runs the placer.
    watcher: Mutex<Option<JoinHandle<()>>>,
    has_threads: AtomicBool,
    /// The process has given up privileges that the other ranks have, and so must not use them.
    is_retired: AtomicBool,
}

/// Creates a file on the cluster, and has the other ranks map it.
fn attach(settings: &Settings, bytes: usize) -> Result<(ClusterFile, Peers), AttachError> {
    let (path, suffix) = job::name_memory_file();
    let attached = ClusterFile::create(path.clone(), bytes).map_err(AttachError::from).and_then(|file| {
        let peers = Peers::attach(settings, file.node()?, &suffix, bytes)?;
        Ok((file, peers))
    });
    // Without a name, the memory is freed however the process ends. Otherwise the end of the job frees it.
    let _ = std::fs::remove_file(path);
    attached
}

/// Prepares the program's memory, and completes the settings. Returns the peers of the job's first process,
/// which asks them for their CPUs.
pub(crate) fn map_memory(settings: &mut Settings) -> Option<Peers> {
    let started = clocks::now();
    let memory_bytes = match &settings.cluster {
        Some(cluster) => cluster.memory_bytes,
        None => {
            let status = rustix::fs::statvfs(&settings.job_file).or_fail("query the cluster's memory");
            status.f_blocks * status.f_frsize
        }
    };
    let bytes = file_bytes(memory_bytes) as usize;
    memory::start_privately(bytes);
    let descriptors = match &settings.cluster {
        Some(cluster) => {
            job::inherit(&settings.job_file, &cluster.descriptors);
            if !settings.is_first_process() && report::stderr_identity() != cluster.stderr {
                report::suppress_warnings();
            }
            None
        }
        None => Some(create_job(settings)),
    };
    let mut peers = None;
    if settings.is_first_process() {
        job::publish_outlets();
        let (file, attached) = attach(settings, bytes).unwrap_or_else(|error| report::fail(error));
        memory::shared().attach(file);
        for peer in attached.iter() {
            settings.endpoints[peer.rank] = vec![peer.host.address];
        }
        if let Some(descriptors) = descriptors {
            let (cpus, processor) = processors::choose_ranks(settings, &attached);
            let stderr = report::stderr_identity();
            settings.cluster = Some(Cluster { cpus, processor, memory_bytes, started, descriptors, stderr });
        }
        if let Some(roster) = job::roster() {
            roster.declare_hosts_dispensable().or_fail("write the roster");
        }
        peers = Some(attached);
    }
    if let Some(common) = &cluster(settings).processor {
        processors::show(common);
    }
    let machine = &memory::board().machine;
    machine.memory_bytes.store(memory_bytes as usize, SeqCst);
    machine.heap_bytes.store(memory::shared().window().len() / 2, SeqCst);
    if settings.is_first_process() {
        job::table().has_thread_count.store(std::env::var_os("OMP_NUM_THREADS").is_some(), SeqCst);
    }
    machine.has_thread_count.store(job::table().has_thread_count.load(SeqCst), SeqCst);
    machine.home_cpus.store(cpus::usable(), SeqCst);
    for (slot, cpus) in machine.threads.iter().zip(&cluster(settings).cpus) {
        slot.store(*cpus, SeqCst);
    }
    if settings.options.is_profiling() {
        memory::board().sites.start_recording();
    }
    peers
}

fn create_job(settings: &Settings) -> JobDescriptors {
    let descriptors = job::create(&settings.job_file, settings.options.hosts_dir.as_deref());
    let file = File::open(&settings.job_file).or_fail("open the job's file");
    let share = scifs_client::gateway::configured_memory(file.as_fd()).or_fail("query the node's memory");
    budget::set_share(share.unwrap_or(0));
    descriptors
}

fn cluster(settings: &Settings) -> &Cluster {
    settings.cluster.as_ref().expect("the first process has described the cluster")
}

impl Process {
    pub(crate) fn new(
        settings: Settings,
        executable: Executable,
        space: Space,
        peers: Option<Peers>,
    ) -> Self {
        let cpus = Arc::new(Cpus::new(&cluster(&settings).cpus));
        let process = Self::with(settings, Arc::new(executable), Arc::new(Mutex::new(space)), cpus, false);
        Self { peers: peers.map_or_else(OnceLock::new, OnceLock::from), ..process }
    }

    /// Returns the process that a forked child continues with. It forgets the other threads and their locks.
    pub(crate) fn for_child(&self) -> Self {
        let settings = Settings { report: None, ..self.settings.clone() };
        let child = Self::with(
            settings,
            Arc::clone(&self.executable),
            Arc::clone(&self.space),
            Arc::clone(&self.cpus),
            true,
        );
        Self { is_retired: self.is_retired().into(), ..child }
    }

    fn with(
        settings: Settings,
        executable: Arc<Executable>,
        space: Arc<Mutex<Space>>,
        cpus: Arc<Cpus>,
        is_forked: bool,
    ) -> Self {
        let contributed = &cluster(&settings).cpus;
        let mut usable = contributed.clone();
        usable[0] = usable[0].min(memory::board().machine.home_cpus.load(SeqCst));
        let distribution = settings.options.distribution;
        let of_threads = match distribution {
            _ if is_forked => Distribution::Never,
            // The other processes take their threads with them.
            Distribution::Remote | Distribution::Random if !settings.is_first_process() => {
                Distribution::Never
            }
            _ => distribution,
        };
        Self {
            is_forked,
            executable,
            space,
            cpus,
            step_page: Mutex::new(false),
            seats: Seats::new(of_threads, contributed),
            meetings: Meetings::default(),
            placer: Mutex::new(Placer::new(&settings, &usable)),
            moves: Moves::new(distribution, usable),
            peers: OnceLock::new(),
            watcher: Mutex::default(),
            has_threads: false.into(),
            is_retired: false.into(),
            settings,
        }
    }

    pub(crate) fn job_descriptors(&self) -> impl Iterator<Item = RawFd> {
        cluster(&self.settings).descriptors.all().into_iter()
    }

    pub(crate) fn peers(&self) -> Option<&Peers> {
        self.peers.get()
    }

    /// Returns whether the program sees other CPUs than those of this machine.
    pub(crate) fn has_virtual_cpus(&self) -> bool {
        self.settings.size > 1 || self.settings.options.threads.is_some()
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(SeqCst)
    }

    /// Prepares for a further thread, and returns its rank. The caller must have blocked signals.
    pub(crate) fn admit_thread(&'static self) -> usize {
        if !self.has_threads.swap(true, SeqCst) && !self.seats.moves_first_thread() {
            if self.seats.spreads_at_once() {
                self.confine();
            }
            self.start_placement();
        }
        let peers = self.peers().filter(|peers| !peers.is_closing());
        peers.map_or(0, |peers| lock(&self.placer).admit(&self.seats, peers, &self.moves))
    }

    /// The process must have a single thread, which has blocked signals.
    pub(crate) fn start_placement(&'static self) {
        let Some(peers) = self.share_header() else { return };
        if self.settings.size > 1 || self.settings.options.is_profiling() {
            lock(&self.placer).start_trace();
            self.seats.start_spreading();
            *lock(&self.watcher) =
                Some(cpu::spawn_helper(|| placement::watch(&self.placer, &self.seats, peers, &self.moves)));
        }
    }

    /// Attaches to the other ranks unless that is done, and moves the header into the file. Returns `None` if
    /// the process cannot use them. It must have a single thread, which has blocked signals.
    fn share_header(&self) -> Option<&Peers> {
        if self.is_forked || (self.peers().is_none() && job::table().is_retired.load(SeqCst)) {
            return None;
        }
        if processors::has_run_unchecked_code() {
            return None;
        }
        if self.is_retired() {
            // The child of a vfork has changed its privileges in this memory, and could not leave the ranks.
            self.leave_ranks();
            return None;
        }
        if self.peers().is_none() {
            report::keep_console();
            let attached = attach(&self.settings, memory::shared().bytes());
            let (file, peers) = attached.inspect_err(|error| self.report_staying(error)).ok()?;
            memory::shared().attach(file);
            self.peers.get_or_init(|| peers);
        }
        memory::shared().share_header();
        self.peers()
    }

    /// Returns whether the memory must be in the file from the start.
    pub(crate) fn starts_shared(&self) -> bool {
        // The threads of such a job leave at once, so its memory would only have to be moved.
        let will_spread = self.settings.is_first_process()
            && self.settings.size > 1
            && self.settings.options.distribution == Distribution::Always;
        will_spread || !memory::may_reserve_privately()
    }

    /// Shares the memory although no thread is leaving. The caller must have blocked signals.
    pub(crate) fn share_memory_early(&self) {
        if !self.has_threads.load(SeqCst) {
            self.share_header();
        }
        if Stage::current() == Stage::HeaderShared {
            self.share_memory();
        }
    }

    /// Moves the program's memory into the file, or else gives up the other ranks. The caller must have
    /// blocked signals.
    pub(crate) fn share_memory(&self) {
        let mut placer = lock(&self.placer);
        let mut space = lock(&self.space);
        if space.is_shared() {
            return;
        }
        let result = space.share();
        drop(space);
        if let Some(peers) = self.peers() {
            // The move happens only once, so it must not count against the threads that leave now.
            placer.skip_interval(&self.seats, peers);
        }
        drop(placer);
        if let Err(error) = result {
            self.report_staying(&error);
            self.leave_ranks();
        }
    }

    /// Makes the memory private again, and gives up the other ranks. Returns false if that is not possible. The
    /// caller must have blocked signals.
    pub(crate) fn unshare_memory(&self) -> bool {
        if !memory::may_reserve_privately() || !paging::insist_on_watch() {
            return false;
        }
        report::warn(
            "the program's memory does not fit on rank 0, so its threads stay there from now on, where it can be \
             paged in large units",
        );
        // Threads that have gone to sleep in shared memory cannot be woken for a move.
        self.confine();
        self.leave_ranks();
        lock(&self.space).unshare();
        true
    }

    pub(crate) fn futex_table(&self) -> Table {
        Table { rank: 0, size: self.settings.size }
    }

    /// Wakes sleepers on all ranks but one that has been tried already. Returns their number.
    pub(crate) fn wake(&self, wake: Wake, tried: usize) -> u32 {
        let table = self.futex_table();
        let woken = if tried == 0 { 0 } else { table.wake_for_other_rank(wake) };
        let (Some(rest), Some(peers)) = (wake.after(woken), self.peers().filter(|it| it.has_threads()))
        else {
            return woken;
        };
        let ranks: Vec<_> = table.others(wake.word).filter(|rank| *rank != tried).collect();
        woken + peers.wake(&ranks, rest)
    }

    /// Makes the job's ranks refuse further processes, because this one has the key but no longer their
    /// privileges. Unless this is a forked child, it also leaves its workers and ends its own other threads,
    /// which still have the privileges too.
    pub(crate) fn retire(&self, key: Option<Key>, is_child: bool) {
        if self.settings.size > 1 && !self.is_retired() {
            report::warn("the program has changed its privileges, so it continues without the other ranks");
        }
        if let Some(key) = key {
            job::table().is_retired.store(true, SeqCst);
            peers::retire(&self.settings, &key);
        }
        self.is_retired.store(true, SeqCst);
        if !is_child {
            self.leave_ranks();
        }
    }

    /// Brings all threads back for good, and ends the workers.
    pub(crate) fn leave_ranks(&self) {
        let Some(peers) = self.peers() else { return };
        // Several threads may call this, and none may continue before it is done.
        let mut watcher = lock(&self.watcher);
        peers.close(|| self.seats.interrupt_all());
        if let Some(watcher) = watcher.take() {
            watcher.join().expect("a panic ends the process");
        }
    }

    /// Prints the last messages before the process exits.
    pub(crate) fn finish(&self) {
        self.moves.release();
        budget::close_account();
        if self.settings.is_first_process() {
            image::if_away(|image| image.pass.waive());
            curfew::impose();
            if job::table().has_failed.load(SeqCst) {
                report::fail("one of its processes has lost its memory, or has found no room for it");
            }
        }
        let Some(peers) = self.peers() else { return };
        let table = job::table();
        let has_own_profile = self.has_threads.load(SeqCst) || self.seats.moves_first_thread();
        if has_own_profile || !table.has_child_with_threads.load(SeqCst) {
            let work = lock(&self.placer).finish(&self.seats, peers, &self.space);
            table.remote_work.fetch_add(work, SeqCst);
            table.own_usage().own.fetch_add(work, SeqCst);
        }
        if !self.settings.is_first_process() {
            // If this process could not print its profile, the first process has to print the job's.
            if report::has_stderr_of_job() || !self.settings.options.prints_profile {
                table.has_child_with_threads.store(true, SeqCst);
            }
        } else {
            self.say_last_line();
        }
    }

    /// A job that has paged says so even in a log, because that may have made it much slower.
    fn say_last_line(&self) {
        let paging = Summary::so_far();
        if paging.peak_bytes == 0 && !report::CONSOLE.is_terminal() {
            return;
        }
        let work = seconds(job::table().remote_work.load(SeqCst)) + home_user_seconds();
        let elapsed = seconds(clocks::now() - cluster(&self.settings).started);
        let mut line = format!(
            "the job kept {:.1} of {} CPUs busy for {elapsed:.1} s",
            work / elapsed,
            self.cpus.total()
        );
        if paging.peak_bytes > 0 {
            let peak = costs::size(paging.peak_bytes);
            line += &format!(
                ", had up to {peak} on other nodes, and waited {:.1} s for that",
                paging.waited_seconds
            );
        }
        report::say(&line);
    }
}

/// Returns the user time of this process and its children.
fn home_user_seconds() -> f64 {
    let mut ticks = [0_u64; 4];
    Call::new(libc::SYS_times, &[ticks.as_mut_ptr() as usize]).make().or_fail("read the CPU time");
    let [user, _, children_user, _] = ticks;
    (user + children_user) as f64 / rustix::param::clock_ticks_per_second() as f64
}
