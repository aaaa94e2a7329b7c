//! Hashes the data of a write while it streams through `fencegate hold`, on its way from the user's command to a gate.
//! So `--exact` can recognise that the command has sent a failed write again, without keeping its bytes.
//!
//! A write may be cut off in the middle. Hashes of prefixes then show whether a later write begins in the same way.

use std::hash::{Hash, Hasher};

use siphasher::sip::SipHasher13;

use super::request::WriteFingerprint;

/// A piece of a write in the newest request. A request can have several writes, and data can still come after its
/// response.
#[derive(Clone, Copy, Debug)]
pub(in crate::hold) enum WritePart<'d> {
    /// Begins a write. The hash covers all that precedes the data, such as a statement's text.
    Head(WriteFingerprint),
    Data(&'d [u8]),
    /// Ends a write. A write without this part was cut off.
    End,
    /// The request only prepares a write with this head. If it fails, the client may never send the values.
    Prepared(WriteFingerprint),
}

/// An incremental hash that doesn't depend on how its input is split.
#[derive(Clone, Default)]
pub(in crate::hold) struct StreamHasher(SipHasher13);

/// The hashes of a write's data, as far as it has arrived.
pub(super) struct WriteContent {
    pub(super) head: WriteFingerprint,
    pub(super) len: u64,
    digest: StreamHasher,
    /// The hashes at the length 0, and at each power of two from [`CHECKPOINT_MIN`] on.
    checkpoints: Vec<WriteFingerprint>,
    /// The lengths at which earlier writes with this head were cut off, in ascending order.
    cuts: Vec<u64>,
    /// This write's hashes at the lengths in `cuts`.
    at_cuts: Vec<WriteFingerprint>,
}

impl StreamHasher {
    pub(in crate::hold) fn of(bytes: &[u8]) -> StreamHasher {
        let mut digest = StreamHasher::default();
        digest.add(bytes);
        digest
    }

    pub(in crate::hold) fn add(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    pub(in crate::hold) fn fingerprint(&self) -> WriteFingerprint {
        WriteFingerprint(self.0.finish())
    }
}

impl WriteContent {
    pub(super) fn new(head: WriteFingerprint, cuts: Vec<u64>) -> WriteContent {
        let mut digest = StreamHasher::default();
        head.hash(&mut digest.0);
        WriteContent {
            head,
            len: 0,
            checkpoints: vec![digest.fingerprint()],
            digest,
            cuts,
            at_cuts: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            let checkpoint = (self.len + 1).next_power_of_two().max(CHECKPOINT_MIN);
            let cut = self.cuts.get(self.at_cuts.len()).copied().unwrap_or(u64::MAX);
            let room = usize::try_from(checkpoint.min(cut) - self.len).unwrap_or(usize::MAX);
            let (piece, rest) = data.split_at(room.min(data.len()));
            self.digest.add(piece);
            self.len += piece.len() as u64;
            if self.len == checkpoint {
                self.checkpoints.push(self.fingerprint());
            }
            if self.len == cut {
                self.at_cuts.push(self.fingerprint());
            }
            data = rest;
        }
    }

    pub(super) fn fingerprint(&self) -> WriteFingerprint {
        self.digest.fingerprint()
    }

    pub(super) fn last_checkpoint(&self) -> WriteFingerprint {
        *self.checkpoints.last().expect("the length 0 has one")
    }

    /// The hashes of this write's prefixes. They are compared with earlier writes that were cut off.
    pub(super) fn into_prefixes(mut self) -> Vec<WriteFingerprint> {
        self.checkpoints.append(&mut self.at_cuts);
        self.checkpoints
    }
}

const CHECKPOINT_MIN: u64 = 256;
