//! The reference model for the random tests of the verdict. It knows what has really become of each write of a job, and
//! shares no code with the judge.

#[derive(Default, Debug)]
pub(super) struct Model {
    /// In the order of their sending.
    pub(super) writes: Vec<(Write, State)>,
    /// The commands whose latest login has failed.
    pub(super) locked_out: Vec<usize>,
    /// The latest bytes of plain TCP were lost.
    pub(super) lacks_bytes: bool,
    pub(super) was_stale: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) command: usize,
    pub(super) key: &'static str,
    pub(super) data: [u8; 2],
    /// How much of the data the client has sent.
    pub(super) sent: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// The initial state of each write.
    Lost,
    /// The store has committed it, or has answered it with an error of its own.
    Reached,
    GivenUp,
}

impl Model {
    /// Whether the job deserves exit code 0.
    pub(super) fn is_complete(&self) -> bool {
        let is_repeated = |(index, lost): (usize, Write)| {
            let mut later = self.writes[index..].iter();
            later.any(|(write, state)| *state == State::Reached && write.repeats(lost))
        };
        self.lost().all(is_repeated) && self.locked_out.is_empty() && !self.lacks_bytes && !self.was_stale
    }

    pub(super) fn lost(&self) -> impl Iterator<Item = (usize, Write)> {
        let all = self.writes.iter().enumerate();
        all.filter_map(|(index, (write, state))| (*state == State::Lost).then_some((index, *write)))
    }

    pub(super) fn set(&mut self, writes: &[usize], state: State) {
        for index in writes {
            self.writes[*index].1 = state;
        }
    }
}

impl Write {
    pub(super) fn is_whole(self) -> bool {
        self.sent == self.data.len()
    }

    fn repeats(self, lost: Write) -> bool {
        self.key == lost.key
            && self.data.starts_with(&lost.data[..lost.sent])
            && (lost.is_whole() || self.command == lost.command)
    }
}
