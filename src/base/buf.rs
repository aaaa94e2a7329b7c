//! The byte buffer of connections. It is filled at its end and consumed from its front.
//!
//! An empty buffer can return its memory to a pool. Each core (that is, each worker thread) has its own pool of
//! such spare memory, so idle connections need none.

use std::cell::RefCell;

/// The initial size of a buffer. A buffer grows only if its connection needs more.
pub(crate) const BUF_MIN: usize = 8 * 1024;
/// The largest size of a buffer for a body. A smaller one makes long downloads slower. With a larger one, a
/// client that reads nothing would take more than 256 KiB, the buffers of TLS included.
pub(crate) const BUF_MAX: usize = 160 * 1024;

thread_local! {
    /// Memory that the connections of one core share. So an idle connection holds none, and a busy one gets
    /// memory that is still in the processor's cache.
    static BUFFER_POOL: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// How many spare buffers a core keeps.
const POOLED_BUFFERS_MAX: usize = 256;
/// A buffer that has grown is kept only while there are fewer spare ones than this.
const POOLED_LARGE_BUFFERS_MAX: usize = 8;

/// Bytes that were received and are not consumed yet.
#[derive(Debug, Default)]
pub struct ByteBuf {
    data: Vec<u8>,
    start: usize,
}

impl ByteBuf {
    /// The bytes that are not consumed yet.
    #[must_use]
    pub fn filled(&self) -> &[u8] {
        &self.data[self.start..]
    }

    /// The bytes that are not consumed yet, for changes in place.
    pub(crate) fn filled_mut(&mut self) -> &mut [u8] {
        &mut self.data[self.start..]
    }

    /// The number of bytes that are not consumed yet.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.data.len() - self.start
    }

    /// Whether all bytes are consumed.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the memory has no room at its end.
    #[must_use]
    pub(crate) fn is_full(&self) -> bool {
        self.data.len() == self.data.capacity()
    }

    /// Removes `n` bytes from the front.
    pub(crate) fn consume(&mut self, n: usize) {
        debug_assert!(n <= self.len());
        self.start += n;
        if self.start == self.data.len() {
            self.clear();
        }
    }

    /// Removes all bytes and keeps the memory.
    pub fn clear(&mut self) {
        self.data.clear();
        self.start = 0;
    }

    /// The vector to append to. Consumed bytes are dropped once they outnumber the unconsumed ones, so that a
    /// buffer which is never empty doesn't grow for ever.
    pub fn end(&mut self) -> &mut Vec<u8> {
        if self.start > self.len() {
            self.drop_consumed();
        }
        &mut self.data
    }

    fn drop_consumed(&mut self) {
        self.data.drain(..self.start);
        self.start = 0;
    }

    /// The vector to read into, and the free space at its end: at least a quarter of [`BUF_MIN`]. A full buffer
    /// doubles, up to `max` bytes.
    #[inline]
    pub(crate) fn room(&mut self, max: usize) -> (&mut Vec<u8>, usize) {
        if self.data.capacity() - self.data.len() < BUF_MIN / 4 {
            self.make_room(max);
        }
        let room = self.data.capacity() - self.data.len();
        (&mut self.data, room)
    }

    fn make_room(&mut self, max: usize) {
        self.drop_consumed();
        if self.data.capacity() - self.data.len() < BUF_MIN / 4 {
            let wanted = (self.data.capacity() * 2).clamp(BUF_MIN, max.max(BUF_MIN));
            self.data
                .reserve_exact(wanted.saturating_sub(self.data.len()).max(BUF_MIN / 4));
        }
    }

    /// Doubles an empty buffer, up to `max` bytes. Call this after a read has filled the buffer completely.
    pub(crate) fn grow_for_a_stream(&mut self, max: usize) {
        if self.is_empty() && self.data.capacity() < max {
            let wanted = (self.data.capacity() * 2).clamp(BUF_MIN, max);
            self.data = Vec::with_capacity(wanted);
            self.start = 0;
        }
    }

    /// The size of the buffer's memory in bytes.
    #[must_use]
    pub(crate) fn capacity(&self) -> usize {
        self.data.capacity()
    }

    /// Takes memory from this core's pool, if the buffer has no memory.
    #[inline]
    pub(crate) fn take_spare(&mut self) {
        self.take_spare_up_to(BUF_MAX);
    }

    /// Like [`ByteBuf::take_spare`], but takes no memory that is larger than `max` bytes.
    #[inline]
    pub(crate) fn take_spare_up_to(&mut self, max: usize) {
        if self.capacity() == 0 {
            let room = BUFFER_POOL.with_borrow_mut(|spare| {
                let latest = spare.iter().rposition(|room| room.capacity() <= max);
                latest.map(|at| spare.swap_remove(at))
            });
            self.put_room(room.unwrap_or_else(|| Vec::with_capacity(BUF_MIN)));
        }
    }

    /// Returns the memory of an empty buffer to this core's pool. A buffer that holds bytes keeps its memory.
    #[inline]
    pub(crate) fn release(&mut self) {
        if self.capacity() > 0 && self.is_empty() {
            return_to_pool(self.take_room());
        }
    }

    /// Like [`ByteBuf::release`], but a buffer that has grown to at most [`BUF_MAX`] keeps its memory. Its connection
    /// will probably need that size again, whereas the pool might give the memory to a connection that needs one byte.
    #[inline]
    pub(crate) fn release_unless_grown(&mut self) {
        if !(BUF_MIN + 1..=BUF_MAX).contains(&self.capacity()) {
            self.release();
        }
    }

    /// Frees the unused memory of a buffer that has grown beyond [`BUF_MAX`].
    pub(crate) fn shrink(&mut self) {
        if self.capacity() > BUF_MAX {
            self.data = self.filled().to_vec();
            self.start = 0;
        }
    }

    /// Takes the memory out of an empty buffer.
    pub(crate) fn take_room(&mut self) -> Vec<u8> {
        debug_assert!(self.is_empty());
        self.start = 0;
        std::mem::take(&mut self.data)
    }

    /// Gives memory to a buffer that has none.
    pub(crate) fn put_room(&mut self, room: Vec<u8>) {
        debug_assert!(self.data.capacity() == 0 && room.is_empty());
        self.data = room;
        self.start = 0;
    }
}

fn return_to_pool(mut room: Vec<u8>) {
    let spare_max = match room.capacity() {
        ..=BUF_MIN => POOLED_BUFFERS_MAX,
        large if large <= BUF_MAX => POOLED_LARGE_BUFFERS_MAX,
        _ => 0,
    };
    room.clear();
    BUFFER_POOL.with_borrow_mut(|spare| {
        if spare.len() < spare_max {
            spare.push(room);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::{BUF_MAX, BUF_MIN, ByteBuf};

    #[test]
    fn bytes_come_out_as_they_went_in_across_compaction_and_growth() {
        let mut buf = ByteBuf::default();
        let mut put = 0u32;
        let mut took = 0u32;
        for step in 0..2_000 {
            let (end, room) = buf.room(BUF_MAX);
            assert!(room >= BUF_MIN / 4);
            for _ in 0..room.min(1 + step % 700) {
                end.push(put as u8);
                put += 1;
            }
            let take = buf.len().min(step % 650);
            for byte in &buf.filled()[..take] {
                assert_eq!(*byte, took as u8);
                took += 1;
            }
            buf.consume(take);
        }
        assert_eq!(buf.len() as u32, put - took);
    }

    #[test]
    fn what_is_never_empty_does_not_grow_for_ever() {
        let mut buf = ByteBuf::default();
        for n in 0..10_000u32 {
            buf.end().extend_from_slice(&[n as u8; 100]);
            if n > 3 {
                assert_eq!(buf.filled()[0], (n - 4) as u8);
                buf.consume(100);
            }
        }
        assert!(buf.capacity() < 4_000, "{}", buf.capacity());
    }

    #[test]
    fn grown_memory_does_not_go_to_the_next_connection() {
        for (size, kept) in [(BUF_MIN, 0), (BUF_MAX, BUF_MAX), (BUF_MAX + 1, 0)] {
            let mut first = ByteBuf::default();
            let mut next = ByteBuf::default();
            first.put_room(Vec::with_capacity(size));
            first.release_unless_grown();
            next.take_spare();
            assert_eq!((first.capacity(), next.capacity()), (kept, BUF_MIN));
        }
    }

    #[test]
    fn a_buffer_with_a_small_share_leaves_large_memory_to_others() {
        let [mut large, mut small] = [ByteBuf::default(), ByteBuf::default()];
        large.put_room(Vec::with_capacity(BUF_MAX));
        large.release();
        small.take_spare_up_to(BUF_MIN);
        large.take_spare();
        assert_eq!((small.capacity(), large.capacity()), (BUF_MIN, BUF_MAX));
    }

    #[test]
    fn a_stream_gets_the_largest_size_and_no_more() {
        let mut buf = ByteBuf::default();
        for _ in 0..20 {
            buf.grow_for_a_stream(BUF_MAX);
        }
        assert_eq!(buf.capacity(), BUF_MAX);
    }
}
