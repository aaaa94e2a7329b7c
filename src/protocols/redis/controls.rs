//! One core's control connections: one for each address at which the gate has sessions. Listeners with the same server
//! and login share it.
//!
//! The upstream's name may lead to another server than it did when a session began. A client's id means nothing
//! there, and that server may have other commands and modules.

use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::control::Control;
use super::link::OwnUser;
use super::proof::Survey;
use super::{Gate, User};
use crate::config::Upstream;
use crate::gate::upstream::{Conn, Whereabouts};

/// One listener's entries. The one that was used last is at the end.
#[derive(Debug, Default)]
pub(super) struct Controls(Mutex<Vec<Entry>>);

#[derive(Debug)]
struct Entry {
    shared: Arc<Shared>,
    survey: Arc<Survey>,
    used_at: Instant,
}

/// A control connection, and all that decides where it leads. It is closed when its last entry is dropped.
#[derive(Debug)]
struct Shared {
    control: Control,
    core: ThreadId,
    upstream: Upstream,
    server: Option<Whereabouts>,
    user: Option<Arc<User>>,
    patience: Duration,
}

impl Controls {
    /// The control connection to the address of a session's connection, and the survey of the server there.
    pub(super) fn beside(&self, gate: &Gate, conn: Option<&Conn>) -> (Control, Arc<Survey>) {
        let (server, now) = (conn.and_then(Conn::whereabouts), Instant::now());
        let user = OwnUser::of(&gate.listener, &gate.settings).current();
        let fits = |entry: &Entry| entry.shared.server == server && entry.shared.user == user;
        let mut entries = self.0.lock();
        let mut entry = match entries.iter().position(fits) {
            Some(at) => entries.remove(at),
            None => Entry {
                shared: Shared::of(gate, server, user),
                survey: Arc::default(),
                used_at: now,
            },
        };
        while let Some(oldest) = entries.first()
            && (entries.len() >= ADDRESSES_MAX || now - oldest.used_at > UNUSED_MAX)
        {
            entries.remove(0);
        }
        entry.used_at = now;
        let found = (entry.shared.control.clone(), Arc::clone(&entry.survey));
        entries.push(entry);
        found
    }

    /// Gives up the connections that were not used for a while.
    pub(super) fn sweep(&self) {
        self.0
            .lock()
            .retain(|entry| entry.used_at.elapsed() <= UNUSED_MAX);
    }

    pub(super) fn close(&self) {
        self.0
            .lock()
            .iter()
            .for_each(|entry| entry.shared.control.close());
    }
}

impl Shared {
    fn of(gate: &Gate, server: Option<Whereabouts>, user: Option<Arc<User>>) -> Arc<Shared> {
        let (upstream, core) = (&gate.listener.upstream, thread::current().id());
        // A server that is busy with another client's slow command answers late. A client waits for the
        // answer to the gate's question as long as it would for its own reply.
        let patience = gate.settings.keys.upstream.response_timeout;
        let fits = |other: &Shared| {
            (other.core, other.patience) == (core, patience)
                && (&other.server, &other.user) == (&server, &user)
                && other.upstream.connects_like(upstream)
        };
        gate.listener.common.find_or_add(fits, || {
            let pool = Control::pool(&gate.listener).along(gate.route());
            Shared {
                control: Control::over(
                    pool.only_to(server.clone()),
                    OwnUser::Fixed(user.clone()),
                    patience,
                ),
                core,
                upstream: upstream.clone(),
                server: server.clone(),
                user: user.clone(),
                patience,
            }
        })
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.control.close();
    }
}

/// Beyond these limits a listener gives a connection up. A session that needs it opens it again.
const ADDRESSES_MAX: usize = 8;
const UNUSED_MAX: Duration = Duration::from_secs(60);
