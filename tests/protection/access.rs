//! Through `init`'s set-up, nobody gets more than at the store, and the holder gets no less. The scripts have the steps.

use super::{on_several_hosts, with_minio};

#[test]
#[ignore = "repeats the scene of WebDAV with a slower server"]
fn nobody_gains_anything_at_minio() {
    with_minio("access.py", "minio");
}

#[test]
fn nobody_gains_anything_at_webdav() {
    on_several_hosts("access.py", "webdav");
}

#[test]
fn nobody_gains_anything_at_redis() {
    on_several_hosts("access.py", "redis");
}

#[test]
fn nobody_gains_anything_at_postgres() {
    on_several_hosts("access.py", "postgres");
}

#[test]
fn nobody_gains_anything_at_mariadb() {
    on_several_hosts("access.py", "mariadb");
}

#[test]
fn init_lends_no_trusted_address_and_a_released_file_gets_warnings() {
    on_several_hosts("widening.py", "addresses");
}

#[test]
fn init_lends_no_certificate_and_weakens_no_check() {
    on_several_hosts("widening.py", "certificates");
}

#[test]
fn only_the_holder_creates_restores_and_writes_the_databases_of_a_server() {
    on_several_hosts("holder.py", "databases");
}

#[test]
fn only_the_holder_flushes_redis_and_replaces_its_folder() {
    on_several_hosts("holder.py", "redis_and_files");
}

#[test]
fn only_the_holder_changes_and_removes_its_bucket() {
    with_minio("holder.py", "bucket");
}
