//! A lock service that drops all packets for some seconds.

use std::thread::sleep;
use std::time::Duration;

use super::etcd::Job;
use crate::harness::backends::Namespace;
use crate::harness::etcd::Etcd;
use crate::harness::gate::program;
use crate::harness::redis::Server;

#[test]
#[ignore = "the default ttl leaves a busy machine less than a second"]
fn five_seconds_without_packets_end_no_job_with_the_default_ttl() {
    Namespace::run(|network| {
        let (etcd, redis) = (Etcd::one(), Server::start());
        let urls = [
            etcd.endpoint(0).replace("http", "etcd"),
            format!("redis://127.0.0.1:{}", redis.port),
        ];
        let mut jobs = Vec::new();
        // Time itself is the subject: the outage meets each part of the time between two renewals.
        for number in 0..20 {
            let mut hold = std::process::Command::new(program());
            hold.args([
                "hold",
                "--no-via",
                "--lock",
                &urls[number % 2],
                "--name",
                &format!("job-{number}"),
            ]);
            hold.args(["--", "sh", "-c", "echo begun; cat"]);
            jobs.push(Job::of(hold));
            jobs[number].token();
            sleep(Duration::from_millis(250));
        }
        let ports = format!("{{ {}, {} }}", etcd.members[0].client_port, redis.port);
        network.drop_packets(&format!("tcp dport {ports}"));
        network.drop_packets(&format!("tcp sport {ports}"));
        sleep(Duration::from_secs(5));
        network.pass_packets();
        sleep(Duration::from_secs(10));
        jobs.into_iter().for_each(Job::finish);
    });
}
