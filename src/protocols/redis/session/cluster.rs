//! What a session does for clients of a cluster or of Sentinel, beside translating the addresses in replies.

use super::Session;
use super::commands::NotSent;
use super::pending::ReplyKind;
use crate::base::Reason;
use crate::protocols::redis::command::{ConnectionCommand, SubscriptionKind};
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::sentinel::{NO_SENTINEL, asks_for_addresses, may_be_an_event};

impl Session<'_> {
    /// Refuses commands by which a client would learn addresses that the gate doesn't translate.
    pub(super) async fn check_discovery(
        &mut self,
        command: Option<ConnectionCommand<'_>>,
        words: &[&[u8]],
    ) -> Result<(), NotSent> {
        let is_refused = match (command, words) {
            (None, _) => asks_for_addresses(words),
            (
                Some(ConnectionCommand::Subscription(
                    SubscriptionKind::Subscribe | SubscriptionKind::PatternSubscribe,
                    _,
                )),
                [_, names @ ..],
            ) if names.iter().any(|name| may_be_an_event(name)) => {
                self.reach().await?;
                self.table().await?.knows(b"sentinel")
            }
            // Managed services would push the address of a server's successor. Clients do without it.
            (Some(ConnectionCommand::Harmless), [first, second, ..])
                if first.eq_ignore_ascii_case(b"client")
                    && second.eq_ignore_ascii_case(b"maint_notifications") =>
            {
                self.profile.abort_transaction();
                return Err(NotSent::Error(
                    "ERR unknown subcommand 'MAINT_NOTIFICATIONS'".into(),
                ));
            }
            _ => false,
        };
        match is_refused {
            true => Err(ErrorReply::new(Reason::NotAllowed, NO_SENTINEL)
                .for_command(&String::from_utf8_lossy(words[0]))
                .into()),
            false => Ok(()),
        }
    }

    /// `ASKING` is about to be sent. It counts for the server's next command, which must not be one of the gate's own.
    pub(super) fn prepare_asking(&mut self) {
        if self.profile.transaction.is_none() && self.server.state.client_id.is_none() {
            self.server.state.client_id = Some(None);
            self.send_own(ReplyKind::ClientId, &[b"CLIENT", b"ID"]);
        }
        self.server.state.asking_at = Some(self.server.end());
    }

    /// The gate has refused a command. If `ASKING` came before it, that must not count for the next one.
    pub(super) fn use_up_asking(&mut self) {
        let asking_at = self.server.state.asking_at.take();
        if asking_at.is_some_and(|at| at + ASKING_BYTES == self.server.end())
            && self.profile.transaction.is_none()
        {
            self.send_own(ReplyKind::Ignored, &[b"PING"]);
        }
    }
}

const ASKING_BYTES: u64 = b"*1\r\n$6\r\nASKING\r\n".len() as u64;
