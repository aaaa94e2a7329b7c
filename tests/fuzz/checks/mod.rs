//! Checks that must hold for any input. Each file has one check: a function of bytes that panics on a
//! failure. `tests/fuzz` runs the checks on the seeds and on mutations of them, and `.ci/fuzz` runs them
//! under libFuzzer. They use only the public interface of the crate, except for `login.rs` and `selection.rs`.

pub mod aws_chunked;
pub mod codec_request;
pub mod codec_response;
pub mod config;
pub mod form;
pub mod json;
pub mod login;
pub mod multipart;
pub mod mysql;
pub mod opening;
pub mod paths;
pub mod postgres;
pub mod resp;
pub mod s3;
pub mod tokens;
pub mod xml;

mod body;
mod conversation;
mod plain;
mod selection;

/// A random generator whose seed is the input. So a check does the same each time that it gets this input.
pub struct Draw(u64);

impl Draw {
    /// The seed is the FNV-1a hash of the input.
    pub fn of(data: &[u8]) -> Draw {
        let hash = data.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        Draw(hash | 1)
    }

    /// The next number below `end`. `end` must be more than 0.
    pub fn below(&mut self, end: usize) -> usize {
        // xorshift64*
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) as usize % end
    }

    /// True in one of `n` cases on average.
    pub fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }
}

/// Bytes in the form for messages.
fn shown(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}
