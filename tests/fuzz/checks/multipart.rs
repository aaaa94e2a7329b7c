//! The input is a multipart form with the boundary `XX`. Each value that a lenient store finds must be among the
//! gate's values. The input is also sent as a file, which must not disturb the field beside it.

use memchr::memmem;

use super::selection::{BodyFormat, BodyValue, body, check_other_uses, content_type, includes, select};

const LABEL: &[u8] = b"multipart/form-data; boundary=XX";

pub fn check(data: &[u8]) {
    check_other_uses(data, LABEL, BodyFormat::Form, "id");
    let fields = [content_type(LABEL)];
    if let Some(values) = select(&body(data, &fields), BodyFormat::Form, "id") {
        // The gate refuses a nested value. It decodes other character sets, which the simple reading doesn't.
        let found = leniently_read(data);
        let is_comparable =
            !values.contains(&BodyValue::Nested) && found.iter().all(|value| value.is_ascii());
        assert!(!is_comparable || includes(&values, &found));
    }
    check_as_file(data);
}

/// Takes any line that begins with the delimiter, a bare LF, and parts after the closing boundary.
fn leniently_read(form: &[u8]) -> Vec<Vec<u8>> {
    let form = [b"\n", form].concat();
    let starts: Vec<usize> = memmem::find_iter(&form, b"\n--XX").collect();
    let parts = starts.windows(2).map(|pair| &form[pair[0] + 1..pair[1]]);
    parts.filter_map(value_of_id).collect()
}

fn value_of_id(part: &[u8]) -> Option<Vec<u8>> {
    let mut lines = part.split_inclusive(|byte| *byte == b'\n');
    let head = lines
        .by_ref()
        .take_while(|line| !matches!(*line, b"\r\n" | b"\n"));
    let is_id = head.filter(|line| names_id(line)).count() > 0;
    let mut value = lines.collect::<Vec<_>>().concat();
    value.pop_if(|last| *last == b'\r');
    is_id.then_some(value)
}

fn names_id(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line).to_ascii_lowercase();
    let mut pieces = line.split(';').skip(1).map(str::trim_ascii);
    line.contains("content-disposition:") && pieces.any(|piece| ["name=id", "name=\"id\""].contains(&piece))
}

fn check_as_file(file: &[u8]) {
    if memmem::find(file, b"--YY").is_some() {
        return;
    }
    let before = b"--YY\r\nContent-Disposition: form-data; name=f; filename=f\r\n\r\n";
    let after = b"\r\n--YY\r\nContent-Disposition: form-data; name=id\r\n\r\n7\r\n--YY--\r\n";
    let form = [before, file, after].concat();
    let fields = [content_type(b"multipart/form-data; boundary=YY")];
    assert_eq!(
        select(&body(&form, &fields), BodyFormat::Form, "id"),
        Some(vec![BodyValue::Text("7".into())])
    );
}
