//! Gets what a command needs of the server: the client's own connection, the command table, and its keys.

use std::future::Future;
use std::sync::Arc;

use super::End;
use super::client::ReceivedCommand;
use super::decision::NotSent;
use super::record::Record;
use super::relay::Relay;
use super::room::connect;
use crate::decide::rules::redis::{Command, RedisRules, Table, Touched};
use crate::observe::paced;
use crate::protocols::redis::control::ControlError;
use crate::protocols::redis::keys::{Keys, ask_for_keys};

/// Opens the connection that belongs to this client, unless it is open.
/// `logs_in`: the command gives a password or a name, so a token may follow.
pub(super) async fn reach(relay: &mut Relay<'_>, record: &mut Record, logs_in: bool) -> Result<(), NotSent> {
    let is_new = open(relay, logs_in).await?;
    if !logs_in && record.is_unknown_holder(relay) {
        // The answers tell the server's run, which saves the round trip that checks the table.
        record.ask_at_once(relay);
        record.listen(relay).await?;
    }
    if is_new && !has_table(relay).await? {
        return Ok(());
    }
    if !logs_in && record.is_unknown_holder(relay) {
        record.identify(relay).await?;
    }
    Ok(())
}

/// The same for `MULTI`. If possible, it goes in the same round trip as the gate's questions. [`catch_up`] has to
/// follow it.
pub(super) async fn reach_for_multi(relay: &mut Relay<'_>, record: &mut Record) -> Result<(), NotSent> {
    let is_new = open(relay, false).await?;
    record.ask_at_once(relay);
    if record.is_done() || record.is_asking() {
        return Ok(());
    }
    if is_new {
        has_table(relay).await?;
    }
    Ok(record.identify(relay).await?)
}

/// Gets what [`reach_for_multi`] has not waited for.
pub(super) async fn catch_up(relay: &mut Relay<'_>, record: &mut Record) -> Result<(), End> {
    record.listen(relay).await?;
    has_table(relay).await.map(drop)
}

/// Returns whether the connection is new.
async fn open(relay: &mut Relay<'_>, logs_in: bool) -> Result<bool, NotSent> {
    let is_new = !relay.server.is_connected();
    if is_new {
        let conn = connect(relay, logs_in).await?;
        relay.server.connect(conn);
    }
    Ok(is_new)
}

/// Reads the table early, so that the first write does not have to wait for it. If this fails, each command that
/// needs the table asks again.
async fn has_table(relay: &mut Relay<'_>) -> Result<bool, End> {
    match table(relay).await {
        Err(NotSent::End(end)) => Err(end),
        read => Ok(read.is_ok()),
    }
}

/// The server's command table. It is read once for each connection.
pub(super) async fn table(relay: &mut Relay<'_>) -> Result<Arc<Table>, NotSent> {
    if let Some(table) = &relay.server.table {
        return Ok(Arc::clone(table));
    }
    let control = relay.control();
    let table = ask_control(relay, control.table()).await?;
    relay.server.table = Some(Arc::clone(&table));
    Ok(table)
}

/// The keys of a command, and a table that has the command if the server knows it.
pub(super) async fn find_keys(
    relay: &mut Relay<'_>,
    words: &[&[u8]],
    received: &ReceivedCommand,
) -> Result<(Arc<Table>, Keys), NotSent> {
    let count = received.count();
    let is_whole = words.len() == count;
    let mut table = table(relay).await?;
    if table.find(words[0], words.get(1).copied()).is_none() {
        if !is_whole {
            return Err(NotSent::NeedsMore);
        }
        // It may be new on the server.
        let control = relay.control();
        table = ask_control(relay, control.newer_table()).await?;
        relay.server.table = Some(Arc::clone(&table));
    }
    let command = table.find(words[0], words.get(1).copied());
    let keys = match command.map_or(Touched::Unclear, |command| command.touched(words, count)) {
        Touched::Keys(places) => Keys::At(places),
        Touched::Later | Touched::Unclear if !is_whole => {
            let too_large = command.filter(|_| !received.may_grow());
            let keys = too_large.and_then(|command| any_key(command, relay.env.rules()));
            keys.ok_or(NotSent::NeedsMore)?
        }
        Touched::Later | Touched::Unclear => {
            let control = relay.control();
            ask_control(relay, ask_for_keys(&control, words)).await?
        }
    };
    Ok((table, keys))
}

/// Stands for the keys of a command, if the rules would say the same about all keys.
fn any_key(command: &Command, rules: &RedisRules) -> Option<Keys> {
    let is_clear = command.writes() || command.flags.readonly;
    (is_clear && rules.ignores_keys_of(&command.name))
        .then(|| Keys::Told(vec![(Vec::new(), command.writes())]))
}

/// Waits for an answer on the control connection. Everything else goes on meanwhile.
async fn ask_control<T>(
    relay: &mut Relay<'_>,
    question: impl Future<Output = Result<T, ControlError>>,
) -> Result<T, NotSent> {
    relay.meanwhile(question).await?.map_err(|error| {
        let listener = relay.env.listener();
        paced!(warn, listener, %error, "the store can't be asked about its commands");
        error.refusal().into()
    })
}
