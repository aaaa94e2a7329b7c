//! Tests that a pipeline gives the same verdict whether it is reported as one unparsed series, or as single requests.

use super::*;

/// Each request is one byte: 0 for a read, or else the key and the data of a write.
struct Bytes;

impl SeriesParser for Bytes {
    fn request(&self, bytes: &[u8]) -> JobRequest {
        match bytes[0] {
            0 => read(),
            key => write(&char::from(b'a' + key % 3).to_string().repeat(key.into())),
        }
    }

    fn parts(&self, bytes: &[u8], on_part: &mut dyn FnMut(WritePart<'_>)) {
        [
            WritePart::Head(WriteFingerprint::of("SET")),
            WritePart::Data(bytes),
            WritePart::End,
        ]
        .into_iter()
        .for_each(on_part);
    }
}

/// A job with two connections, which reports its pipelines as series or as single requests.
struct Pipelines {
    job: Job,
    has_series: bool,
    /// The connections, each with the number of its unanswered requests.
    connections: [(JobConnectionId, usize); 2],
    dice: u64,
}

impl Pipelines {
    fn play(seed: u64, strictness: Strictness, has_series: bool) -> JobReview {
        let mut job = Job::with(strictness);
        job.pass(Some(FencingStatus::Ok));
        let mut pipelines = Pipelines {
            connections: [(); 2].map(|()| (job.connect(1), 0)),
            job,
            has_series,
            dice: seed,
        };
        for _ in 0..pipelines.roll(14) {
            let which = pipelines.roll(2);
            pipelines.step(which);
        }
        for which in 0..2 {
            pipelines.send(which, 40);
            pipelines.succeed(which, pipelines.connections[which].1);
        }
        pipelines.job.end(true)
    }

    fn roll(&mut self, sides: usize) -> usize {
        self.dice = WriteFingerprint::of(self.dice).0;
        self.dice as usize % sides
    }

    fn step(&mut self, which: usize) {
        let waiting;
        (self.job.connection, waiting) = self.connections[which];
        match self.roll(10) {
            _ if waiting == 0 => self.send(which, 8),
            0..3 => self.send(which, 8),
            3..7 => {
                let count = 1 + self.roll(waiting);
                self.succeed(which, count);
            }
            7 | 8 => {
                let outcomes = [
                    RequestOutcome::Unavailable,
                    RequestOutcome::Refused(refused("draining")),
                ];
                let outcome = outcomes[self.roll(2)].clone();
                self.job.record(ConnectionEvent::Finished(outcome));
                self.connections[which].1 -= 1;
            }
            _ => {
                let is_reset = self.roll(2) == 0;
                self.job.cut(is_reset);
                self.connections[which] = (self.job.connect(1), 0);
            }
        }
    }

    fn send(&mut self, which: usize, count_max: usize) {
        let bytes: Vec<u8> = (0..=self.roll(count_max)).map(|_| self.roll(7) as u8).collect();
        let id = self.connections[which].0;
        let now = self.job.wait(1);
        self.connections[which].1 += bytes.len();
        let judge = &mut self.job.judge;
        if self.has_series {
            let ends = (1..=bytes.len() as u32).collect();
            let reader = Box::new(Bytes);
            return judge.record_series(id, RequestSeries { bytes, ends, reader }, now);
        }
        for request in bytes.chunks(1) {
            judge.record(id, ConnectionEvent::Sent(Bytes.request(request)), now);
            if request != [0] {
                Bytes.parts(request, &mut |part| judge.record_part(id, part, now));
            }
        }
    }

    fn succeed(&mut self, which: usize, count: usize) {
        let id = self.connections[which].0;
        let now = self.job.wait(1);
        self.connections[which].1 -= count;
        match self.has_series {
            true => self.job.judge.record_done(id, count, now),
            false => (0..count).for_each(|_| {
                _ = self
                    .job
                    .judge
                    .record(id, ConnectionEvent::Finished(RequestOutcome::Done), now)
            }),
        }
    }
}

#[test]
fn a_series_gives_the_verdict_of_its_single_requests() {
    // Of several failures from the same moment, any can be the cause.
    let summary = |review: JobReview| {
        let has_succeeded = review
            .verdict()
            .objection(review.strictness != Strictness::Lenient)
            .is_none();
        (has_succeeded, review.unrepeated().count())
    };
    for strictness in [Strictness::Lenient, Strictness::Strict, Strictness::Exact] {
        let mut failures = 0;
        for seed in 0..500 {
            let [single, series] =
                [false, true].map(|route| summary(Pipelines::play(seed, strictness, route)));
            assert_eq!(series, single, "{strictness:?}, seed {seed}");
            failures += usize::from(!single.0);
        }
        assert!((1..450).contains(&failures), "{strictness:?}: {failures}");
    }
}
