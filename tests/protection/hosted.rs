//! `fencegate init` at imitations of hosted stores. `hosted.py` has the steps.

use super::{on_several_hosts, with_programs};

#[test]
fn postgres_without_a_superuser_is_protected_also_after_a_failover_by_name() {
    on_several_hosts("hosted.py", "rds");
}

#[test]
fn a_certificate_without_a_name_is_taken_only_with_the_named_option() {
    on_several_hosts("hosted.py", "cloud_sql");
}

#[test]
fn the_steps_for_mariadb_need_no_root_and_harm_nothing_if_they_fail() {
    on_several_hosts("hosted.py", "mariadb");
}

#[test]
#[ignore = "repeats the scene of MariaDB with a slower server"]
fn the_steps_for_oracles_mysql_name_the_right_that_they_need() {
    with_programs(&["mysql-server"], "hosted.py", "oracle");
}

#[test]
fn postgres_behind_a_proxy_with_an_allow_list_is_protected() {
    on_several_hosts("hosted.py", "neon");
}

#[test]
fn redis_without_acl_and_config_is_protected_also_after_a_failover_by_name() {
    on_several_hosts("hosted.py", "elasticache");
}

#[test]
fn the_lock_down_of_redis_outlasts_a_restart_or_changes_nothing() {
    on_several_hosts("hosted.py", "redis_that_saves_its_users_elsewhere");
}

#[test]
fn amazons_s3_gets_its_own_name_and_a_policy_by_address() {
    on_several_hosts("hosted.py", "amazons_name");
}

#[test]
fn a_clusters_one_name_stands_for_no_node() {
    on_several_hosts("hosted.py", "cluster_by_one_name");
}

#[test]
fn the_site_of_the_url_gets_the_jobs_files() {
    on_several_hosts("hosted.py", "two_sites");
}

#[test]
#[ignore = "a second slow scene with roles, beside those of roles.rs"]
fn a_job_with_a_role_reaches_sts_and_keeps_its_signature() {
    with_programs(&["minio-server", "awscli"], "hosted.py", "job_with_a_role");
}

#[test]
#[ignore = "a second slow scene with roles, beside those of roles.rs"]
fn a_gate_with_a_role_serves_a_run_during_which_its_keys_expire() {
    with_programs(&["minio-server"], "hosted.py", "gate_with_a_role");
}
