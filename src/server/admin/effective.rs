//! The configuration in use, as far as the admin address and a new owner of the store need it.

use serde_json::Value;

use crate::base::TokenFormat;
use crate::decide::rules::TokenKinds;
use crate::gate::GateConfig;

/// What can be shown of a configuration, and which tokens its rules read.
#[derive(Clone, Debug)]
pub struct EffectiveConfig {
    /// The whole configuration, with defaults and without secrets.
    pub json: Value,
    /// Which kinds of tokens the rules read.
    pub kinds: TokenKinds,
    /// The token format, if it is the same for all rules.
    pub format: Option<TokenFormat>,
}

impl EffectiveConfig {
    /// Takes it from a checked configuration.
    #[must_use]
    pub fn of(config: &GateConfig) -> EffectiveConfig {
        let mut formats = config.fences().map(|fence| fence.format);
        let first = formats.next();
        EffectiveConfig {
            json: config.as_json(),
            kinds: TokenKinds::of(config.fences()),
            format: first.filter(|first| formats.all(|other| other == *first)),
        }
    }
}
