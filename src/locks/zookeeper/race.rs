//! Several questions that are under way at once.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::sleep;

use crate::locks::Trouble;

/// The first answer or refusal. The next attempt begins when one has failed, or after `stagger`. Those before
/// it go on, because a slow member looks like one that hangs.
pub(super) async fn staggered<T, F>(attempts: Vec<F>, stagger: Duration) -> Result<T, Trouble>
where
    F: Future<Output = Result<T, Trouble>>,
{
    let (mut waiting, mut running, mut reasons) = (attempts.into_iter(), Vec::new(), Vec::new());
    loop {
        running.extend(waiting.next().map(Box::pin));
        if running.is_empty() {
            return Err(Trouble::Away(reasons.join("; ")));
        }
        tokio::select! {
            biased;
            answer = first(&mut running) => match answer {
                Err(Trouble::Away(reason)) => reasons.push(reason),
                answer => return answer,
            },
            () = sleep(stagger), if waiting.len() > 0 => {}
        }
    }
}

/// Waits until one of them is ready, and removes it.
pub(super) async fn first<F: Future>(running: &mut Vec<Pin<Box<F>>>) -> F::Output {
    poll_fn(|context| {
        for at in 0..running.len() {
            if let Poll::Ready(output) = running[at].as_mut().poll(context) {
                running.remove(at);
                return Poll::Ready(output);
            }
        }
        Poll::Pending
    })
    .await
}

/// All answers in the order of their questions. Together they take one round trip.
pub(super) async fn all<F: Future>(questions: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut slots: Vec<_> = questions.into_iter().map(|one| (Box::pin(one), None)).collect();
    poll_fn(|context| {
        for (question, answer) in slots.iter_mut().filter(|(_, answer)| answer.is_none()) {
            if let Poll::Ready(output) = question.as_mut().poll(context) {
                *answer = Some(output);
            }
        }
        match slots.iter().all(|(_, answer)| answer.is_some()) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
    slots.into_iter().filter_map(|(_, answer)| answer).collect()
}
