//! Parses a Redis server's reply to `COMMAND` into a [`CommandTable`]. The gate uses that table to find each command's keys, and
//! whether it writes. If the reply describes a command's keys in a way that the gate doesn't know, they count as unknown.

#[cfg(test)]
pub(crate) mod tests;
mod version_6;

use super::command::{ConnectionCommand, may_block};
use crate::decide::rules::redis::{
    BeginSearch, CommandFlags, CommandSpec, CommandTable, FindKeys, KeyAccess, KeySpec,
};
use crate::wire::resp::RespValue;

/// `None` if this is not a reply to `COMMAND`.
pub(crate) fn read(reply: &RespValue) -> Option<CommandTable> {
    let mut table = CommandTable::default();
    let lacks_subcommands = version_6::is_from_redis_6(reply);
    for entry in reply.list() {
        if let Some(mut command) = command(entry) {
            let own = ConnectionCommand::read(&[command.name.as_bytes()]).is_some();
            let blocks = may_block(&command.name, command.flags.blocking, &[b"block"]);
            command.single_key = command.one_key().filter(|_| !own && !blocks);
            if lacks_subcommands {
                version_6::add_subcommands(&mut command);
            }
            table.add(command);
        }
    }
    (!table.is_empty()).then_some(table)
}

/// Reads the reply to `COMMAND INFO` for one name. `None` if the server has no such command.
pub(crate) fn read_one(reply: &RespValue) -> Option<CommandSpec> {
    command(reply.list().first()?)
}

/// Parses one entry. Its fields are name, arity, flags, first key, last key and step. Version 6 adds categories, and
/// version 7 adds tips, key specifications and subcommands.
fn command(entry: &RespValue) -> Option<CommandSpec> {
    let parts = entry.list();
    let name = String::from_utf8(parts.first()?.text()?.to_ascii_lowercase()).ok()?;
    let at = |index: usize| parts.get(index).and_then(RespValue::integer);
    let list = |index: usize| parts.get(index).map(RespValue::list).unwrap_or_default();
    let flags = flags(list(2), list(6));
    let mut command = CommandSpec {
        name: name.replace('|', " ").into(),
        flags,
        specs: list(8).iter().map(|value| spec(value, flags.movable)).collect(),
        range: (at(3)?, at(4)?, at(5)?),
        ..CommandSpec::default()
    };
    for below in list(9) {
        if let Some(below) = self::command(below) {
            let own = below.name.rsplit(' ').next().unwrap_or_default();
            command.subcommands.insert(own.as_bytes().into(), below);
        }
    }
    Some(command)
}

fn flags(words: &[RespValue], categories: &[RespValue]) -> CommandFlags {
    let has = |flag: &[u8]| {
        words
            .iter()
            .chain(categories)
            .any(|word| word.text() == Some(flag))
    };
    CommandFlags {
        write: has(b"write"),
        readonly: has(b"readonly"),
        // Version 6 has only the category.
        blocking: has(b"blocking") || has(b"@blocking"),
        movable: has(b"movablekeys"),
    }
}

fn spec(value: &RespValue, movable: bool) -> KeySpec {
    let flags = value.get(b"flags").map(RespValue::list).unwrap_or_default();
    let has = |flag: &[u8]| flags.iter().any(|word| word.text() == Some(flag));
    KeySpec {
        begin: value
            .get(b"begin_search")
            .and_then(begin)
            .unwrap_or(BeginSearch::Unknown),
        find: value
            .get(b"find_keys")
            .and_then(find)
            .unwrap_or(FindKeys::Unknown),
        access: match (has(b"not_key"), has(b"RO")) {
            (true, _) => KeyAccess::None,
            (false, true) => KeyAccess::Read,
            // Also if there is no flag.
            (false, false) => KeyAccess::Write,
        },
        // `movablekeys` with `variable_flags` marks a module's command that computes its keys in a callback. The
        // specification then has only the keys that the module declared when it was loaded.
        incomplete: has(b"incomplete") || movable && has(b"variable_flags"),
    }
}

fn begin(value: &RespValue) -> Option<BeginSearch> {
    let spec = value.get(b"spec")?;
    match value.get(b"type")?.text()? {
        b"index" => Some(BeginSearch::Index(spec.get(b"index")?.integer()?)),
        b"keyword" => Some(BeginSearch::Keyword(
            spec.get(b"keyword")?.text()?.into(),
            spec.get(b"startfrom")?.integer()?,
        )),
        _ => None,
    }
}

fn find(value: &RespValue) -> Option<FindKeys> {
    let spec = value.get(b"spec")?;
    let number = |key: &[u8]| spec.get(key).and_then(RespValue::integer);
    match value.get(b"type")?.text()? {
        b"range" => Some(FindKeys::Range {
            last: number(b"lastkey")?,
            step: number(b"keystep")?,
            limit: number(b"limit")?,
        }),
        b"keynum" => Some(FindKeys::Count {
            count_at: number(b"keynumidx")?,
            first: number(b"firstkey")?,
            step: number(b"keystep")?,
        }),
        _ => None,
    }
}
