//! `fencegate hold` tracks whether the writes of its job (the user's command) reach the store. This file is the fast
//! path for long pipelines. A *series* is a run of pipelined requests that is kept as raw bytes, and parsed only if the
//! verdict on the job's writes may need it.
//!
//! A successful request matters only as the repetition of a failed one. Usually none fails, and then most requests of
//! a series are never parsed. The verdict is the same as for single requests.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::content::WritePart;
use super::evidence::StrictEvidence;
use super::gate_tracker::GateTracker;
use super::repetitions::{CommandLineHash, RECENT_MAX};
use super::request::{JobRequest, SentRequest};
use super::transaction::TransactionTracker;
use super::writes::record_arrived;
use crate::base::Moment;

/// Whole requests that were sent together. Each is a read or a write by itself, outside a transaction, and names its
/// own target.
pub(in crate::hold) struct RequestSeries {
    pub(in crate::hold) bytes: Vec<u8>,
    /// Where each request ends.
    pub(in crate::hold) ends: Vec<u32>,
    pub(in crate::hold) reader: Box<dyn SeriesParser>,
}

/// Parses single requests of a [`RequestSeries`]. The protocol implements it.
pub(in crate::hold) trait SeriesParser: Send + Sync {
    fn request(&self, bytes: &[u8]) -> JobRequest;

    /// Passes each part of a write to `on_part`.
    fn parts(&self, bytes: &[u8], on_part: &mut dyn FnMut(WritePart<'_>));
}

/// A range of a series' requests that are not parsed yet.
pub(super) struct UnparsedRequests {
    series: Arc<RequestSeries>,
    indexes: Range<usize>,
    pub(super) at: Moment,
}

/// The latest requests of one route that have succeeded without being parsed, the oldest first.
#[derive(Default)]
pub(super) struct UnparsedSuccesses {
    all: VecDeque<UnparsedSuccess>,
    count: usize,
}

pub(super) struct UnparsedSuccess {
    pub(super) requests: UnparsedRequests,
    pub(super) gate: usize,
    pub(super) command: CommandLineHash,
}

impl UnparsedRequests {
    pub(super) fn new(series: RequestSeries, at: Moment) -> UnparsedRequests {
        UnparsedRequests {
            indexes: 0..series.ends.len(),
            series: Arc::new(series),
            at,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.indexes.len()
    }

    /// Takes at most `count` requests from the front.
    pub(super) fn take(&mut self, count: usize) -> UnparsedRequests {
        let start = self.indexes.start;
        self.indexes.start += count.min(self.len());
        UnparsedRequests {
            series: Arc::clone(&self.series),
            indexes: start..self.indexes.start,
            at: self.at,
        }
    }

    /// Parses the requests. Each comes with its bytes, for [`UnparsedRequests::parts`].
    pub(super) fn read(&self) -> impl Iterator<Item = (SentRequest, &[u8])> {
        let RequestSeries { bytes, ends, reader } = &*self.series;
        self.indexes.clone().map(|index| {
            let start = index.checked_sub(1).map_or(0, |before| ends[before]);
            let bytes = &bytes[start as usize..ends[index] as usize];
            let request = reader.request(bytes);
            (SentRequest { request, at: self.at }, bytes)
        })
    }

    /// Passes each part of a write to `on_part`. `bytes` must be a request that writes.
    pub(super) fn parts(&self, bytes: &[u8], on_part: &mut dyn FnMut(WritePart<'_>)) {
        self.series.reader.parts(bytes, on_part);
    }
}

impl UnparsedSuccesses {
    /// Adds successes, and drops the oldest beyond [`RECENT_MAX`]. The [`StrictEvidence`] would not remember more either.
    pub(super) fn push(&mut self, success: UnparsedSuccess) {
        while let Some(oldest) = self
            .all
            .pop_front_if(|oldest| self.count - oldest.requests.len() >= RECENT_MAX)
        {
            self.count -= oldest.requests.len();
        }
        self.count += success.requests.len();
        self.all.push_back(success);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Parses and records all these requests. Call this after a failure, because one of them may be its repetition.
    pub(super) fn replay(&mut self, gates: &mut [GateTracker], mut evidence: Option<&mut StrictEvidence>) {
        for success in std::mem::take(self).all {
            success.replay(&mut gates[success.gate], evidence.as_deref_mut());
        }
    }
}

impl UnparsedSuccess {
    pub(super) fn replay(&self, gate: &mut GateTracker, mut evidence: Option<&mut StrictEvidence>) {
        for (sent, bytes) in self.requests.read() {
            gate.record_response(&sent);
            let Some(evidence) = &mut evidence else { continue };
            let Some(write) = TransactionTracker::default().write_of(&sent) else {
                continue;
            };
            evidence.record_written(write);
            if let Some(repetitions) = &mut evidence.repetitions {
                let parts = |on_part: &mut dyn FnMut(WritePart<'_>)| self.requests.parts(bytes, on_part);
                record_arrived(&sent, parts, self.command, repetitions);
            }
        }
    }
}
