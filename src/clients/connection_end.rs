//! Signals that the task which drives a database connection has ended. A holder of a session lock thus learns of the
//! loss at once, without a request to the server.

use tokio::sync::watch;

pub(crate) struct ConnectionEnd(watch::Receiver<()>);

impl ConnectionEnd {
    /// Wraps the future that drives the connection. The end is signalled when the wrapper finishes or is dropped.
    pub(super) fn of<F: Future>(carrying: F) -> (ConnectionEnd, impl Future<Output = F::Output>) {
        let (alive, end) = watch::channel(());
        let carrying = async move {
            let _alive = alive;
            carrying.await
        };
        (ConnectionEnd(end), carrying)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.has_changed().is_err()
    }

    pub(crate) async fn wait(&self) {
        let _nothing_is_ever_sent = self.0.clone().changed().await;
    }
}
