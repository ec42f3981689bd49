//! The litmus test catalog: standard shapes, named as in diy and the x86-TSO paper, and generated variants
//! that use fences, locked instructions or system calls. Allowed outcomes are computed by `tso`.

use super::program::{Op, Program};

/// A family of variants generated from a base shape.
#[derive(Clone, Copy)]
enum Variant {
    /// An `mfence` between consecutive accesses in every thread.
    Fences,
    /// Stores become `xchg`, or loads become `lock xadd` of zero.
    Locked,
    /// Stores become pwrite, loads become pread, or both.
    Syscalls,
    /// `mfence` or pwrite in one thread only, for asymmetric tests.
    OneSided,
}
use Variant::{Fences, Locked, OneSided, Syscalls};

const PLAIN: &[Variant] = &[];

const BASES: &[(&str, &str, &[Variant])] = &[
    ("SB", "x=1 a=y | y=1 b=x", &[Fences, Locked, Syscalls, OneSided]),
    ("MP", "x=1 y=1 | a=y b=x", &[Fences, Locked, Syscalls, OneSided]),
    ("LB", "a=x y=1 | b=y x=1", &[Locked, Syscalls]),
    ("R", "x=1 y=1 | y=2 a=x", &[Fences, Locked, Syscalls, OneSided]),
    ("S", "x=2 y=1 | a=y x=1", &[Syscalls, OneSided]),
    ("2+2W", "x=1 y=2 | y=1 x=2", &[Fences, Locked, Syscalls]),
    ("WRC", "x=1 | a=x y=1 | b=y c=x", &[Fences, Syscalls, OneSided]),
    ("WWC", "x=2 | a=x y=1 | b=y x=1", &[Syscalls]),
    ("RWC", "x=1 | a=x b=y | y=1 c=x", &[Fences, OneSided]),
    ("WRR+2W", "x=2 | a=x b=y | y=1 x=1", PLAIN),
    ("WRW+WR", "x=1 | a=x y=1 | y=2 b=x", &[Fences]),
    ("WRW+2W", "x=2 | a=x y=1 | y=2 x=1", PLAIN),
    ("ISA2", "x=1 y=1 | a=y z=1 | b=z c=x", &[Syscalls]),
    ("Z6.0", "x=1 y=1 | a=y z=1 | z=2 b=x", &[Fences]),
    ("Z6.1", "x=2 y=1 | y=2 z=1 | a=z x=1", PLAIN),
    ("Z6.2", "x=2 y=1 | a=y z=1 | b=z x=1", PLAIN),
    ("Z6.3", "x=1 y=1 | y=2 z=1 | a=z b=x", PLAIN),
    ("Z6.4", "x=1 y=1 | y=2 a=z | z=1 b=x", &[Fences]),
    ("Z6.5", "x=1 y=1 | y=2 z=1 | z=2 a=x", &[Fences]),
    ("W+RWC", "x=1 y=1 | a=y b=z | z=1 c=x", &[Fences]),
    ("3.SB", "x=1 a=y | y=1 b=z | z=1 c=x", &[Fences, Syscalls]),
    ("3.LB", "a=x y=1 | b=y z=1 | c=z x=1", PLAIN),
    ("3.2W", "x=1 y=2 | y=1 z=2 | z=1 x=2", PLAIN),
    ("IRIW", "x=1 | a=x b=y | y=1 | c=y d=x", &[Syscalls]),
    ("IRRWIW", "x=2 | a=x b=y | y=1 | c=y x=1", PLAIN),
    ("IRWIW", "x=2 | a=x y=1 | y=2 | b=y x=1", PLAIN),
    ("4.SB", "x=1 a=y | y=1 b=z | z=1 c=w | w=1 d=x", &[Fences]),
    ("4.LB", "a=x y=1 | b=y z=1 | c=z w=1 | d=w x=1", PLAIN),
    // One variable.
    ("CoRR", "x=1 | a=x b=x", &[Syscalls]),
    ("CoRW", "a=x x=1 | x=2", &[Syscalls]),
    ("CoWR", "x=1 a=x | x=2", &[Syscalls]),
    ("CoWW", "x=1 x=2 | a=x b=x", PLAIN),
    ("CoRR2", "x=1 | x=2 | a=x b=x | c=x d=x", &[Syscalls]),
    ("CoRRR", "x=1 x=2 x=3 | a=x b=x c=x", PLAIN),
    ("CoWW2", "x=1 x=2 | x=3 x=4", PLAIN),
    // Store-forwarding examples from the x86-TSO paper.
    ("SB+rfis", "x=1 a=x b=y | y=1 c=y d=x", &[Fences]),
    ("n4", "a=x x=1 b=x | c=x x=2 d=x", PLAIN),
    ("n5", "x=1 a=x | x=2 b=x", PLAIN),
    ("n6", "x=1 a=x b=y | y=1 x=2", PLAIN),
    ("n7", "x=1 a=x b=y | y=1 | c=y d=x", PLAIN),
    // Atomics.
    ("inc", "a=xadd(x,1) | b=xadd(x,1)", PLAIN),
    ("inc4", "a=xadd(x,1) | b=xadd(x,1) | c=xadd(x,1) | d=xadd(x,1)", PLAIN),
    ("inc2", "a=xadd(x,1) b=xadd(x,1) | c=xadd(x,1) d=xadd(x,1)", PLAIN),
    ("swap", "a=xchg(x,1) | b=xchg(x,2)", PLAIN),
    ("swap3", "a=xchg(x,1) | b=xchg(x,2) | c=xchg(x,3)", PLAIN),
    ("cas", "a=cas(x,0,1) | b=cas(x,0,2)", PLAIN),
    ("cas4", "a=cas(x,0,1) | b=cas(x,0,2) | c=cas(x,0,3) | d=cas(x,0,4)", PLAIN),
    ("cas-hand-over", "x=1 a=cas(y,0,1) | b=cas(y,1,2) c=x", PLAIN),
    ("lock-and-data", "a=xchg(w,1) b=x x=1 | c=xchg(w,1) d=x x=2", PLAIN),
    ("store-beside-inc", "x=5 | a=xadd(x,1) b=x", PLAIN),
    // Other access widths and mixed-size accesses.
    ("MP.1", "x.1=1 y.1=1 | a=y.1 b=x.1", PLAIN),
    ("MP.2", "x.2=1 y.2=1 | a=y.2 b=x.2", PLAIN),
    ("MP.8", "x.8=1 y.8=1 | a=y.8 b=x.8", PLAIN),
    ("SB.1", "x.1=1 mf a=y.1 | y.1=1 mf b=x.1", PLAIN),
    ("SB.8", "x.8=1 mf a=y.8 | y.8=1 mf b=x.8", PLAIN),
    ("word-halves", "x.4=1 x+4.4=1 | a=x.8", PLAIN),
    ("halves-word", "x.8=0x100000001 | a=x+4.4 b=x.4", PLAIN),
    ("bytes-word", "x.1=1 x+1.1=1 x+2.1=1 | a=x.4", PLAIN),
    ("two-halves", "x.4=1 | x+4.4=1 | a=x.8 b=x.8", PLAIN),
    ("wide-narrow", "x.8=0x100000001 | x.4=2 | a=x.8 b=x.8", PLAIN),
    ("inc-halves", "a=xadd(x.4,1) | b=xadd(x+4.4,1) | c=x.8 d=x.8", PLAIN),
    ("neighbours", "x.2=1 a=x+2.2 | x+2.2=1 b=x.2", PLAIN),
    // Mapped accesses mixed with system calls.
    ("write-and-store", "w:x=1 y=1 | a=y b=r:x", PLAIN),
    ("store-and-write", "x=1 w:y=1 | a=r:y b=x", PLAIN),
    ("inc-and-read", "a=xadd(x,1) w:y=1 | b=r:y c=xadd(x,1)", PLAIN),
    ("write-over-store", "x=1 w:x=2 a=x | b=x c=r:x", PLAIN),
    ("store-over-write", "w:x=1 x=2 a=r:x | b=r:x c=x", PLAIN),
];

/// Returns all tests in execution order.
pub fn all() -> Vec<Program> {
    BASES.iter().flat_map(|(name, text, families)| variants(&parse(name, text), families)).collect()
}

pub fn find(name: &str) -> Option<Program> {
    all().into_iter().find(|program| program.name == name)
}

fn parse(name: &str, text: &str) -> Program {
    Program::parse(name, text).unwrap_or_else(|error| panic!("{name}: {error}"))
}

fn variants(base: &Program, families: &[Variant]) -> Vec<Program> {
    let mut found = vec![base.clone()];
    for kind in families {
        match kind {
            Fences => found.extend(transform(base, "mfences", None, fenced)),
            OneSided => {
                found.extend(each_thread(base, "mfence", fenced));
                found.extend(each_thread(base, "write", writes));
            }
            Locked => {
                found.extend(transform(base, "xchgs", None, locked_stores));
                found.extend(transform(base, "xadds", None, locked_loads));
            }
            Syscalls => {
                found.extend(transform(base, "writes", None, writes));
                found.extend(transform(base, "preads", None, reads));
                let mixed = transform(base, "writes", None, writes);
                found.extend(mixed.and_then(|program| transform(&program, "preads", None, reads)));
            }
        }
    }
    found
}

/// Transforms each of the first two threads separately, omitting results equal to transforming all threads.
fn each_thread(
    base: &Program,
    suffix: &str,
    change: fn(&[Op], &mut RegisterAllocator) -> Vec<Op>,
) -> Vec<Program> {
    let one = |thread| transform(base, suffix, Some(thread), change);
    let all = transform(base, suffix, None, change).map(|program| program.threads);
    let mut found: Vec<_> = (0..2).filter_map(one).collect();
    found.retain(|program| Some(&program.threads) != all.as_ref());
    found
}

/// Allocates unused registers.
struct RegisterAllocator(usize);

impl RegisterAllocator {
    fn take(&mut self) -> usize {
        self.0 += 1;
        self.0 - 1
    }
}

/// Transforms all threads, or just `only`. Returns `None` if the program is unchanged.
fn transform(
    base: &Program,
    suffix: &str,
    only: Option<usize>,
    change: fn(&[Op], &mut RegisterAllocator) -> Vec<Op>,
) -> Option<Program> {
    let mut registers = RegisterAllocator(base.registers());
    let mut program = base.clone();
    for (index, thread) in program.threads.iter_mut().enumerate() {
        if only.is_none_or(|only| only == index) {
            *thread = change(thread, &mut registers);
        }
    }
    program.name =
        format!("{}+{suffix}{}", base.name, only.map_or(String::new(), |thread| thread.to_string()));
    (program.threads != base.threads).then_some(program)
}

fn fenced(thread: &[Op], _: &mut RegisterAllocator) -> Vec<Op> {
    let with_fence = |(index, op): (usize, &Op)| if index == 0 { vec![*op] } else { vec![Op::Fence, *op] };
    thread.iter().enumerate().flat_map(with_fence).collect()
}

fn locked_stores(thread: &[Op], registers: &mut RegisterAllocator) -> Vec<Op> {
    let locked = |op: &Op| match *op {
        Op::Store { to, value } => Op::Swap { at: to, value, register: registers.take() },
        other => other,
    };
    thread.iter().map(locked).collect()
}

fn locked_loads(thread: &[Op], _: &mut RegisterAllocator) -> Vec<Op> {
    let locked = |op: &Op| match *op {
        Op::Load { from, register } => Op::Add { at: from, value: 0, register },
        other => other,
    };
    thread.iter().map(locked).collect()
}

fn writes(thread: &[Op], _: &mut RegisterAllocator) -> Vec<Op> {
    let written = |op: &Op| match *op {
        Op::Store { to, value } => Op::Write { to, value },
        other => other,
    };
    thread.iter().map(written).collect()
}

fn reads(thread: &[Op], _: &mut RegisterAllocator) -> Vec<Op> {
    let read = |op: &Op| match *op {
        Op::Load { from, register } => Op::Read { from, register },
        other => other,
    };
    thread.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::litmus::program::{REGISTERS_MAX, THREADS_MAX, VARIABLES};

    #[test]
    fn catalog_has_over_100_distinct_tests() {
        let programs = all();
        let texts: std::collections::HashSet<_> = programs.iter().map(Program::to_string).collect();
        let names: std::collections::HashSet<_> = programs.iter().map(|program| &program.name).collect();
        let mut seen = std::collections::HashMap::new();
        for program in &programs {
            let same = seen.insert(program.to_string(), program.name.clone());
            assert_eq!(same, None, "{} is a duplicate", program.name);
        }
        assert_eq!((texts.len(), names.len()), (programs.len(), programs.len()));
        assert!(programs.len() > 100, "{}", programs.len());
    }

    #[test]
    fn all_tests_fit_runner_limits() {
        for program in all() {
            assert!(program.threads.len() >= 2 && program.threads.len() <= THREADS_MAX, "{program}");
            assert!(
                program.variables() <= VARIABLES.len() && program.registers() <= REGISTERS_MAX,
                "{program}"
            );
        }
    }
}
