//! The lock-down stays true when rights, passwords and jobs change. The scripts have the steps.

use super::{on_several_hosts, with_minio};

#[test]
fn minio_alone_judges_the_jobs_rights_and_a_second_run_follows_the_file() {
    with_minio("minio_rights.py", "only_judge");
}

#[test]
fn the_script_for_minio_stops_at_a_wrong_alias_and_at_another_set_up() {
    with_minio("minio_rights.py", "mistakes");
}

#[test]
fn verify_finds_the_drift_of_a_released_set_up_and_its_way_over_has_no_gap() {
    with_minio("minio_rights.py", "from_a_copied_user");
}

#[test]
#[ignore = "runs the table of who gets what twice, with a slow server"]
fn a_released_set_up_takes_a_second_bucket() {
    with_minio("minio_rights.py", "more_for_a_copied_user");
}

#[test]
#[ignore = "repeats a part of the way over"]
fn a_released_set_up_has_a_way_back() {
    with_minio("minio_rights.py", "way_back_of_a_copied_user");
}

#[test]
fn a_second_run_closes_a_redis_that_a_new_password_has_opened() {
    on_several_hosts("changes.py", "redis_opened_by_a_new_password");
}

#[test]
fn the_script_for_redis_keeps_no_password_of_the_job_and_tells_of_an_open_user() {
    on_several_hosts("changes.py", "redis_with_mistakes");
}

#[test]
#[ignore = "runs the table of who gets what eight times"]
fn nobody_gains_anything_after_each_task_at_minio() {
    with_minio("changes.py", "minio");
}

#[test]
#[ignore = "runs the table of who gets what eight times"]
fn nobody_gains_anything_after_each_task_at_redis() {
    on_several_hosts("changes.py", "redis");
}

#[test]
#[ignore = "runs the table of who gets what eight times"]
fn nobody_gains_anything_after_each_task_at_webdav() {
    on_several_hosts("changes.py", "webdav");
}

#[test]
#[ignore = "runs the table of who gets what eight times"]
fn nobody_gains_anything_after_each_task_at_postgres() {
    on_several_hosts("changes.py", "postgres");
}

#[test]
#[ignore = "runs the table of who gets what eight times"]
fn nobody_gains_anything_after_each_task_at_mariadb() {
    on_several_hosts("changes.py", "mariadb");
}
