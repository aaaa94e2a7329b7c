//! The commands of the README and the guides, as they are written there, and the output that these pages show.
//! `guides.py`, `cron_job.py` and `operator_guide.py` have the steps.

use super::with_programs;
use crate::harness::backends::installed;

#[test]
fn the_readme_shows_the_demo_and_refuses_a_late_write() {
    follow("readme", &[]);
}

#[test]
fn the_gate_of_the_readme_takes_the_commands_of_the_other_pages() {
    follow("other_pages", &[]);
}

#[test]
fn one_line_for_cron_runs_a_job_once_with_each_of_three_servers() {
    follow("only_the_lock", &[]);
}

#[test]
fn a_cron_job_on_two_hosts_runs_once_and_its_late_write_is_kept_out() {
    with_programs(&[MINIO], "cron_job.py", "cron_job");
}

#[test]
fn a_service_pays_with_a_token_and_reads_without_one() {
    installed(concat!(env!("CARGO_TARGET_TMPDIR"), "/pools-python/installed"));
    follow("pools", &[]);
}

#[test]
fn a_leader_that_misses_the_end_of_its_term_is_replaced() {
    follow("election", &[]);
}

#[test]
fn an_own_api_is_fenced_by_the_ids_in_paths_fields_and_bodies() {
    follow("own_api", &[]);
}

#[test]
fn a_job_in_a_lake_writes_only_its_own_tables() {
    follow("data_lake", &[MINIO, "awscli/bin/aws"]);
}

#[test]
fn the_lock_down_of_postgres_spares_the_lock_and_other_applications() {
    follow("lock_down", &[]);
}

#[test]
fn a_store_in_use_goes_live_in_three_steps() {
    follow("going_live", &[]);
}

#[test]
fn the_runbook_lets_jobs_write_again_after_a_restore_of_etcd() {
    follow("restored_lock_service", &[]);
}

#[test]
fn prometheus_scrapes_a_gate_and_each_alert_has_its_runbook() {
    installed("/usr/bin/prometheus");
    with_programs(&[], "operator_guide.py", "monitoring");
}

#[test]
fn a_certificate_is_rotated_without_a_reload() {
    with_programs(&[], "operator_guide.py", "certificate");
}

#[test]
fn a_locked_down_store_takes_writes_again_after_the_loss_of_its_gate() {
    with_programs(&[], "operator_guide.py", "dead_gate");
}

fn follow(scene: &str, from_conda: &[&str]) {
    with_programs(from_conda, "guides.py", scene);
}

const MINIO: &str = "minio-client/bin/mc";
