//! Verifies that the model checker detects every injected bug and accepts the unmodified protocol.

use scifs_tests::model::explore::verify;
use scifs_tests::mutations::{Mutant, expulsion_scopes, unmodified_scopes};

#[test]
fn every_mutation_is_detected() {
    let mutants = Mutant::all();
    let mut missed = Vec::new();
    for mutant in &mutants {
        match mutant.check() {
            Some(counterexample) => {
                println!("{}: {} ({} states)", mutant.name, counterexample.violation, counterexample.states)
            }
            None => missed.push(&mutant.name),
        }
    }
    assert!(missed.is_empty(), "undetected mutations: {missed:?}");
    assert!(mutants.len() >= 20);
}

#[test]
fn unmodified_protocol_passes() {
    for (name, scope) in unmodified_scopes() {
        verify(name, &scope, 30_000, 20_000_000);
    }
}

#[test]
fn expelled_nodes_return_exactly_their_current_pages() {
    for (name, scope) in expulsion_scopes() {
        verify(name, &scope, 30_000, 20_000_000);
    }
}
