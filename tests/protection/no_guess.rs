//! The set-up commands ask the store, or stop. The scripts have the steps.

use super::{on_several_hosts, with_minio};

#[test]
fn a_bucket_in_the_host_name_gets_the_url_to_use() {
    with_minio("no_guess.py", "bucket_in_the_host");
}

#[test]
fn minio_behind_nginx_stays_the_only_judge_of_the_jobs_rights() {
    with_minio("no_guess.py", "minio_behind_nginx");
}

#[test]
fn a_policy_that_demands_encryption_is_no_lock_down() {
    with_minio("no_guess.py", "policy_that_demands_encryption");
}

#[test]
fn a_lock_down_by_account_spares_other_users_of_nginx() {
    on_several_hosts("no_guess.py", "account_at_nginx");
}

#[test]
fn a_lock_down_by_account_spares_other_users_of_apache() {
    on_several_hosts("no_guess.py", "account_at_apache");
}

#[test]
fn the_policies_for_a_stub_of_amazon_have_its_partition_and_one_bucket_each() {
    on_several_hosts("no_guess.py", "as_amazon_documents_it");
}

#[test]
fn a_password_for_the_locked_account_of_mariadb_spoils_no_later_step() {
    on_several_hosts("shared_database.py", "password_of_the_locked_account");
}

#[test]
fn the_way_back_for_mariadb_changes_nothing_after_the_gate_has_moved() {
    on_several_hosts("shared_database.py", "outdated_way_back");
}
