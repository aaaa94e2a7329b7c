//! Tries several members, without a long wait for one that hangs.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::locks::Trouble;

/// The first answer or refusal. The next attempt begins when one has failed, or after `stagger`. Those before
/// it go on, because a slow member looks like one that hangs.
pub(super) async fn staggered<T, F>(attempts: Vec<F>, stagger: Duration) -> Result<T, Trouble>
where
    F: Future<Output = Result<T, Trouble>>,
{
    let (mut waiting, mut running, mut reasons) = (attempts.into_iter(), FuturesUnordered::new(), Vec::new());
    loop {
        running.extend(waiting.next());
        if running.is_empty() {
            return Err(Trouble::Away(reasons.join("; ")));
        }
        tokio::select! {
            biased;
            Some(answer) = running.next() => match answer {
                Err(Trouble::Away(reason)) => reasons.push(reason),
                answer => return answer,
            },
            () = sleep(stagger), if waiting.len() > 0 => {}
        }
    }
}
