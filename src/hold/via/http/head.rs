//! The head (the first line and the header fields) of an HTTP request or response. It is kept as raw lines, so that
//! `hold` can edit single fields while it relays between the user's command and a gate.
//!
//! A line that is not edited is forwarded byte for byte, even a malformed one. So the gate checks what the client has
//! really sent.

use super::names::UrlTranslator;

pub(super) struct RawHttpHead {
    /// The first line, with the empty lines before it.
    start: Vec<u8>,
    /// Each line with its end, and with the lines that continue it. The last one is the empty line.
    lines: Vec<Vec<u8>>,
}

impl RawHttpHead {
    pub(super) fn read(bytes: &[u8]) -> RawHttpHead {
        let mut start = Vec::new();
        let mut lines = Vec::<Vec<u8>>::new();
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            match lines.last_mut() {
                None if start.trim_ascii().is_empty() => start.extend_from_slice(line),
                Some(last) if matches!(line[0], b' ' | b'\t') => last.extend_from_slice(line),
                Some(_) | None => lines.push(line.to_vec()),
            }
        }
        RawHttpHead { start, lines }
    }

    /// The bytes to send.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        [self.start.clone(), self.lines.concat()].concat()
    }

    /// The value of the first field with this name, if it is text.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        let (_, value) = self
            .fields()
            .find(|(other, _)| other.eq_ignore_ascii_case(name))?;
        str::from_utf8(value).ok()
    }

    /// The name and the value of each field.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.lines.iter().filter_map(|line| split(line))
    }

    /// Replaces the value of each field for which `change` returns one. `change` gets the name in lower case, and
    /// the value.
    pub(super) fn change(&mut self, mut change: impl FnMut(&str, &str) -> Option<String>) {
        for line in &mut self.lines {
            if let Some((name, value)) = split(line)
                && let Ok(value) = str::from_utf8(value)
                && let Some(value) = change(&name.to_ascii_lowercase(), value)
            {
                *line = format!("{name}: {value}\r\n").into_bytes();
            }
        }
    }

    fn remove(&mut self, name: &str) {
        let is_it = |line: &[u8]| split(line).is_some_and(|(other, _)| other.eq_ignore_ascii_case(name));
        self.lines.retain(|line| !is_it(line));
    }

    // ---- requests

    pub(super) fn method(&self) -> &str {
        self.word(0)
    }

    pub(super) fn target(&self) -> &str {
        self.word(1)
    }

    pub(super) fn is_absolute(&self) -> bool {
        !self.target().starts_with(['/', '*'])
    }

    /// The path, without a login before it and without the query. Both may be secret.
    pub(super) fn path(&self) -> &str {
        let target = self.target().split(['?', '#']).next().unwrap_or_default();
        match target.split_once("://").filter(|_| self.is_absolute()) {
            Some((_, rest)) => rest.find('/').map_or("/", |at| &rest[at..]),
            None => target,
        }
    }

    /// A description with the method and the path, and whether the method writes. A claim is a HEAD request that only
    /// presents the token. It counts with the method that its field `fencegate-claim` names.
    pub(super) fn describe(&self) -> (String, bool) {
        let claimed = self.field("fencegate-claim").filter(|_| self.method() == "HEAD");
        let method = claimed.unwrap_or(self.method());
        let path = self.path();
        let before = if claimed.is_some() { "the claim for " } else { "" };
        (format!("{before}{method} {path}"), !READS.contains(&method))
    }

    /// Removes all fields of this name, and adds one with `value` if that is given.
    pub(super) fn set(&mut self, name: &str, value: Option<&str>) {
        self.remove(name);
        let Some(new) = value else { return };
        // Remove the name from `Connection`, because the next hop would drop a field that is listed there.
        let is_it = |option: &str| option.trim().eq_ignore_ascii_case(name);
        self.change(|field, value| {
            let others: Vec<_> = value.split(',').filter(|option| !is_it(option)).collect();
            (field == "connection" && value.split(',').any(is_it)).then(|| others.join(",").trim().to_owned())
        });
        if !self.lines.is_empty() {
            self.lines.insert(0, format!("{name}: {new}\r\n").into_bytes());
        }
    }

    /// Puts the gate's name in place of the local port, wherever the gate or the store compare it with `Host`.
    pub(super) fn translate_to_gate(&mut self, names: &UrlTranslator) {
        if let Some(target) = names.to_gate(self.target()).filter(|_| self.is_absolute()) {
            let start = String::from_utf8_lossy(&self.start).replacen(self.target(), &target, 1);
            self.start = start.into_bytes();
        }
        // A rule of the gate can read the destination of a MOVE or COPY from any field, so all fields are translated.
        let has_two_places = matches!(self.method(), "MOVE" | "COPY");
        self.change(|name, value| match name {
            "host" => Some(names.gate_host().to_owned()),
            "if" => map_bracketed_urls(value, |url| names.to_gate(url)),
            "origin" | "referer" | "content-location" => names.to_gate(value),
            _ if has_two_places || name.contains("destination") => names.to_gate(value),
            _ => None,
        });
        if self.method() == "PROPFIND" {
            // The URLs in a compressed response could not be rewritten.
            self.remove("accept-encoding");
        }
    }

    /// The word of the first line with this index.
    fn word(&self, at: usize) -> &str {
        let word = self.start.trim_ascii().split(|byte| *byte == b' ').nth(at);
        word.and_then(|word| str::from_utf8(word).ok())
            .unwrap_or_default()
    }
}

/// Applies `change` to the URLs between `<` and `>`. `None` if none has changed.
pub(super) fn map_bracketed_urls(value: &str, change: impl Fn(&str) -> Option<String>) -> Option<String> {
    let pieces = value
        .split('<')
        .map(|piece| change(piece).unwrap_or_else(|| piece.to_owned()));
    Some(pieces.collect::<Vec<_>>().join("<")).filter(|changed| changed != value)
}

/// The name and the value of a field.
fn split(line: &[u8]) -> Option<(&str, &[u8])> {
    let (name, value) = line.split_at(memchr::memchr(b':', line)?);
    Some((str::from_utf8(name.trim_ascii()).ok()?, value[1..].trim_ascii()))
}

/// The default of a listener's `safe_methods`.
const READS: [&str; 6] = ["GET", "HEAD", "OPTIONS", "PROPFIND", "REPORT", "SEARCH"];
