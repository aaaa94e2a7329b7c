//! Erases the type of an answer, off the path of a request. Code that waits for an answer, or asks again, is then
//! compiled once, and not for each question.

use std::any::Any;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

/// An answer whose type only the caller knows.
pub(crate) struct Erased(Box<dyn Any>);

/// The wait for such an answer.
pub(crate) type Answering<'a, E> = LocalBoxFuture<'a, Result<Erased, E>>;

/// Asks a server `C`. It can be called again, also for another server.
pub(crate) type Question<'a, C, E> = dyn Fn(C) -> Answering<'a, E> + 'a;

impl Erased {
    /// The answer of a future that was given to [`erase`].
    pub(crate) fn restore<T: 'static>(self) -> T {
        *self.0.downcast().expect("the caller has erased this type")
    }
}

pub(crate) fn erase<'a, T: 'static, E>(
    answering: impl Future<Output = Result<T, E>> + 'a,
) -> Answering<'a, E> {
    let erase_answer = |answer: T| Erased(Box::new(answer));
    answering.map(move |ended| ended.map(erase_answer)).boxed_local()
}

/// Runs the futures side by side, and gives their outputs in their order. It makes all futures at once.
pub(crate) fn join_all<'a, F>(
    futures: impl IntoIterator<Item = F>,
) -> impl Future<Output = Vec<F::Output>> + 'a
where
    F: Future<Output: 'static> + 'a,
{
    let mut erased = Vec::new();
    for future in futures {
        erased.push(future.map(|output| Erased(Box::new(output))).boxed_local());
    }
    futures_util::future::join_all(erased).map(restore_all)
}

/// The same for futures that may move to another thread.
pub(crate) fn join_all_send<'a, F>(
    futures: impl IntoIterator<Item = F>,
) -> impl Future<Output = Vec<F::Output>> + Send + 'a
where
    F: Future<Output: Send + 'static> + Send + 'a,
{
    let mut erased = Vec::new();
    for future in futures {
        erased.push(
            future
                .map(|output| Box::new(output) as Box<dyn Any + Send>)
                .boxed(),
        );
    }
    futures_util::future::join_all(erased).map(|outputs| {
        let restore = |output: Box<dyn Any + Send>| Erased(output).restore();
        outputs.into_iter().map(restore).collect()
    })
}

fn restore_all<T: 'static>(answers: Vec<Erased>) -> Vec<T> {
    answers.into_iter().map(Erased::restore).collect()
}
