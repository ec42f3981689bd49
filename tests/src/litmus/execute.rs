//! Executes one litmus thread in a worker process. Each iteration waits at the barrier and then performs the
//! thread's accesses with random delays.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::control::Control;
use super::delegate::{Delegate, Memory};
use super::layout::VariableLayout;
use super::program::{Location, Op, Program, REGISTERS_MAX};
use super::shapes;
use crate::model::random::Random;
use crate::shared::clock::wait_until;
use crate::shared::map_mode::MapMode;
use crate::shared::mapped::{Access, Mapped, Width, prefetch_huge_folio};
use crate::shared::subprocess;

/// Percentage of iterations in which one thread starts late, for tests with system calls.
const LATE_PERCENT: u64 = 30;

/// Parameters for one round of one thread. The seed determines all random choices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub test: String,
    pub thread: usize,
    pub node: usize,
    pub layout: VariableLayout,
    pub instances: usize,
    /// Open files read-only if the thread never writes to them.
    pub prefer_read_only: bool,
    /// Reverse the accesses in half of the iterations, to verify that violations are detected.
    pub sabotage: bool,
    /// Inclusive range of n, where delays are uniform up to 2^n ns.
    pub delay_log2: (u64, u64),
    pub seed: u64,
    pub stem: String,
}

impl Request {
    pub fn to_line(&self) -> String {
        let Request {
            test,
            thread,
            node,
            layout,
            instances,
            prefer_read_only,
            sabotage,
            delay_log2,
            seed,
            stem,
        } = self;
        let (layout, (low, high)) = (layout.name(), delay_log2);
        format!(
            "{test} {thread} {node} {layout} {instances} {prefer_read_only} {sabotage} {low} {high} {seed} {stem}"
        )
    }

    pub fn parse(line: &str) -> Option<Self> {
        let mut tokens = line.split(' ');
        Some(Self {
            test: tokens.next()?.into(),
            thread: tokens.next()?.parse().ok()?,
            node: tokens.next()?.parse().ok()?,
            layout: VariableLayout::from_name(tokens.next()?)?,
            instances: tokens.next()?.parse().ok()?,
            prefer_read_only: tokens.next()?.parse().ok()?,
            sabotage: tokens.next()?.parse().ok()?,
            delay_log2: (tokens.next()?.parse().ok()?, tokens.next()?.parse().ok()?),
            seed: tokens.next()?.parse().ok()?,
            stem: tokens.next()?.into(),
        })
    }
}

/// Returns the path of one of a round's files under a mount point.
pub fn file_path(dir: &Path, stem: &str, file: usize) -> PathBuf {
    dir.join(format!("{stem}-{file}"))
}

/// Runs the worker loop, executing one round per request.
pub fn serve(
    mode: MapMode,
    delegate: Option<&Path>,
    control: &Path,
    dirs: &[PathBuf],
) -> std::io::Result<()> {
    let delegate = delegate.map(Delegate::start).transpose()?;
    let control = Control::open(control)?;
    subprocess::serve(|line| {
        let request = Request::parse(line).ok_or_else(|| format!("invalid request: {line}"))?;
        let program = shapes::find(&request.test).ok_or_else(|| format!("unknown test {}", request.test))?;
        let dir = dirs.get(request.node).ok_or("no such node")?;
        let files = Files::open(mode, delegate.as_ref(), &program, &request, dir)?;
        Executor { control: &control, program: &program, request: &request, files: &files }.execute()?;
        Ok("done".into())
    })
}

struct Files<'a>(Vec<(File, Memory<'a>, bool)>);

impl<'a> Files<'a> {
    fn open(
        mode: MapMode,
        delegate: Option<&'a Delegate>,
        program: &Program,
        request: &Request,
        dir: &Path,
    ) -> Result<Self, String> {
        let variables = program.variables();
        let bytes = request.layout.file_bytes(variables, request.instances);
        let open = |index: usize| {
            let here = |variable: &usize| request.layout.file_of(*variable) == index;
            let read_only =
                (0..variables).filter(here).all(|variable| program.only_reads(request.thread, variable));
            let writable = !(request.prefer_read_only && read_only);
            let path = file_path(dir, &request.stem, index);
            let with_context = |error: std::io::Error| format!("{}: {error}", path.display());
            let access = if writable { Access::ReadWrite } else { Access::Read };
            let file = mode.open(&path, access).map_err(with_context)?;
            let mapped = match delegate {
                Some(delegate) => delegate.map(mode, &path, bytes, access),
                None => mode.map(&file, bytes, access).map(Memory::Own),
            };
            let mapped = mapped.map_err(with_context)?;
            if request.layout == VariableLayout::Folio && mode == MapMode::Vm {
                prefetch_huge_folio(&file).map_err(with_context)?;
            }
            Ok::<_, String>((file, mapped, writable))
        };
        Ok(Self((0..request.layout.files(variables)).map(open).collect::<Result<_, _>>()?))
    }
}

/// Two random streams: one identical in all threads of a round, and one private to this thread.
struct RandomStreams {
    common: Random,
    own: Random,
}

impl RandomStreams {
    fn new(request: &Request) -> Self {
        let own = request.seed ^ (request.thread as u64 + 1) << 48;
        Self { common: Random::new(request.seed), own: Random::new(own) }
    }
}

struct Executor<'a> {
    control: &'a Control,
    program: &'a Program,
    request: &'a Request,
    files: &'a Files<'a>,
}

impl Executor<'_> {
    fn execute(&self) -> Result<(), String> {
        let mut ops = self.program.threads[self.request.thread].clone();
        let mut streams = RandomStreams::new(self.request);
        for iteration in 0..self.request.instances {
            let delays = self.delays_ns(&mut streams, ops.len());
            if self.request.sabotage && streams.own.percent(50) {
                ops.reverse();
            }
            self.warm_up(&mut streams.own, iteration);
            let mut now_ns = self.control.barrier(self.program.threads.len() as u64, iteration as u64);
            let mut registers = [0; REGISTERS_MAX];
            for (index, op) in ops.iter().enumerate() {
                if delays[index] > 0 || index == 0 {
                    now_ns = now_ns.max(if index == 0 { 0 } else { crate::shared::clock::now_ns() });
                    wait_until(now_ns + delays[index]);
                }
                self.control.set_progress(self.request.thread, iteration, index);
                self.perform(op, iteration, &mut registers).map_err(|error| format!("{op}: {error}"))?;
            }
            for register in ops.iter().filter_map(Op::register) {
                self.control.set_register(iteration, register, registers[register]);
            }
        }
        // Make the last stores visible before the coordinator reads the files.
        Mapped::fence();
        Ok(())
    }

    /// Draws the delay before each access. All threads share one scale per iteration, so every interleaving
    /// is likely. Delays between accesses let pages migrate partway through a thread, which the minimum hold
    /// time would otherwise make rare.
    fn delays_ns(&self, streams: &mut RandomStreams, accesses: usize) -> Vec<u64> {
        let (low, high) = self.request.delay_log2;
        let scale_ns = 1 << streams.common.between(low, high + 1);
        // A system call is slower than a load from a resident page and needs a head start to win the race.
        let threads = self.program.threads.len() as u64;
        let late = self.program.uses_syscalls()
            && streams.common.percent(LATE_PERCENT)
            && streams.common.between(0, threads) == self.request.thread as u64;
        let late_ns = if late { 3 * scale_ns } else { 0 };
        let own = &mut streams.own;
        let pauses = own.percent(70);
        let mut delay = |index| match index {
            0 => late_ns + own.between(0, scale_ns),
            _ if pauses => own.between(0, 2 * scale_ns),
            _ => 0,
        };
        (0..accesses).map(&mut delay).collect()
    }

    /// Randomizes the initial state of each page: readable locally, writable locally, or remote.
    fn warm_up(&self, random: &mut Random, iteration: usize) {
        let Request { layout, thread, .. } = *self.request;
        let variables = self.program.variables();
        for variable in 0..variables {
            let (_, mapped, writable) = &self.files.0[layout.file_of(variable)];
            let scratch = layout.scratch(variables, variable, iteration, thread);
            match random.between(0, 6) {
                0 => drop(mapped.load(scratch, Width::Eight)),
                1 if *writable => mapped.store(scratch, Width::Eight, iteration as u64),
                _ => (),
            }
        }
    }

    fn perform(&self, op: &Op, iteration: usize, registers: &mut [u64]) -> std::io::Result<()> {
        let Some(location) = op.location() else {
            Mapped::fence();
            return Ok(());
        };
        let (file, mapped, at) = self.at(location, iteration);
        let width = location.width;
        let result = match *op {
            Op::Store { value, .. } => {
                mapped.store(at, width, value);
                0
            }
            Op::Load { .. } => mapped.load(at, width),
            Op::Swap { value, .. } => mapped.swap(at, width, value),
            Op::Add { value, .. } => mapped.add(at, width, value),
            Op::CompareSwap { expected, value, .. } => mapped.compare_swap(at, width, expected, value),
            Op::Write { value, .. } => {
                file.write_all_at(&value.to_le_bytes()[..width.bytes()], at as u64)?;
                0
            }
            Op::Read { .. } => {
                let mut bytes = [0; 8];
                file.read_exact_at(&mut bytes[..width.bytes()], at as u64)?;
                u64::from_le_bytes(bytes)
            }
            Op::Fence => 0,
        };
        if let Some(register) = op.register() {
            registers[register] = result;
        }
        Ok(())
    }

    fn at(&self, location: Location, iteration: usize) -> (&File, &Memory<'_>, usize) {
        let layout = self.request.layout;
        let (file, mapped, _) = &self.files.0[layout.file_of(location.variable)];
        (
            file,
            mapped,
            layout.offset(self.program.variables(), location.variable, iteration) + location.offset,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_round_trips() {
        let request = Request {
            test: "MP+writes".into(),
            thread: 1,
            node: 3,
            layout: VariableLayout::Pages,
            instances: 250,
            prefer_read_only: true,
            sabotage: false,
            delay_log2: (7, 17),
            seed: 7,
            stem: "litmus-1-2".into(),
        };
        assert_eq!(Request::parse(&request.to_line()), Some(request));
        assert_eq!(Request::parse("MP 1"), None);
    }
}
