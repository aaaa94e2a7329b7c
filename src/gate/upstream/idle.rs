//! The idle backend connections in one core's pool. Some connections are *reserved* for lock holders and their
//! fenced writes. These have their own stack, so that no request has to search for a connection that it may use.

use parking_lot::Mutex;

use super::UpstreamConn;

/// One core's idle connections. Other threads lock them only to count them, or to close one at `max_connections`.
pub(super) type SharedIdleConns = Mutex<IdleConns>;

/// Two stacks of idle connections. In each, the connection that was used last is at the end.
#[derive(Debug, Default)]
pub(super) struct IdleConns {
    pub(super) common: Vec<UpstreamConn>,
    pub(super) reserved: Vec<UpstreamConn>,
}

impl IdleConns {
    pub(super) fn push(&mut self, conn: UpstreamConn) {
        self.stack(conn.is_reserved()).push(conn);
    }

    /// Takes the connection that was used last. It prefers a reserved one, if the request may have that.
    pub(super) fn pop_newest(&mut self, may_be_reserved: bool) -> Option<UpstreamConn> {
        let is_reserved = may_be_reserved && !self.reserved.is_empty();
        self.stack(is_reserved).pop()
    }

    pub(super) fn pop_oldest(&mut self, is_reserved: bool) -> Option<UpstreamConn> {
        let stack = self.stack(is_reserved);
        (!stack.is_empty()).then(|| stack.remove(0))
    }

    pub(super) fn remove_if(&mut self, is_unwanted: impl Fn(&mut UpstreamConn) -> bool) -> Vec<UpstreamConn> {
        let common = self.common.extract_if(.., &is_unwanted);
        common.chain(self.reserved.extract_if(.., &is_unwanted)).collect()
    }

    fn stack(&mut self, is_reserved: bool) -> &mut Vec<UpstreamConn> {
        match is_reserved {
            true => &mut self.reserved,
            false => &mut self.common,
        }
    }
}
