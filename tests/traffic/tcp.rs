//! A listener for plain TCP that only observes. Its rule sees a session only when it begins.

use super::{OBSERVE, assert_shows, traffic};
use crate::harness::gate::sessions::{self, Backend, Manners};
use crate::harness::gate::wait_until;

#[test]
fn a_session_that_is_older_than_the_report_is_an_obstacle_until_it_ends() {
    let store = Backend::start(Manners::default());
    let gate = sessions::tcp(sessions::BY_TLV)
        .listener(OBSERVE)
        .start(store.port);
    let without_token = sessions::open(&gate, &[&sessions::header(&[])[..], b"old"].concat());
    store.wait_for(0, b"old");
    assert_shows(&gate, 1, &["would refuse"]);
    gate.command("traffic --reset");
    let _holder = sessions::session(&gate, "db", 5, b"new");
    store.wait_for(1, b"new");
    assert_shows(&gate, 1, &["admits its token", "older than it (1)"]);
    drop(without_token);
    wait_until("the end of the older session", || traffic(&gate).0 == 0);
}
