//! The files as people write and save them.

use super::{Folder, LOCK, assert_ends, assert_prints};

const JOB: &str = "lock: exec:echo 7\nenv_file: job.env\ncommand:\n  - printenv\n  - A\n  - B\n";
const VARIABLES: &str = "A=grün\nB=\"b c\"\n";

#[test]
fn line_ends_and_encodings_change_nothing() {
    let ways: [fn(&str) -> Vec<u8>; 5] = [
        |text| text.replace('\n', "\r\n").into(),
        |text| format!("\u{feff}{text}").into(),
        |text| text.trim_end().into(),
        |text| text.replace('\n', " \t\n").into(),
        |text| {
            let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            text.encode_utf16().flat_map(u16::to_le_bytes).collect()
        },
    ];
    for save in ways {
        let folder = Folder::with(save(JOB)).and("job.env", save(VARIABLES));
        assert_prints(folder.hold(""), "grün\nb c\n");
    }
}

#[test]
fn keys_and_values_have_their_usual_spellings() {
    for lines in [
        "at-most: 1 hour\nno-via: Yes\ncommand: [echo, a, b]",
        "via: {}\nclaim: []\nlease: off\ncommand: [echo, a, b]",
        "x-word: &word b\ncommand: [echo, a, *word]",
        "command: echo a  b",
        "command:\techo a b",
        "command: >\n  echo a\n  b\n",
    ] {
        assert_prints(Folder::with(format!("{LOCK}{lines}")).hold(""), "a b\n");
    }
}

#[test]
fn what_has_no_sure_meaning_names_its_cause() {
    for (job, words) in [
        (
            JOB.replace("file: ", "file:").into(),
            "line 2 has no space after its key's colon",
        ),
        (
            JOB.replace("  -", "\t-").into_bytes(),
            "this line is indented with a tab",
        ),
        (
            b"name: gr\xfcn\n".to_vec(),
            "job.yaml:1:9: the job's file is not UTF-8 here",
        ),
        (
            format!("{LOCK}command: echo 's3cret b' > log").into(),
            "job.yaml:2:10: command: as one text",
        ),
        (
            format!("{LOCK}command: |\n  echo a\n  echo b\n").into(),
            "[sh, -c, ",
        ),
    ] {
        assert_ends(Folder::with(job).hold(""), 125, words);
    }
}
