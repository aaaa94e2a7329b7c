//! Turns the bucket and the key of an S3 request into the path that rules see: `/BUCKET/KEY`.
//!
//! A store decodes the whole path, so `%2F` is a slash. A backslash is a slash only for some stores. Some stores drop
//! empty segments or control characters. So the first such segment ends the path's *firm* segments, which all stores
//! read alike, and begins its *tail*, which no rule compares (see `url/path.rs`). Some stores keep objects as files, so
//! `.` and `..` are refused, also between backslashes.

use super::super::PathStrictness;
use super::super::path::{
    BackslashMode, NOT_UTF8, PathSegments, PathTail, check_segment, is_plain, percent_decoded,
};
use super::S3Domains;

impl S3Domains {
    /// Reads the path of the object that a request names into `into`. Returns the host without the bucket's name, and
    /// whether the request names only a bucket.
    pub(in crate::decide::rules::http) fn locate<'h>(
        &self,
        host: &'h str,
        path: &str,
        into: &mut PathSegments,
    ) -> Option<(&'h str, bool)> {
        let address = self.read(host).ok()?;
        into.read_target(address.bucket, path, PathStrictness::Lenient)
            .ok()?;
        Some((address.host, into.is_bucket()))
    }
}

impl PathSegments {
    /// Reads the path of a request. `bucket` is the bucket in the request's host name, if any.
    #[inline]
    pub(super) fn read_target(
        &mut self,
        bucket: Option<&str>,
        path: &str,
        paths: PathStrictness,
    ) -> Result<(), &'static str> {
        if !path.starts_with('/') {
            return Err("the target is not a path that starts with a slash");
        }
        self.text.clear();
        if let Some(bucket) = bucket {
            self.text.push('/');
            self.text.push_str(bucket);
        }
        if is_plain(path.as_bytes()) {
            self.text.push_str(path);
            return self.split(paths, usize::MAX);
        }
        let bucket_end = path[1..].find('/').map_or(path.len(), |at| at + 1);
        if bucket.is_none() && path[..bucket_end].to_ascii_lowercase().contains("%2f") {
            return Err(INVALID_BUCKET);
        }
        self.push_decoded(path, paths == PathStrictness::Lenient)?;
        self.check_and_split(paths)
    }

    /// Reads the source of a copy: `BUCKET/KEY`, percent-encoded, with or without a slash before it.
    pub(super) fn read_source(&mut self, source: &str, paths: PathStrictness) -> Result<(), &'static str> {
        self.text.clear();
        // Some SDKs encode all slashes here, and some clients leave spaces unencoded.
        self.push_decoded(&source.replace(' ', "%20"), true)?;
        if !self.text.starts_with('/') {
            self.text.insert(0, '/');
        }
        self.check_and_split(paths)
    }

    /// Reads a key that is not encoded.
    pub(super) fn read_key(
        &mut self,
        bucket: &str,
        key: &str,
        paths: PathStrictness,
    ) -> Result<(), &'static str> {
        self.text.clear();
        self.text.extend(["/", bucket, "/", key]);
        self.check_and_split(paths)
    }

    /// Whether the path names a bucket, and no key.
    pub(super) fn is_bucket(&self) -> bool {
        self.count() == 1 && self.tail.is_none()
    }

    /// Whether the key ends with a slash. Tools make such objects to stand for a folder.
    pub(super) fn is_folder_marker(&self) -> bool {
        self.count() > 1 && self.tail.is_none() && self.text.ends_with('/')
    }

    /// Makes the path stand for all keys that lie up to `depth` segments below its firm segments.
    pub(super) fn descend(&mut self, depth: usize) {
        self.tail = Some(PathTail {
            min_segments: 1,
            max_segments: depth,
        });
    }

    fn push_decoded(&mut self, path: &str, allows_slash: bool) -> Result<(), &'static str> {
        self.decoded.clear();
        for byte in percent_decoded(path) {
            self.decoded
                .push(match byte.ok_or("the path has a bad percent-encoding")? {
                    (b'#' | b'?' | b' ', false) => {
                        return Err("the path has a character that must be encoded");
                    }
                    (b'/', true) if !allows_slash => return Err("the path has an encoded slash (%2F)"),
                    (byte, _) => byte,
                });
        }
        self.text += std::str::from_utf8(&self.decoded).map_err(|_| NOT_UTF8)?;
        Ok(())
    }

    fn check_and_split(&mut self, paths: PathStrictness) -> Result<(), &'static str> {
        if self.text.contains('\\') {
            self.handle_backslash();
        }
        let is_control = |c: char| c.is_ascii_control();
        let first_control = self.text.find(is_control);
        if first_control.is_some() && (paths == PathStrictness::Strict || self.text.contains('\0')) {
            return Err("the key has a control character");
        }
        let mut parts = self.text.split(['/', '\\']);
        if parts.any(|part| matches!(part.trim_matches(is_control), "." | "..")) {
            return Err("the key has a . or .. segment");
        }
        self.split(paths, first_control.unwrap_or(usize::MAX))
    }

    #[cold]
    /// Records that the key has a backslash. In the mode `Slashes`, turns backslashes into slashes and merges repeated
    /// slashes.
    fn handle_backslash(&mut self) {
        if self.backslashes != BackslashMode::Slashes {
            self.backslashes = BackslashMode::Seen;
            return;
        }
        let mut before = ' ';
        self.text = self.text.replace('\\', "/");
        self.text
            .retain(|c| std::mem::replace(&mut before, c) != '/' || c != '/');
    }

    /// Splits the text into segments. The segment with the control character at `first_control` begins the tail.
    #[inline]
    fn split(&mut self, paths: PathStrictness, first_control: usize) -> Result<(), &'static str> {
        if self.text.ends_with("__XLDIR__") {
            return Err("MinIO takes a key that ends with __XLDIR__ for one that ends with a slash");
        }
        self.firm.clear();
        self.tail = None;
        self.is_key = true;
        let bytes = self.text.as_bytes();
        let mut start = 1;
        for end in memchr::memchr_iter(b'/', bytes).skip(1).chain([bytes.len()]) {
            let is_empty = start == end;
            if is_empty && end == bytes.len() && self.tail.is_none() {
                break;
            }
            // For a store that reads a backslash as a slash, a ; behind it is an ordinary character.
            if (!is_empty || paths == PathStrictness::Strict || self.firm.is_empty())
                && self.backslashes != BackslashMode::Slashes
            {
                check_segment(&bytes[start..end])?;
            }
            if is_empty || first_control < end || self.tail.is_some() {
                let tail = self.tail.get_or_insert_default();
                tail.min_segments += usize::from(!is_empty);
                tail.max_segments += 1;
            } else {
                self.firm.push(start..end);
            }
            start = end + 1;
        }
        // Only plain bucket names pass: Ceph, for example, treats `:lake` and `tenant:lake` as the bucket `lake`. `$`
        // is allowed because Apache Arrow requests a bucket with `$`, and recognises the kind of store by the error.
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'$');
        match self.text == "/" || !self.firm.is_empty() && self.at(0).bytes().all(is_plain) {
            true => Ok(()),
            false => Err(INVALID_BUCKET),
        }
    }
}

const INVALID_BUCKET: &str = "a bucket's name can only have letters, digits, dots, hyphens and underscores";
