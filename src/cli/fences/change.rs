//! The arguments of `fencegate fences raise` and `reset`, and the preview that the operator confirms. Both commands set
//! a resource's mark (its highest stored token), but only a reset can lower it. Only the gate decides whether it
//! accepts the token. The checks here just catch typing errors.

use std::io::IsTerminal;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::{Token, TokenFormat};
use crate::cli::admin_client::not_a_gate_error;
use crate::cli::error::{CliError, print_to_stderr};
use crate::cli::text::escape_controls;
use crate::config::some_duration;

/// The arguments of a raise and of a reset.
#[derive(clap::Args)]
pub(super) struct MarkChangeArgs {
    /// The resource.
    pub(super) name: String,
    /// The new mark, in the format of the resource's tokens.
    token: String,
    /// The token's format: integer, hex or pair [default: the format of the earlier tokens, or of the rules].
    #[arg(long, value_parser = format_named)]
    format: Option<TokenFormat>,
    /// How long to wait for older writes. If they take longer, the change still goes on.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = some_duration)]
    pub(super) timeout: Duration,
    /// Also change a resource that the gate has never seen a token for.
    #[arg(long)]
    new: bool,
    /// Don't ask for a confirmation. A reset always asks, a raise only if it is higher by more than
    /// 1,000,000.
    #[arg(long)]
    pub(super) yes: bool,
}

impl MarkChangeArgs {
    /// The change as `NAME: OLD -> NEW (FORMAT)`, and how much higher the new mark is. `fence` is null if the
    /// resource was never seen.
    pub(super) fn preview(&self, fence: &Value) -> Result<(String, u64), CliError> {
        let name = escape_controls(&self.name);
        let old = highest(fence)?;
        if old.is_none() && !self.new {
            return Err(CliError::usage(format!(
                "{name}: no token was ever seen for this name, and nothing was changed; check the spelling, or add --new"
            )));
        }
        let Some(format) = self.format.or(old.map(|(format, _)| format)) else {
            return Ok((format!("{name}: (none) -> {}", escape_controls(&self.token)), 0));
        };
        let token = format.parse(self.token.as_bytes()).map_err(|_| {
            let format = format.as_str();
            CliError::usage(format!(
                "malformed-token: {:?} is not a token of the format {format}",
                self.token
            ))
        })?;
        let new = format!("{} ({})", format.show(token), format.as_str());
        let Some((old_format, highest)) = old else {
            return Ok((format!("{name}: (none) -> {new}"), 0));
        };
        let mut old = old_format.show(highest).to_string();
        if old_format != format {
            old += &format!(" ({})", old_format.as_str());
        }
        Ok((format!("{name}: {old} -> {new}"), step(highest, token)))
    }

    /// Describes what a reset does to the current requests of this fence.
    pub(super) fn consequences(&self, fence: &Value) -> String {
        let [in_flight, in_doubt, waiting] =
            ["in_flight", "in_doubt", "waiting"].map(|member| fence[member].as_u64().unwrap_or(0));
        format!(
            "Writes in flight: {in_flight}. Those that are not completely sent are stopped, the reset waits for the others.\n\
             Writes in doubt: {in_doubt}. The reset waits until they can't take effect any more.\n\
             Requests that wait: {waiting}. They are compared with the new mark.\n\
             After the reset, all tokens from {} on are accepted, and a higher one raises the mark again. So first stop \
             every client that should not write.",
            escape_controls(&self.token)
        )
    }

    /// Succeeds with `--yes`, or if a person at the terminal agrees.
    pub(super) fn confirm(&self) -> Result<(), CliError> {
        if self.yes { Ok(()) } else { confirm() }
    }

    /// The body of the request to the gate.
    pub(super) fn request_body(&self) -> Value {
        json!({
            "resource": self.name,
            "token": self.token,
            "format": self.format.map(TokenFormat::as_str),
            "timeout": format!("{}ms", self.timeout.as_millis()),
        })
    }
}

/// Succeeds if a person at the terminal agrees.
pub(super) fn confirm() -> Result<(), CliError> {
    let input = std::io::stdin();
    let mut answer = String::new();
    if input.is_terminal() {
        print_to_stderr("Do it? Type yes: ");
        let read = input.read_line(&mut answer);
        read.map_err(|error| CliError::runtime(format!("the terminal can't be read: {error}")))?;
    }
    match answer.trim() {
        "yes" => Ok(()),
        _ => Err(CliError::usage(
            "nothing was changed; add --yes to confirm the change",
        )),
    }
}

/// The highest token of a fence, and its format. `None` if no token was ever seen.
fn highest(fence: &Value) -> Result<Option<(TokenFormat, Token)>, CliError> {
    let Some(token) = fence["highest"].as_str() else {
        return Ok(None);
    };
    let format = fence["format"].as_str().and_then(TokenFormat::named);
    let read = format.and_then(|format| Some((format, format.parse(token.as_bytes()).ok()?)));
    read.map(Some).ok_or_else(not_a_gate_error)
}

/// How much higher the new token is. A token of the format `pair` has an epoch and a counter. Either can make a large
/// step, so the larger step counts.
fn step(old: Token, new: Token) -> u64 {
    if new <= old {
        return 0;
    }
    let epochs = ((new.0 >> 64) as u64).saturating_sub((old.0 >> 64) as u64);
    let counters = (new.0 as u64).saturating_sub(old.0 as u64);
    epochs.max(counters)
}

pub(super) fn format_named(name: &str) -> Result<TokenFormat, &'static str> {
    TokenFormat::named(name).ok_or("use integer, hex or pair")
}

#[cfg(test)]
mod tests {
    use super::{TokenFormat, step};

    #[test]
    fn a_large_step_of_either_half_of_a_pair_counts() {
        let by = |format: TokenFormat, old: &str, new: &str| {
            let read = |text: &str| format.parse(text.as_bytes()).unwrap();
            step(read(old), read(new))
        };
        assert_eq!(by(TokenFormat::Pair, "1.5", "2.0"), 1);
        assert_eq!(by(TokenFormat::Pair, "1.5", "9.5"), 8);
        assert_eq!(by(TokenFormat::Pair, "1.5", "1.2000005"), 2_000_000);
        assert_eq!(by(TokenFormat::Pair, "1.0", "2.2000000"), 2_000_000);
        assert_eq!(by(TokenFormat::Hex, "10", "4294967312"), 0x42_9496_7302);
        assert_eq!(by(TokenFormat::Integer, "10", "9"), 0);
    }
}
