//! Prints the per-page cost of memory accounting. This is not a test, because timings on shared machines are
//! unreliable.

use std::error::Error;
use std::time::Instant;

use scios::limits::PAGE_BYTES;
use scios::memory::Memory;

const ROUNDS: u64 = 200_000;

fn main() -> Result<(), Box<dyn Error>> {
    let memory = Memory::new(4 << 30)?;
    let segment = memory.segment(0);
    report("populate an untouched page", |n| segment.populate(n * 7).map(drop))?;
    report("populate a resident page", |n| segment.populate(n * 7).map(drop))?;
    report("release an untouched page", |n| segment.release(n * 7..n * 7 + 1).map(drop))?;
    report("look up a mapped page", |n| segment.page(n * 7).map(drop))?;
    let page = [1; PAGE_BYTES];
    report("populate, copy in and release a page", |n| {
        segment.populate(n)?;
        segment.page(n)?.write_from(&page)?;
        segment.release(n..n + 1).map(drop)
    })?;
    println!("{:?}", memory.status());
    Ok(())
}

fn report<E>(what: &str, mut operation: impl FnMut(u64) -> Result<(), E>) -> Result<(), E> {
    let started = Instant::now();
    for n in 0..ROUNDS {
        operation(n)?;
    }
    println!("{what}: {:.0} ns", started.elapsed().as_nanos() as f64 / ROUNDS as f64);
    Ok(())
}
