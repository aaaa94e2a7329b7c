//! Replies that don't end a write: the server has answered in a module's place, and the module's thread may still work.

use super::pending::{PendingReply, ReplyKind};
use super::{End, Session};
use crate::protocols::redis::proof::parts::ask_modules;
use crate::wire::resp::Frame;

impl<'a> Session<'a> {
    /// Whether a command may still take effect after this reply.
    #[inline]
    pub(super) fn may_still_run(&self, reply: &PendingReply<'a>, frame: &Frame) -> bool {
        frame.is_broken_off()
            && reply.is_fenced_write()
            && (self.blocks_in_module || !matches!(reply.kind, ReplyKind::Blocking { .. }))
    }

    /// Only time settles this write.
    #[cold]
    pub(super) fn leave_running(&mut self, reply: PendingReply<'a>) {
        let listener = &reply.gate.listener;
        let resources = reply.resources.iter().map(|resource| resource.ask().name);
        let why = "a module can go on with it in a thread".into();
        self.keeper
            .tell_interrupted(&listener.name, resources, listener.upstream.settle_after, &why);
        reply.lose("interrupted", None);
        self.record.keep_for(listener.upstream.settle_after);
    }

    /// Before the gate unblocks a module's command: finds out whether that ends the command's work.
    pub(super) async fn look_at_modules(&mut self) -> Result<(), End> {
        if self.blocks_in_module
            && let Ok(modules) = self.meanwhile(ask_modules(&self.core.control)).await?
        {
            self.blocks_in_module = self.gate.settings.cover().gap(&modules).is_some();
        }
        Ok(())
    }
}

/// Whether the server itself runs this blocking command.
pub(super) fn is_built_in(name: &str) -> bool {
    matches!(name, "blpop" | "brpop" | "brpoplpush" | "blmove" | "blmpop")
        || matches!(
            name,
            "bzpopmin" | "bzpopmax" | "bzmpop" | "xread" | "xreadgroup" | "wait" | "waitaof"
        )
}
