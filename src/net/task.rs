//! Runtimes, threads, and tasks off the path of a request. The code that starts one is compiled again for each type of
//! future or closure, so these functions erase the type.

use std::any::Any;
use std::{io, thread};

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::runtime::Builder;
use tokio::task::{JoinError, JoinHandle};

/// A runtime that runs on the thread that blocks on it.
#[derive(Debug)]
pub(crate) struct Runtime(tokio::runtime::Runtime);

pub(crate) fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build().map(Runtime)
}

impl Runtime {
    pub(crate) fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        let mut output = None;
        self.run(work.map(|done| output = Some(done)).boxed_local());
        output.expect("the work has ended")
    }

    fn run(&self, work: LocalBoxFuture<'_, ()>) {
        self.0.block_on(work);
    }

    /// Doesn't wait for the threads that may block.
    pub(crate) fn shutdown_background(self) {
        self.0.shutdown_background();
    }
}

pub(crate) trait SpawnBoxed {
    fn spawn_boxed(self, work: impl FnOnce() + Send + 'static) -> io::Result<thread::JoinHandle<()>>;
}

impl SpawnBoxed for thread::Builder {
    fn spawn_boxed(self, work: impl FnOnce() + Send + 'static) -> io::Result<thread::JoinHandle<()>> {
        self.spawn(Box::new(work) as Box<dyn FnOnce() + Send>)
    }
}

pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(work.boxed())
}

pub(crate) fn spawn_local(work: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    tokio::task::spawn_local(work.boxed_local())
}

/// Begins at once, on a thread that may block.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let task = tokio::task::spawn_blocking(work);
    async { Ok(*task.await?.downcast().expect("`work` returns a T")) }
}
