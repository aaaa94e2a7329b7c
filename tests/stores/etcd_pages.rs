//! Reads of many marks. etcd visits the whole rest of the range for each page, so their number must not grow
//! with the number of marks.

use fencegate::internals::marks::ledger::etcd::PrefixReader;

use crate::harness::etcd::instance::{PREFIX, STORED_MARK};
use crate::harness::etcd::{Etcd, Instance, settings};
use crate::harness::gate::Conn;

/// How many reads of a range etcd has got.
fn reads(etcd: &Etcd) -> u64 {
    let mut conn = Conn::open(etcd.members[0].client_port);
    let metrics = conn
        .send("GET /metrics HTTP/1.1\r\nHost: etcd\r\n\r\n")
        .reply()
        .body;
    let metrics = String::from_utf8(metrics).unwrap();
    let mut lines = metrics.lines();
    let line = lines.find(|line| line.starts_with(r#"grpc_server_started_total{grpc_method="Range""#));
    line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn a_new_owner_and_a_reader_need_only_a_few_pages_for_many_marks() {
    let etcd = Etcd::one();
    drop(Instance::owning(settings(etcd.endpoints())));
    // The names after the first page are longer, so that a response has more bytes than gRPC takes by default.
    let name = |n: usize| format!("{n:05}{}", "x".repeat(if n / 10_000 == 3 { 900 } else { 0 }));
    let names: Vec<String> = (0..40_000).map(name).collect();
    let keys: Vec<String> = names.iter().map(|name| format!("{PREFIX}mark/{name}")).collect();
    etcd.control().put_all(&keys, STORED_MARK);

    let before = reads(&etcd);
    let marks = PrefixReader::open(settings(etcd.endpoints()))
        .unwrap()
        .scan("", None, usize::MAX)
        .unwrap();
    assert!(marks.iter().map(|(name, _)| name).eq(&names));
    assert_eq!(reads(&etcd) - before, 9);

    let before = reads(&etcd);
    let (_instance, owner) = Instance::owning(settings(etcd.endpoints()));
    assert!(owner.marks.keys().eq(&names));
    // It also reads the audit trail, and its key at each renewal.
    assert!(reads(&etcd) - before < 20);
}

#[test]
fn small_pages_with_narrow_ranges_give_each_mark_once() {
    let etcd = Etcd::one();
    drop(Instance::owning(settings(etcd.endpoints())));
    let name = |n: usize| match n % 4 {
        0 => format!("orders/{n}"),
        1 => format!("tenants/{}/{}/{n}", n % 3, "x".repeat(200)),
        2 => format!("{:x}é", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
        _ => "a".repeat(n / 40 + 1),
    };
    let names: std::collections::BTreeSet<String> = (0..4000).map(name).collect();
    let keys: Vec<String> = names.iter().map(|name| format!("{PREFIX}mark/{name}")).collect();
    etcd.control().put_all(&keys, STORED_MARK);

    let reader = PrefixReader::open(settings(etcd.endpoints())).unwrap();
    for (prefix, limit) in [("", 97), ("tenants/", 50), ("orders/1", 7), ("", 1000)] {
        let mut found: Vec<String> = Vec::new();
        loop {
            let page = reader
                .scan(prefix, found.last().map(String::as_str), limit)
                .unwrap();
            let is_last = page.len() < limit;
            found.extend(page.into_iter().map(|(name, _)| name));
            if is_last {
                break;
            }
        }
        assert!(
            found
                .iter()
                .eq(names.iter().filter(|name| name.starts_with(prefix))),
            "{prefix}"
        );
    }
}
