//! Tests of the file's first page: the witness (the number of the latest commit), the marker and the format numbers.

use std::fs;
use std::os::unix::fs::FileExt as _;

use redb::StorageBackend as _;

use super::{
    HEADER_LEN, MAGIC, MarksFile, MarksFileError, PAGE, PageMarker, VERSION, WITNESS_OFFSETS, header_bytes,
};

fn made() -> (tempfile::TempDir, std::path::PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let disk = MarksFile::create(&path).unwrap();
    disk.set_len(100).unwrap();
    for sequence in 1..=8 {
        disk.write_witness(sequence).unwrap();
    }
    (folder, path)
}

fn witness(path: &std::path::Path) -> Result<u64, MarksFileError> {
    MarksFile::open(path)?.header().map(|header| header.witness)
}

#[test]
fn the_latest_witness_is_read_and_the_one_before_where_it_is_damaged() {
    let (_folder, path) = made();
    assert_eq!(witness(&path).unwrap(), 8);
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"x", WITNESS_OFFSETS[0] as u64).unwrap();
    assert_eq!(witness(&path).unwrap(), 7);
    file.write_all_at(b"x", WITNESS_OFFSETS[1] as u64).unwrap();
    assert!(matches!(witness(&path), Err(MarksFileError::Damaged(_))));
}

#[test]
fn another_format_is_named_and_refused() {
    let (_folder, path) = made();
    let mut bytes = fs::read(&path).unwrap();
    bytes[..HEADER_LEN].copy_from_slice(&header_bytes(9));
    fs::write(&path, &bytes).unwrap();
    assert!(matches!(witness(&path), Err(MarksFileError::Version(9))));
}

#[test]
fn a_marker_in_the_page_counts_until_the_next_commit() {
    let (_folder, path) = made();
    let disk = MarksFile::open(&path).unwrap();
    assert_eq!(disk.header().unwrap().marker, None);
    let marker = PageMarker {
        sequence: 8,
        settle_ms: 60_000,
    };
    disk.mark_unclean(marker).unwrap();
    drop(disk);
    let disk = MarksFile::open(&path).unwrap();
    assert_eq!(disk.header().unwrap().marker, Some(marker));
    disk.write_witness(9).unwrap();
    drop(disk);
    let page = fs::read(&path).unwrap();
    assert_eq!(
        page[MAGIC.len()..][..4],
        VERSION.to_le_bytes(),
        "older versions read it again"
    );
    assert_eq!(MarksFile::open(&path).unwrap().header().unwrap().marker, None);
}

#[test]
fn the_format_with_floors_stays_while_markers_come_and_go() {
    let (_folder, path) = made();
    let disk = MarksFile::open(&path).unwrap();
    let marker = PageMarker {
        sequence: 8,
        settle_ms: 60_000,
    };
    let found = || {
        let header = disk.without_fault().unwrap().header().unwrap();
        assert!(header.has_floors);
        header.marker
    };
    disk.mark_unclean(marker).unwrap();
    disk.upgrade_format_for_floors().unwrap();
    assert_eq!(found(), Some(marker));
    disk.write_witness(9).unwrap();
    assert_eq!(found(), None);
    disk.without_fault().unwrap().mark_unclean(marker).unwrap();
    assert_eq!(found(), Some(marker));
    disk.without_fault().unwrap().unmark().unwrap();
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
    assert!(matches!(witness(&path), Err(MarksFileError::Damaged(_))));
}

#[test]
fn after_a_fault_nothing_is_written_any_more() {
    let (_folder, path) = made();
    let disk = MarksFile::open(&path).unwrap();
    disk.poison(&MarksFileError::Full("no room".into()));
    assert!(matches!(disk.write_witness(9), Err(MarksFileError::Full(_))));
    assert!(disk.sync_data().is_err());
    assert!(disk.write(0, b"x").is_err());
    assert!(disk.set_len(0).is_err());
    drop(disk);
    assert_eq!(witness(&path).unwrap(), 8);
}
