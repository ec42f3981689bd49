//! A rayon program for the tests of `scifs spread`. Its argument is the number of CPUs that it must see.

use rayon::prelude::*;

fn steps(start: u64) -> usize {
    let next = |&value: &u64| if value % 2 == 0 { value / 2 } else { 3 * value + 1 };
    std::iter::successors(Some(start), |value| (*value != 1).then(|| next(value))).count()
}

fn main() {
    if let Some(cpus) = std::env::args().nth(1) {
        assert_eq!(std::thread::available_parallelism().unwrap().to_string(), cpus);
        assert_eq!(rayon::current_num_threads().to_string(), cpus);
    }
    let mut chains: Vec<_> = (1..200_000_u64).into_par_iter().map(|start| (steps(start), start)).collect();
    chains.par_sort_unstable();
    let total: usize = chains.par_iter().map(|(steps, _)| steps).sum();
    println!("{total} steps; the longest chain is {:?}", chains.last());
}
