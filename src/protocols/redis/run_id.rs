//! Reads a Redis server's `run_id` from its reply to `INFO`. This random id tells a server apart from all others, and
//! from itself after a restart. A client id is only meaningful together with it.

use crate::clients::redis::replies::info_fields;
use crate::wire::resp::RespValue;

pub(super) const INFO: &[&[u8]] = &[b"INFO", b"server"];

/// The `run_id` in a reply to [`INFO`]. `None` if the reply has several, or only zeros, as that of a proxy may.
pub(super) fn run_id(info: &RespValue) -> Option<String> {
    let mut all = info_fields(info.as_str()?).filter(|(name, _)| *name == "run_id");
    let ((_, run_id), None) = (all.next()?, all.next()) else {
        return None;
    };
    let is_random = (16..=64).contains(&run_id.len())
        && run_id.bytes().all(|byte| byte.is_ascii_hexdigit())
        && run_id.bytes().any(|byte| byte != b'0');
    is_random.then(|| run_id.to_owned())
}

#[cfg(test)]
mod tests {
    use super::{RespValue, run_id};

    const RUN: &str = "5c1f0d2a9b8e4c7d6f3a1b0e9d8c7b6a5f4e3d2c";

    #[test]
    fn only_one_random_run_id_counts() {
        let of = |text: String| run_id(&RespValue::Text(text.into_bytes()));
        let line = format!("run_id:{RUN}\r\n");
        assert_eq!(of(format!("txt:# Server\r\n{line}")).as_deref(), Some(RUN));
        assert_eq!(of(line.repeat(2)), None);
        assert_eq!(of(format!("run_id:{}\r\n", "0".repeat(40))), None);
        assert_eq!(of("run_id:\r\n".into()), None);
    }
}
