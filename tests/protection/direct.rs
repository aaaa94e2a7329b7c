//! A store that the job's own client can write to is found open. `direct.py` has the steps.

use super::{on_several_hosts, with_programs};

#[test]
fn garage_is_found_open_without_its_region() {
    with_programs(&["garage/bin/garage"], "direct.py", "garage");
}

#[test]
fn redis_is_found_open_with_the_options_of_its_url() {
    on_several_hosts("direct.py", "redis");
}

#[test]
fn a_database_is_found_open_with_the_certificate_of_the_job() {
    on_several_hosts("direct.py", "databases");
}

#[test]
fn the_printed_commands_pass_for_a_cluster_behind_a_firewall() {
    on_several_hosts("direct.py", "firewall");
}
