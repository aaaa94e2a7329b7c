//! An export that went through an editor, git or PowerShell is imported whole, and a changed one is refused.

use crate::stores::configured_store::{ConfiguredStore, SETTLE};
use crate::stores::ledger::{change, open_with, raise};

#[test]
fn an_export_is_read_in_each_encoding_and_its_checksum_still_covers_the_content() {
    let from = ConfiguredStore::new();
    from.fill(SETTLE, true);
    // In UTF-16, these letters have the byte of a line feed.
    change(
        &open_with(&from.folder(), SETTLE).unwrap().ledger,
        raise("Ċਊ😀", 1),
    )
    .unwrap();
    let clean = from.run_ok(&["export"]);
    fn windows(text: &str) -> String {
        format!("\u{feff}{}", text.replace('\n', "\r\n"))
    }
    let spellings: [fn(&str) -> Vec<u8>; 8] = [
        |text| text.replace('\n', "\r\n").into(),
        |text| text.replace('\n', " \n\n").into(),
        |text| text.trim_end().into(),
        |text| format!("{text}\n").into(),
        |text| windows(text).into(),
        |text| windows(text).encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| windows(text).encode_utf16().flat_map(u16::to_be_bytes).collect(),
        |text| {
            windows(text)
                .chars()
                .flat_map(|c| u32::from(c).to_le_bytes())
                .collect()
        },
    ];
    for spell in spellings {
        let to = ConfiguredStore::new();
        to.write("changed", spell(&clean.replacen("\"5\"", "\"4\"", 1)));
        let (said, _) = to.run_refused(&["import", "changed"]);
        assert!(said.contains("checksum"), "{said}");
        to.write("export", spell(&clean));
        to.run_ok(&["import", "export"]);
        assert_eq!(to.contents().marks, from.contents().marks);
    }
}
