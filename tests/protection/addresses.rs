//! `hold --catch` and `--direct`, with a DNS server whose responses change. `addresses.py` has the steps.

use super::on_several_hosts;

#[test]
fn direct_lets_the_job_reach_only_the_named_servers_at_a_caught_port() {
    on_several_hosts("addresses.py", "direct");
}

#[test]
fn the_named_hints_protect_a_store_whose_addresses_change_all_the_time() {
    on_several_hosts("addresses.py", "changing");
}

#[test]
fn an_old_address_stays_caught_with_a_warning_and_a_dead_resolver_costs_no_lock() {
    on_several_hosts("addresses.py", "moved");
}
