//! A summary of the configuration in use, which each reload replaces. The admin API shows it, and checks an operator's
//! tokens against it. An instance that becomes active also checks that the stored tokens are of the kind that its rules
//! read.

use serde_json::Value;

use crate::base::TokenFormat;
use crate::decide::rules::TokenKinds;
use crate::gate::GateConfig;

/// The configuration as it can be shown, and the token formats of its rules.
#[derive(Clone, Debug)]
pub struct EffectiveConfig {
    /// The whole configuration, with defaults and without secrets.
    pub json: Value,
    /// The warnings that `fencegate check` gives for it.
    pub(crate) warnings: Vec<String>,
    /// The kind of token (single number or pair) that the rules read for each resource.
    pub(crate) kinds: TokenKinds,
    /// The token format, if it is the same for all rules.
    pub(crate) format: Option<TokenFormat>,
}

impl EffectiveConfig {
    /// Summarizes a checked configuration.
    #[must_use]
    pub fn of(config: &GateConfig) -> EffectiveConfig {
        let mut formats = config.fences().map(|fence| fence.format);
        let first = formats.next();
        EffectiveConfig {
            json: config.as_json(),
            warnings: config.warnings.clone(),
            kinds: TokenKinds::of(config.fences()),
            format: first.filter(|first| formats.all(|other| other == *first)),
        }
    }
}
