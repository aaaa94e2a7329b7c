//! The configuration in use, as far as the admin address and a new owner of the store need it.

use serde_json::Value;

use crate::base::TokenFormat;
use crate::decide::rules::Kinds;
use crate::gate::Config;

/// What can be shown of a configuration, and which tokens its rules read.
#[derive(Clone, Debug)]
pub struct Effective {
    /// The whole configuration, with defaults and without secrets.
    pub json: Value,
    /// Which kinds of tokens the rules read.
    pub kinds: Kinds,
    /// The token format, if it is the same for all rules.
    pub format: Option<TokenFormat>,
}

impl Effective {
    /// Takes it from a checked configuration.
    #[must_use]
    pub fn of(config: &Config) -> Effective {
        let mut formats = config.fences().map(|fence| fence.format);
        let first = formats.next();
        Effective {
            json: config.as_json(),
            kinds: Kinds::of(config.fences()),
            format: first.filter(|first| formats.all(|other| other == *first)),
        }
    }
}
