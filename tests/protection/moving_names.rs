//! A store's name moves to another server. `moving_names.py` has the steps.

use super::on_several_hosts;

#[test]
fn redis_is_unblocked_and_asked_at_the_server_that_has_the_session() {
    on_several_hosts("moving_names.py", "redis_control");
}

#[test]
fn redis_gives_proof_at_the_sessions_address_but_a_record_alone_gets_no_password() {
    on_several_hosts("moving_names.py", "redis_proof");
}

#[test]
fn readiness_follows_the_name_to_the_new_primary() {
    on_several_hosts("moving_names.py", "role");
}

#[test]
fn postgres_cancels_and_gives_proof_at_the_server_that_has_the_session() {
    on_several_hosts("moving_names.py", "postgres");
}

#[test]
fn mysql_kills_and_gives_proof_at_the_server_that_has_the_session() {
    on_several_hosts("moving_names.py", "mysql");
}
