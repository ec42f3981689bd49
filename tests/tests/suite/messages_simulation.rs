//! Runs the message protocol in simulated clusters with delays, crashes and broken connections.

use scifs::sync::messages::Mutation;
use scifs_tests::messages::run;
use scifs_tests::sync_sim::{assert_mutations_caught, run_seeds};

#[test]
fn messages_arrive_once_and_in_one_order_or_leave_a_gap() {
    run_seeds(|seed| run(seed, None), &["received", "received_by_one", "gaps", "overflows", "interrupted"]);
}

#[test]
fn a_subscription_is_not_confirmed_while_a_member_sends_in_the_previous_epoch() {
    run(2627, None).unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn every_mutation_is_caught() {
    use Mutation::{AcceptOldEpoch, ForgetSends, ForgetSubscriptions, NoGapAfterDeparture};
    assert_mutations_caught(
        &[AcceptOldEpoch, NoGapAfterDeparture, ForgetSends, ForgetSubscriptions],
        &[],
        run,
    );
}
