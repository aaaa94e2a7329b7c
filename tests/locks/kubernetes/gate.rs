//! `watch` and `confirm`. Other electors are played by plain writes, so that each version is known.

use serde_json::json;

use super::{held_by, job_of, slowly, start, url_with, wait_for_renewal};
use crate::harness::gate::{Gate, Reply, Setup, Stub, ask, fences, start_with};
use crate::harness::locks::Kubernetes;
use crate::harness::locks::kubernetes::Scenario;
use crate::locks::hold::signal;

pub const ALL: &[Scenario] = &[
    ("confirm knows the number of hold, and watch its end", own_holders),
    ("confirm takes only the writes of an elector's term", elector),
    (
        "watch shuts out each number of an elector's term",
        watched_elector,
    ),
    ("a gate that starts within a term finds its beginning", late_gate),
    ("a time that is null stops nothing", null_time),
    ("the gate names a missing right", missing_right),
];

/// A gate in which the Lease `NAME-BUCKET` guards each bucket, with the least rights.
struct Guarded {
    gate: Gate,
    _stub: Stub,
}

impl Guarded {
    fn new(cluster: &Kubernetes, name: &str, keys: &str) -> Guarded {
        let url = url_with("", &cluster.account(name, &["get", "list", "watch"], &[]));
        let (_stub, gate) = start_with(Setup::default().top(&locks(&url, name, keys)));
        let guarded = Guarded { gate, _stub };
        guarded.wait_until_up();
        guarded
    }

    fn wait_until_up(&self) {
        slowly("the service", || {
            self.gate.metric("fencegate_lock_service_up", &["jobs"]) > 0.0
        });
    }

    /// Writes again while the service can't be asked.
    fn write(&self, bucket: &str, token: u64) -> Reply {
        let mut reply = None;
        crate::harness::etcd::wait_for("an answer", || {
            let request = ask("PUT", &format!("/{bucket}/report")).token(token).body("text");
            (reply.insert(self.gate.send(request)).status != 503).then_some(())
        });
        reply.unwrap()
    }

    #[track_caller]
    fn assert_unknown(&self, bucket: &str, tokens: &[u64]) {
        for token in tokens {
            self.write(bucket, *token).assert_status(403, "unknown-token");
        }
    }

    fn mark(&self) -> u64 {
        fences(&self.gate)[0]["highest"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap()
    }

    #[track_caller]
    fn wait_for_mark(&self, mark: u64) {
        slowly("the watch", || self.mark() >= mark);
        assert_eq!(self.mark(), mark);
    }
}

fn locks(url: &str, name: &str, keys: &str) -> String {
    format!(
        "locks: [{{ name: jobs, url: '{url}', lock: '{name}-{{bucket}}', resource: 'bucket/{{bucket}}', {keys} }}]"
    )
}

/// A version of the cluster that is no write of the Lease under test.
fn other_write(cluster: &Kubernetes, lease: &str) -> u64 {
    let version = cluster.put_lease(lease, &json!({}));
    cluster.delete_lease(lease);
    version
}

fn own_holders(cluster: &Kubernetes) {
    let (guarded, url) = (
        Guarded::new(cluster, "own", "confirm: true"),
        cluster.url("own-docs"),
    );
    guarded.assert_unknown("docs", &[1]);
    guarded.assert_unknown("No_Lease", &[1]);
    let (job, first) = start(job_of(&url, "60s"));
    let edit = cluster.patch_lease("own-docs", &json!({ "metadata": { "labels": { "a": "b" } } }));
    guarded.assert_unknown("docs", &[first - 1, edit, u64::MAX]);
    guarded.write("docs", first).assert_ok();
    assert_eq!(job.finish(), Some(0));
    slowly("the watch", || guarded.mark() > first);
    guarded.write("docs", first).assert_status(412, "stale-token");
    guarded.assert_unknown("docs", &[guarded.mark()]);

    let (job, second) = start(job_of(&url, "9s"));
    wait_for_renewal(cluster, "own-docs");
    guarded.write("docs", second).assert_ok();
    signal(&job.0, libc::SIGKILL);
    guarded.wait_for_mark(second + 1);
}

fn elector(cluster: &Kubernetes) {
    let put = |holder, renewal| cluster.put_lease("elector-docs", &held_by(holder, 1, renewal));
    let past = [put("a", 0), put("a", 1), put("b", 0)];
    let mut spec = held_by("a", 1, 0);
    spec["leaseTransitions"] = json!(2);
    let taken = cluster.put_lease("elector-docs", &spec);
    let between = other_write(cluster, "between");
    let renew = |renewal| json!({ "spec": { "renewTime": held_by("", 1, renewal)["renewTime"] } });
    let (resumed, last) = (
        cluster.patch_lease("elector-docs", &renew(1)),
        cluster.patch_lease("elector-docs", &renew(2)),
    );
    let guarded = Guarded::new(cluster, "elector", "confirm: true, watch: false");
    guarded.assert_unknown("docs", &past);
    guarded.assert_unknown("docs", &[0, 1, between, last + 1]);
    guarded.write("docs", taken).assert_ok();
    guarded.write("docs", resumed).assert_ok();
    cluster.put_lease("elector-docs", &json!({}));
    guarded.assert_unknown("docs", &[last]);
}

/// The control plane writes such Leases under coordinated leader election.
fn null_time(cluster: &Kubernetes) {
    let put = |lease, holder| {
        let mut spec = held_by(holder, 1, 0);
        spec["acquireTime"] = json!("0001-01-01T00:00:00.000000Z");
        cluster.put_lease(lease, &spec)
    };
    put("stranger", "x");
    assert_eq!(
        cluster.lease("stranger")["spec"].get("acquireTime"),
        Some(&json!(null))
    );
    let guarded = Guarded::new(cluster, "null", "confirm: true");
    guarded.write("docs", put("null-docs", "a")).assert_ok();
    let next = put("null-docs", "b");
    guarded.wait_for_mark(next);
    guarded.write("docs", next).assert_ok();
}

fn watched_elector(cluster: &Kubernetes) {
    let guarded = Guarded::new(cluster, "watched", "confirm: false");
    let put = |holder, renewal| cluster.put_lease("watched-docs", &held_by(holder, 1, renewal));
    let (first, resumed) = (put("a", 0), put("a", 1));
    guarded.write("docs", first).assert_ok();
    put("a", 2);
    let second = put("b", 0);
    put("b", 1);
    guarded.wait_for_mark(second);
    guarded.write("docs", resumed).assert_status(412, "stale-token");
    guarded.write("docs", second).assert_ok();
    // The same identity in a Lease that is made anew is another term.
    let last = put("b", 2);
    cluster.delete_lease("watched-docs");
    slowly("the watch", || guarded.mark() > last);
    let third = put("b", 2);
    guarded.wait_for_mark(third);
}

fn late_gate(cluster: &Kubernetes) {
    let mut guarded = Guarded::new(cluster, "later", "confirm: false");
    let put = |holder, renewal| cluster.put_lease("later-docs", &held_by(holder, 1, renewal));
    guarded.write("docs", put("a", 0)).assert_ok();
    guarded.gate.stop();
    put("a", 1);
    let second = put("b", 0);
    put("b", 1);
    guarded.gate.start();
    guarded.wait_for_mark(second);
    guarded.write("docs", second).assert_ok();
}

fn missing_right(cluster: &Kubernetes) {
    let url = url_with("", &cluster.account("blind", &["get", "list"], &[]));
    let (_stub, gate) = start_with(Setup::default().top(&locks(&url, "blind", "confirm: false")));
    gate.wait_for_log("the verb watch");
}

/// Terms whose writes the server forgets, and gates that have not asked about them.
pub struct Compacted {
    asking: Guarded,
    watching: Guarded,
    /// A term that goes on.
    live: u64,
    /// A term that ends after the compaction.
    ending: u64,
}

impl Compacted {
    pub fn before(cluster: &Kubernetes) -> Compacted {
        let put = |lease, renewal| cluster.put_lease(lease, &held_by("a", 60, renewal));
        let (live, ending) = (put("asking-live", 0), put("asking-ending", 0));
        put("asking-live", 1);
        put("asking-ending", 1);
        let watching = Guarded::new(cluster, "watching", "confirm: false");
        watching.write("docs", put("watching-docs", 0)).assert_ok();
        put("watching-docs", 1);
        let asking = Guarded::new(cluster, "asking", "confirm: true, watch: false");
        Compacted {
            asking,
            watching,
            live,
            ending,
        }
    }

    pub fn assert_after(mut self, cluster: &Kubernetes) {
        let exact = format!("?resourceVersion={}&resourceVersionMatch=Exact", self.live);
        let list = format!("{}{exact}", crate::harness::locks::kubernetes::LEASES);
        assert_eq!(cluster.request("GET", &list, &json!(null)).status, 410);
        let next = cluster.put_lease("asking-ending", &held_by("b", 60, 0));
        self.asking.write("live", self.live).assert_ok();
        self.asking.assert_unknown("ending", &[self.ending]);
        self.asking.write("ending", next).assert_ok();

        let mark = self.watching.mark();
        self.watching.gate.stop();
        self.watching.gate.start();
        self.watching.wait_until_up();
        self.watching.write("docs", mark).assert_ok();
        self.watching
            .wait_for_mark(cluster.put_lease("watching-docs", &held_by("b", 60, 0)));
    }
}
