//! Keeps the details of the current request that the log needs: its method, the start of its path, and the holder and
//! lock that its client names. The request's headers may already be dropped when a refusal is logged.
//!
//! Every request is recorded here, so the copies go into buffers that the requests of a connection reuse.

use crate::base::field::is_named;
use crate::observe::statement::RawStatement;
use crate::wire::http1::RequestHead;

/// The method and the path of the current request, truncated to fit a fixed buffer.
#[derive(Clone, Debug)]
pub(super) struct RequestLogInfo {
    text: [u8; METHOD_BYTES_MAX + PATH_BYTES_MAX],
    /// The lengths of the method and of the path in `text`.
    method: usize,
    path: usize,
    /// The bucket of S3, if the request has it in its host name.
    bucket: String,
    /// The holder and the lock that the client has named.
    pub(super) stated: RawStatement,
}

const METHOD_BYTES_MAX: usize = 24;
const PATH_BYTES_MAX: usize = 168;
/// The end of a text that was too long.
const ELLIPSIS: &str = "…";

impl Default for RequestLogInfo {
    fn default() -> Self {
        RequestLogInfo {
            text: [0; METHOD_BYTES_MAX + PATH_BYTES_MAX],
            method: 0,
            path: 0,
            bucket: String::new(),
            stated: RawStatement::default(),
        }
    }
}

impl RequestLogInfo {
    /// Notes the method and the path of a request.
    pub(super) fn record(&mut self, method: &str, path: &str) {
        let (of_method, of_path) = self.text.split_at_mut(METHOD_BYTES_MAX);
        self.method = put(of_method, method);
        self.path = put(of_path, path);
    }

    /// Records the fields `Fencing-Holder` and `Fencing-Lock`. If a field is repeated, the last one counts.
    pub(super) fn record_stated(&mut self, head: &RequestHead<'_, '_>) {
        for field in head.fields {
            if is_named(field.name, b"fencing-holder") {
                self.stated.set_holder(field.value.trim_ascii());
            } else if is_named(field.name, b"fencing-lock") {
                self.stated.set_lock(field.value.trim_ascii());
            }
        }
    }

    /// Forgets the request, before the head of the next one is read.
    pub(super) fn clear(&mut self) {
        self.method = 0;
        self.path = 0;
        self.bucket.clear();
        self.stated.clear();
    }

    pub(super) fn record_bucket(&mut self, bucket: &str) {
        self.bucket
            .push_str(&bucket[..bucket.floor_char_boundary(PATH_BYTES_MAX)]);
    }

    pub(super) fn bucket(&self) -> Option<&str> {
        Some(&*self.bucket).filter(|bucket| !bucket.is_empty())
    }

    /// The method; `None` if no head was read.
    pub(super) fn method(&self) -> Option<&str> {
        text(&self.text[..self.method])
    }

    /// The path; `None` if no head was read.
    pub(super) fn path(&self) -> Option<&str> {
        text(&self.text[METHOD_BYTES_MAX..][..self.path])
    }
}

/// Copies as much of the text as has room, and gives the length of the copy.
fn put(room: &mut [u8], text: &str) -> usize {
    if text.len() <= room.len() {
        room[..text.len()].copy_from_slice(text.as_bytes());
        return text.len();
    }
    let end = text.floor_char_boundary(room.len() - ELLIPSIS.len());
    room[..end].copy_from_slice(&text.as_bytes()[..end]);
    room[end..end + ELLIPSIS.len()].copy_from_slice(ELLIPSIS.as_bytes());
    end + ELLIPSIS.len()
}

fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::{METHOD_BYTES_MAX, PATH_BYTES_MAX, RequestLogInfo};

    #[test]
    fn a_text_without_room_is_cut_between_two_characters_and_ends_with_an_ellipsis() {
        let mut line = RequestLogInfo::default();
        assert_eq!((line.method(), line.path()), (None, None));
        line.record("PUT", "/a/b");
        assert_eq!((line.method(), line.path()), (Some("PUT"), Some("/a/b")));
        for shift in 0..4 {
            let long = "/".repeat(shift) + &"é€".repeat(100);
            line.record(&"M".repeat(99), &long);
            let method = line.method().unwrap();
            let path = line.path().unwrap();
            assert!(method.len() <= METHOD_BYTES_MAX && path.len() <= PATH_BYTES_MAX);
            let kept = path.strip_suffix('…').unwrap();
            assert!(
                long.starts_with(kept) && kept.len() > PATH_BYTES_MAX - 8,
                "{path}"
            );
            assert!(method.ends_with('…'));
        }
        line.clear();
        assert_eq!((line.method(), line.path()), (None, None));
    }
}
