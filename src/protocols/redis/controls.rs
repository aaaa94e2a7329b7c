//! One core's control connections: one for each address at which the gate has sessions.
//!
//! The upstream's name may lead to another server than it did when a session began. A client's id means nothing
//! there, and that server may have other commands and modules.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Gate;
use super::control::Control;
use super::proof::Survey;
use crate::gate::upstream::{Conn, Whereabouts};

/// The one that was used last is at the end.
#[derive(Debug, Default)]
pub(super) struct Controls(Mutex<Vec<Entry>>);

#[derive(Debug)]
struct Entry {
    server: Option<Whereabouts>,
    control: Control,
    survey: Arc<Survey>,
    used_at: Instant,
}

impl Controls {
    /// The control connection to the address of a session's connection, and the survey of the server there.
    pub(super) fn beside(&self, gate: &Gate, conn: Option<&Conn>) -> (Control, Arc<Survey>) {
        let (server, now) = (conn.and_then(Conn::whereabouts), Instant::now());
        let mut entries = self.0.lock();
        let mut entry = match entries.iter().position(|entry| entry.server == server) {
            Some(at) => entries.remove(at),
            None => Entry::new(gate, server),
        };
        while let Some(oldest) = entries.first()
            && (entries.len() >= ADDRESSES_MAX || now - oldest.used_at > UNUSED_MAX)
        {
            entries.remove(0).control.close();
        }
        entry.used_at = now;
        let found = (entry.control.clone(), Arc::clone(&entry.survey));
        entries.push(entry);
        found
    }

    pub(super) fn close(&self) {
        self.0.lock().iter().for_each(|entry| entry.control.close());
    }
}

impl Entry {
    fn new(gate: &Gate, server: Option<Whereabouts>) -> Entry {
        // A server that is busy with another client's slow command answers late. A client waits for the
        // answer to the gate's question as long as it would for its own reply.
        let patience = gate.settings.keys.upstream.response_timeout;
        let pool = Control::pool(&gate.listener).along(gate.route());
        Entry {
            control: Control::over(pool.only_to(server.clone()), &gate.settings, patience),
            server,
            survey: Arc::default(),
            used_at: Instant::now(),
        }
    }
}

/// Beyond these limits a connection is closed. A session that needs it opens it again.
const ADDRESSES_MAX: usize = 8;
const UNUSED_MAX: Duration = Duration::from_secs(60);
