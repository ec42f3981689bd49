//! The list of conformance cases, grouped by the guarantee that they test.

mod backpressure;
mod connecting;
mod hostile;
mod listening;
mod liveness;
mod messages;
mod order;
mod secrets;
mod shutdown;

use super::runner::{Case, Category};

/// Builds a list of cases, each named after its function.
macro_rules! cases {
    ($module:ident, $category:ident, $($name:ident),* $(,)?) => {
        [$(Case {
            name: concat!(stringify!($module), "::", stringify!($name)),
            run: $module::$name,
            category: Category::$category,
        }),*]
    };
}

pub fn all() -> Vec<Case> {
    [connecting(), secrets(), messages(), backpressure(), liveness_and_shutdown(), hostile()].concat()
}

/// Returns the cases that are also run under packet loss.
pub fn loss_sensitive() -> Vec<Case> {
    all().into_iter().filter(|case| case.category == Category::LossSensitive).collect()
}

fn connecting() -> Vec<Case> {
    cases!(
        connecting,
        General,
        up_reports_the_peer_address_on_both_sides,
        simultaneous_connect_delivers_up_once,
        connecting_to_a_connected_peer_is_a_no_op,
        a_node_does_not_connect_to_itself,
        a_closed_port_is_unreachable,
        an_invalid_address_fails_synchronously,
        a_non_scifs_server_is_detected,
        an_unresponsive_server_times_out,
        a_full_mesh_delivers_up_once_per_peer,
        a_disconnected_peer_can_reconnect,
    )
    .to_vec()
}

fn secrets() -> Vec<Case> {
    cases!(
        secrets,
        General,
        matching_secrets_connect,
        a_wrong_secret_is_rejected,
        a_missing_secret_is_rejected,
        an_unexpected_secret_is_rejected,
        a_version_mismatch_reports_both_versions,
        a_rejected_node_does_not_affect_other_connections,
    )
    .to_vec()
}

fn messages() -> Vec<Case> {
    let mut all = cases!(
        messages,
        General,
        messages_of_every_size_arrive_intact,
        heads_and_gathered_bodies_arrive_as_one_message,
        an_oversized_message_is_rejected_without_side_effects,
        an_oversized_gather_list_is_rejected,
        buffers_are_reusable_when_send_returns,
        send_requires_a_connected_peer,
        a_handler_can_reply_inline,
        a_handler_can_reenter_the_fabric,
    )
    .to_vec();
    all.extend(cases!(
        order,
        LossSensitive,
        messages_arrive_once_and_in_order,
        floods_in_both_directions_keep_their_order,
        concurrent_senders_keep_per_thread_order,
        long_and_short_messages_keep_their_order,
        a_page_may_be_reused_after_it_is_sent,
        piggybacked_messages_keep_order_and_are_flushed,
        urgent_messages_overtake_only_piggybacked_ones,
    ));
    all
}

fn backpressure() -> Vec<Case> {
    cases!(
        backpressure,
        General,
        a_slow_peer_causes_full_and_then_writable,
        a_slow_peer_does_not_slow_down_others,
        empty_messages_are_bounded_too,
        disconnect_works_with_a_full_queue,
    )
    .to_vec()
}

fn liveness_and_shutdown() -> Vec<Case> {
    let mut all = cases!(
        liveness,
        General,
        an_idle_peer_stays_up,
        a_frozen_peer_is_down_in_bounded_time,
        a_killed_peer_is_down_in_bounded_time,
        a_timed_out_peer_can_reconnect,
        a_short_freeze_keeps_the_connection,
    )
    .to_vec();
    all.extend(cases!(
        shutdown,
        General,
        disconnect_is_reported_on_both_sides,
        nothing_is_delivered_after_stop,
        a_stopped_fabric_refuses_everything,
        disconnecting_an_unknown_peer_is_a_no_op,
        a_handler_may_disconnect_its_peer,
        stopping_a_node_does_not_affect_other_connections,
    ));
    all
}

fn hostile() -> Vec<Case> {
    let mut all = cases!(
        hostile,
        RealSockets,
        garbage_closes_only_its_own_connection,
        idle_clients_do_not_lock_out_peers,
    )
    .to_vec();
    all.extend(cases!(
        listening,
        RealSockets,
        an_address_in_use_is_refused,
        listening_without_a_secret_requires_loopback,
        invalid_listen_addresses_are_rejected,
    ));
    all
}
