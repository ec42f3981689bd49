//! The summary that ends the output of every test runner.

/// Lists the failed cases, then prints the totals, so that the tail of a long log shows what failed.
pub fn print_summary(passed: usize, failed: &[impl std::fmt::Display]) {
    for name in failed {
        println!("FAILED {name}");
    }
    println!("{passed} passed, {} failed", failed.len());
}
