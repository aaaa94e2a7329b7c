//! What the electors of several libraries write into a Lease, played against the real API server.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{Follower, IDLE};
use crate::harness::etcd::wait_for;
use crate::harness::gate::{Gate, Setup, Stub, ask, fences, put, start_with};
use crate::harness::locks::Kubernetes;

/// What an elector writes beside its identity and `renewTime`. The functions get the `spec` with those two.
struct Habit {
    name: &'static str,
    take: fn(&mut Value),
    renew: fn(&mut Value),
    /// Two records prove that only renewals lie between them.
    outlasts_gap: bool,
}

const HABITS: &[Habit] = &[
    // Also fabric8 7, the clients for Java and C#, Camel, kubert and kube-leader-election.
    Habit {
        name: "client-go",
        take: stamp_and_count,
        renew: |_| {},
        outlasts_gap: true,
    },
    Habit {
        name: "fabric8-5",
        take: |spec| {
            stamp(spec);
            spec["leaseTransitions"] = json!(0);
        },
        renew: count,
        outlasts_gap: true,
    },
    // Also @codedependant/kubernetes-leader-election for Node.
    Habit {
        name: "python",
        take: stamp,
        renew: |_| {},
        outlasts_gap: true,
    },
    // The client for Java, when it goes on with the term of another library.
    Habit {
        name: "rounding",
        take: stamp_and_count,
        renew: |spec| {
            spec["acquireTime"] = json!(spec["acquireTime"].as_str().unwrap().replace("456Z", "000Z"))
        },
        outlasts_gap: true,
    },
    // Early versions of nestjs-k8s-leader-election.
    Habit {
        name: "identity-only",
        take: |_| {},
        renew: |_| {},
        outlasts_gap: false,
    },
    Habit {
        name: "count-only",
        take: count,
        renew: |_| {},
        outlasts_gap: false,
    },
    Habit {
        name: "always-takes",
        take: stamp_and_count,
        renew: stamp_and_count,
        outlasts_gap: false,
    },
    Habit {
        name: "pekko",
        take: stamp_alone,
        renew: stamp_alone,
        outlasts_gap: false,
    },
    Habit {
        name: "timeless",
        take: |spec| spec["acquireTime"] = Value::Null,
        renew: |_| {},
        outlasts_gap: false,
    },
];

fn stamp(spec: &mut Value) {
    spec["acquireTime"] = spec["renewTime"].clone();
}

/// Leaves only the identity and a new `acquireTime`.
fn stamp_alone(spec: &mut Value) {
    stamp(spec);
    for field in ["renewTime", "leaseDurationSeconds", "leaseTransitions"] {
        spec[field] = Value::Null;
    }
}

fn count(spec: &mut Value) {
    spec["leaseTransitions"] = json!(spec["leaseTransitions"].as_i64().unwrap_or(0) + 1);
}

fn stamp_and_count(spec: &mut Value) {
    stamp(spec);
    count(spec);
}

/// A Lease whose contenders have one habit. Their clock moves by two seconds for each write.
struct Lease<'a> {
    cluster: &'a Kubernetes,
    habit: &'static Habit,
    name: String,
    spec: Value,
    seconds: i64,
}

impl<'a> Lease<'a> {
    /// One for each habit, held by `A`.
    fn all(cluster: &'a Kubernetes, scene: &'a str) -> impl Iterator<Item = Lease<'a>> {
        HABITS.iter().map(move |habit| {
            let name = format!("{scene}-{}", habit.name);
            let spec = json!({ "acquireTime": "1970-01-01T00:00:00.000000Z", "leaseDurationSeconds": 15 });
            cluster.put_lease(&name, &spec);
            let mut lease = Lease {
                cluster,
                habit,
                name,
                spec,
                seconds: 0,
            };
            lease.write("A");
            lease
        })
    }

    /// Takes or renews the Lease, and returns the version.
    fn write(&mut self, holder: &str) -> u64 {
        let renews = self.spec["holderIdentity"] == holder;
        self.seconds += 2;
        let now = Timestamp::from_second(self.seconds).unwrap();
        self.spec["holderIdentity"] = json!(holder);
        self.spec["renewTime"] = json!(now.strftime("%FT%T.123456Z").to_string());
        (if renews { self.habit.renew } else { self.habit.take })(&mut self.spec);
        self.cluster
            .patch_lease(&self.name, &json!({ "spec": self.spec }))
    }

    fn follow(&self, identity: &str, gate: &Gate) -> Follower {
        let gate = format!("http://127.0.0.1:{}", gate.port);
        Follower::start(&self.cluster.url(&self.name), identity, &gate, IDLE)
    }

    fn path(&self) -> String {
        format!("/{}/1", self.habit.name)
    }

    #[track_caller]
    fn assert_status(&self, gate: &Gate, token: u64, status: u16) {
        let found = wait_for("an answer", || {
            Some(gate.send(put(&self.path(), token)).status).filter(|status| *status != 503)
        });
        assert_eq!(if found < 300 { 200 } else { found }, status, "{}", self.name);
    }

    #[track_caller]
    fn wait_for_mark(&self, gate: &Gate, mark: u64) {
        let found = wait_for(&self.name, || {
            Some(mark_of(gate, self.habit.name)).filter(|found| *found >= mark)
        });
        assert_eq!(found, mark, "{}", self.name);
    }
}

/// A gate in which the Lease `SCENE-BUCKET` guards each bucket.
pub fn guarded(cluster: &Kubernetes, scene: &str, keys: &str) -> (Stub, Gate) {
    start_with(Setup::default().top(&format!(
        "locks: [{{ name: jobs, url: '{}', lock: '{scene}-{{bucket}}', resource: 'bucket/{{bucket}}', {keys} }}]",
        cluster.url("")
    )))
}

pub fn mark_of(gate: &Gate, bucket: &str) -> u64 {
    let is_it = |fence: &Value| fence["resource"] == format!("bucket/{bucket}");
    let fence = fences(gate).into_iter().find(is_it).unwrap();
    fence["highest"].as_str().unwrap().parse().unwrap()
}

#[track_caller]
pub fn assert_writes(follower: &Follower, path: &str) {
    let status = wait_for("an answer", || {
        Some(ask("PUT", path).body("B").send(follower.port).status).filter(|status| *status != 503)
    });
    assert!(status < 300, "{path}: {status}");
}

pub fn a_renewing_leader_keeps_its_term_until_it_releases(cluster: &Kubernetes) {
    let (stub, gate) = guarded(cluster, "renews", "confirm: true");
    let releases = [
        json!({ "holderIdentity": "", "leaseDurationSeconds": 1 }),
        json!({ "holderIdentity": null, "acquireTime": null, "renewTime": null, "leaseDurationSeconds": null }),
        json!({ "holderIdentity": null, "renewTime": null }),
    ];
    for (mut lease, release) in Lease::all(cluster, "renews").zip(releases.iter().cycle()) {
        let mut b = lease.follow("B", &gate);
        let number = lease.write("B");
        for _ in 0..3 {
            lease.write("B");
            assert_writes(&b, &lease.path());
            assert_eq!(stub.tokens().last(), Some(&number));
        }
        let free = cluster.patch_lease(&lease.name, &json!({ "spec": release }));
        b.assert_exits(76, "given up");
        lease.wait_for_mark(&gate, free);
    }
}

pub fn a_gate_finds_the_term_that_it_has_not_seen(cluster: &Kubernetes) {
    let (_stub, mut watching) = guarded(cluster, "unseen", "confirm: false");
    let (_stub, asking) = guarded(cluster, "unseen", "confirm: true, watch: false");
    let mut leases: Vec<_> = Lease::all(cluster, "unseen").collect();
    for lease in &mut leases {
        let number = lease.write("B");
        lease.assert_status(&watching, number, 200);
    }
    watching.stop();
    let play = |lease: &mut Lease| ["B", "C", "B", "B", "B"].map(|holder| lease.write(holder));
    let versions: Vec<_> = leases.iter_mut().map(play).collect();
    watching.start();
    for (lease, [first, other, second, ..]) in leases.iter().zip(versions) {
        lease.wait_for_mark(&watching, second);
        lease.assert_status(&watching, second, 200);
        for (token, status) in [(first, 403), (other, 403), (second, 200)] {
            lease.assert_status(&asking, token, status);
        }
    }
}

/// Leaders that miss writes which the server then forgets. In `lost`, another holder had a term meanwhile.
pub struct Gap<'a> {
    kept: Vec<(Lease<'a>, Follower)>,
    lost: Vec<(Lease<'a>, Follower)>,
    gate: Gate,
    _stub: Stub,
}

impl<'a> Gap<'a> {
    pub fn before(cluster: &'a Kubernetes) -> Gap<'a> {
        let (_stub, gate) = guarded(cluster, "kept", "confirm: true");
        let lead = |mut lease: Lease<'a>| {
            let b = lease.follow("B", &gate);
            // So that it has seen the renewal too when it prints its number.
            b.pause();
            let [number, _] = ["B", "B"].map(|holder| lease.write(holder));
            b.signal(libc::SIGCONT);
            assert_eq!(b.number(), number);
            b.pause();
            (lease, b)
        };
        let [kept, lost] = ["kept", "lost"].map(|scene| Lease::all(cluster, scene).map(lead).collect());
        let mut gap = Gap {
            kept,
            lost,
            gate,
            _stub,
        };
        gap.assert_numbers_pass();
        gap.gate.stop();
        gap
    }

    pub fn write(&mut self) {
        for (leases, holders) in [(&mut self.kept, ["B"; 3]), (&mut self.lost, ["C", "B", "B"])] {
            for (lease, _) in leases {
                for holder in holders {
                    lease.write(holder);
                }
            }
        }
    }

    pub fn assert_after(mut self) {
        self.gate.start();
        for (_, b) in self.kept.iter().chain(&self.lost) {
            b.signal(libc::SIGCONT);
        }
        for (_, b) in &mut self.lost {
            b.assert_exits(76, "its term");
        }
        self.assert_numbers_pass();
        for (lease, b) in &mut self.kept {
            if !lease.habit.outlasts_gap {
                b.assert_exits(76, "its term may have ended");
            }
            let next = lease.write("D");
            lease.wait_for_mark(&self.gate, next);
            if lease.habit.outlasts_gap {
                b.assert_exits(76, "\"D\" has the Lease now");
            }
        }
    }

    fn assert_numbers_pass(&self) {
        for (lease, b) in &self.kept {
            lease.assert_status(&self.gate, b.number(), 200);
        }
    }
}
