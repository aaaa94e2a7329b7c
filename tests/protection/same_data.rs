//! No two resources of a job in `init`'s file reach the same data. `same_data.py` has the scenes.

use super::{on_several_hosts, with_programs};

#[test]
fn all_paths_and_ports_of_an_unknown_http_store_have_one_fence() {
    on_several_hosts("same_data.py", "http");
}

#[test]
fn folders_of_webdav_have_their_own_fences_unless_one_has_two_names() {
    on_several_hosts("same_data.py", "webdav");
}

#[test]
fn a_bucket_has_one_fence_at_all_its_addresses() {
    with_programs(&["minio-server"], "same_data.py", "buckets");
}

#[test]
fn a_database_or_redis_has_one_fence_at_all_its_addresses() {
    on_several_hosts("same_data.py", "sessions");
}

#[test]
fn a_file_that_splits_a_store_is_refused_and_the_cure_keeps_the_marks() {
    on_several_hosts("same_data.py", "released");
}
