//! The current version reads every released format of the stores. It doesn't change the format without need,
//! so that older versions can still read it. `tests/stores/released/FORMAT` has files that a version with
//! this format has written.

mod beside_the_marks;
mod snapshots;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::harness::etcd::{Etcd, Instance, settings};
use crate::stores::ledger::{all_marks, change, fast_folder, open, raise};
use fencegate::internals::marks::ledger::Ledger as _;
use fencegate::internals::marks::ledger::etcd::EtcdLedgerSettings;
use serde_json::Value;

const PREFIX: &str = "/released/";

fn released_file(name: &str) -> Vec<u8> {
    fs::read(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/stores/released/1")
            .join(name),
    )
    .unwrap()
}

/// Writes keys to etcd. The text has a line for each key, and one for its value.
fn load(etcd: &Etcd, text: &str) {
    let control = etcd.control();
    let cluster = control.must(async |mut client| client.get("x", None).await);
    let cluster = format!("{:016x}", cluster.header().unwrap().cluster_id());
    let lines: Vec<&str> = text.lines().collect();
    for pair in lines.chunks(2) {
        control.put(pair[0], &pair[1].replace("CLUSTER", &cluster));
    }
}

fn marks() -> BTreeMap<String, u128> {
    [("hex", 0x2b), ("integer", 43), ("pair/ü", 7 << 64 | 3)]
        .map(|(name, token)| (name.to_owned(), token))
        .into()
}

#[test]
fn a_folder_of_format_1_is_read_and_stays_one() {
    for (name, clean) in [("clean.marks", true), ("crashed.marks", false)] {
        let folder = fast_folder();
        let file = folder.path().join("marks");
        fs::write(&file, released_file(name)).unwrap();
        let opened = open(folder.path()).unwrap();
        assert_eq!(
            (opened.found.clean, opened.found.settle_after.as_secs()),
            (clean, 1)
        );
        assert_eq!(opened.marks, marks());
        change(&opened.ledger, raise("integer", 44)).unwrap();
        assert_eq!(all_marks(&opened.ledger)["integer"], 44);
        opened.ledger.close(true).unwrap();
        drop(opened);
        let format = &fs::read(&file).unwrap()[16..20];
        assert_eq!(
            format,
            1_u32.to_le_bytes(),
            "the older version can still read the file"
        );
    }
}

#[test]
fn an_etcd_of_format_1_is_read_and_stays_one() {
    let etcd = Etcd::one();
    let control = etcd.control();
    load(&etcd, &String::from_utf8(released_file("etcd.txt")).unwrap());
    let (instance, owner) = Instance::owning(EtcdLedgerSettings {
        prefix: PREFIX.into(),
        ..settings(etcd.endpoints())
    });
    assert_eq!((owner.found.clean, owner.found.settle_after.as_secs()), (true, 1));
    assert_eq!(owner.marks, marks());
    change(&*owner.ledger, raise("integer", 44)).unwrap();
    for name in ["owner", "marker", "identity", "mark/integer"] {
        let value: Value = serde_json::from_str(&control.get(&format!("{PREFIX}{name}")).unwrap()).unwrap();
        assert_eq!(
            value["format"], 1,
            "{name}: instances of the older version can still read it"
        );
    }
    drop(instance);
}
