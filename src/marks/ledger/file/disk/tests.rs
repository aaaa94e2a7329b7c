//! Our page of the file: the witness, the marker and the formats.

use std::fs;
use std::os::unix::fs::FileExt as _;

use redb::StorageBackend as _;

use super::{Disk, FileError, MAGIC, Marker, PAGE, SLOTS, TITLE, VERSION, header_bytes};

fn made() -> (tempfile::TempDir, std::path::PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let disk = Disk::create(&path).unwrap();
    disk.set_len(100).unwrap();
    for sequence in 1..=8 {
        disk.witness(sequence).unwrap();
    }
    (folder, path)
}

fn witness(path: &std::path::Path) -> Result<u64, FileError> {
    Disk::open(path)?.header().map(|header| header.witness)
}

#[test]
fn the_latest_witness_is_read_and_the_one_before_where_it_is_damaged() {
    let (_folder, path) = made();
    assert_eq!(witness(&path).unwrap(), 8);
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"x", SLOTS[0] as u64).unwrap();
    assert_eq!(witness(&path).unwrap(), 7);
    file.write_all_at(b"x", SLOTS[1] as u64).unwrap();
    assert!(matches!(witness(&path), Err(FileError::Damaged(_))));
}

#[test]
fn another_format_is_named_and_refused() {
    let (_folder, path) = made();
    let mut bytes = fs::read(&path).unwrap();
    bytes[..TITLE].copy_from_slice(&header_bytes(9));
    fs::write(&path, &bytes).unwrap();
    assert!(matches!(witness(&path), Err(FileError::Version(9))));
}

#[test]
fn a_marker_in_the_page_counts_until_the_next_commit() {
    let (_folder, path) = made();
    let disk = Disk::open(&path).unwrap();
    assert_eq!(disk.header().unwrap().marker, None);
    let marker = Marker {
        sequence: 8,
        settle_ms: 60_000,
    };
    disk.mark_unclean(marker).unwrap();
    drop(disk);
    let disk = Disk::open(&path).unwrap();
    assert_eq!(disk.header().unwrap().marker, Some(marker));
    disk.witness(9).unwrap();
    drop(disk);
    let page = fs::read(&path).unwrap();
    assert_eq!(
        page[MAGIC.len()..][..4],
        VERSION.to_le_bytes(),
        "older versions read it again"
    );
    assert_eq!(Disk::open(&path).unwrap().header().unwrap().marker, None);
}

#[test]
fn the_format_with_floors_stays_while_markers_come_and_go() {
    let (_folder, path) = made();
    let disk = Disk::open(&path).unwrap();
    let marker = Marker {
        sequence: 8,
        settle_ms: 60_000,
    };
    let found = || {
        let header = disk.again().unwrap().header().unwrap();
        assert!(header.has_floors);
        header.marker
    };
    disk.mark_unclean(marker).unwrap();
    disk.allow_floors().unwrap();
    assert_eq!(found(), Some(marker));
    disk.witness(9).unwrap();
    assert_eq!(found(), None);
    disk.again().unwrap().mark_unclean(marker).unwrap();
    assert_eq!(found(), Some(marker));
    disk.again().unwrap().unmark().unwrap();
    assert_eq!(found(), None);
}

#[test]
fn a_file_of_our_page_alone_is_damage_and_not_a_new_store() {
    let (_folder, path) = made();
    fs::File::options()
        .write(true)
        .open(&path)
        .unwrap()
        .set_len(PAGE as u64)
        .unwrap();
    assert!(matches!(witness(&path), Err(FileError::Damaged(_))));
}

#[test]
fn after_a_fault_nothing_is_written_any_more() {
    let (_folder, path) = made();
    let disk = Disk::open(&path).unwrap();
    disk.seal(&FileError::Full("no room".into()));
    assert!(matches!(disk.witness(9), Err(FileError::Full(_))));
    assert!(disk.sync_data().is_err());
    assert!(disk.write(0, b"x").is_err());
    assert!(disk.set_len(0).is_err());
    drop(disk);
    assert_eq!(witness(&path).unwrap(), 8);
}
