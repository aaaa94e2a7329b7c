//! Reads and checks the JSON bodies of requests to the admin API. Unknown keys are refused, bodies are limited in
//! size and time, and a token is never rounded.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::problem::AdminProblem;
use crate::base::{Token, TokenFormat};
use crate::config::some_duration;

/// The body of a raise: an operator makes a higher token the resource's highest.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct RaiseBody {
    pub(super) resource: String,
    pub(super) token: TokenText,
    pub(super) format: Option<FormatName>,
    pub(super) timeout: Option<String>,
}

/// The body of a reset: an operator sets the resource's highest token, also to a lower one.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct ResetBody {
    pub(super) resource: String,
    pub(super) token: TokenText,
    pub(super) reason: String,
    pub(super) format: Option<FormatName>,
    pub(super) timeout: Option<String>,
}

/// The name of a token's format, as the configuration has it.
#[derive(Deserialize, Clone, Copy, Debug)]
#[serde(rename_all = "lowercase")]
pub(super) enum FormatName {
    Integer,
    Hex,
    Pair,
}

impl From<FormatName> for TokenFormat {
    fn from(name: FormatName) -> TokenFormat {
        match name {
            FormatName::Integer => TokenFormat::Integer,
            FormatName::Hex => TokenFormat::Hex,
            FormatName::Pair => TokenFormat::Pair,
        }
    }
}

/// A token as it was sent.
#[derive(Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(
    untagged,
    expecting = "the token must be a string, or a whole number up to 18446744073709551615"
)]
pub(super) enum TokenText {
    Text(String),
    /// A JSON number. It is always a decimal number.
    Number(u64),
}

impl TokenText {
    /// Parses the token in the resource's format.
    pub(super) fn read(&self, format: TokenFormat) -> Result<Token, AdminProblem> {
        let token = match (self, format) {
            (TokenText::Text(text), _) => format.parse(text.as_bytes()).ok(),
            (TokenText::Number(number), TokenFormat::Integer) => Some(Token(u128::from(*number))),
            // An operator who wrote the number 10 meant ten, but as hex it would be sixteen.
            (TokenText::Number(_), TokenFormat::Hex | TokenFormat::Pair) => None,
        };
        token.ok_or_else(|| {
            let right = match format {
                TokenFormat::Integer => "a whole number from 0 to 18446744073709551615",
                TokenFormat::Hex => "a string of 1 to 16 hex digits",
                TokenFormat::Pair => "a string as \"EPOCH.COUNTER\"",
            };
            let detail = format!(
                "the token is not {right}: the resource's format is {}",
                format.as_str()
            );
            AdminProblem::new(StatusCode::BAD_REQUEST, "malformed-token", detail)
        })
    }
}

/// Reads the whole body as JSON.
pub(super) async fn read<T: DeserializeOwned>(request: Request) -> Result<T, AdminProblem> {
    let bytes = read_bytes(request).await?;
    serde_json::from_slice(&bytes).map_err(|error| AdminProblem::bad_request(error.to_string()))
}

/// Reads the body as JSON. An empty body gives the default.
pub(super) async fn read_or_default<T: DeserializeOwned + Default>(
    request: Request,
) -> Result<T, AdminProblem> {
    match read_bytes(request).await? {
        bytes if bytes.is_empty() => Ok(T::default()),
        bytes => serde_json::from_slice(&bytes).map_err(|error| AdminProblem::bad_request(error.to_string())),
    }
}

async fn read_bytes(request: Request) -> Result<Bytes, AdminProblem> {
    let reading = axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX);
    let bytes = tokio::time::timeout(BODY_TIMEOUT, reading).await.map_err(|_| {
        AdminProblem::new(
            StatusCode::REQUEST_TIMEOUT,
            "bad-request",
            "the body did not come in time",
        )
    })?;
    bytes.map_err(|_| {
        let detail = format!("the body is longer than {BODY_BYTES_MAX} bytes, or incomplete");
        AdminProblem::new(StatusCode::PAYLOAD_TOO_LARGE, "bad-request", detail)
    })
}

/// Parses a request's `timeout`: how long the operator waits for the change.
pub(super) fn wait_max(text: Option<&str>) -> Result<Duration, AdminProblem> {
    let Some(text) = text else {
        return Ok(WAIT_DEFAULT);
    };
    match some_duration(text) {
        Ok(wait) if wait <= WAIT_MAX => Ok(wait),
        Ok(_) => Err(AdminProblem::bad_request("timeout: the maximum is 10m")),
        Err(detail) => Err(AdminProblem::bad_request(format!("timeout: {detail}"))),
    }
}

/// Refuses names that no resource can have.
pub(super) fn check_resource(resource: &str) -> Result<(), AdminProblem> {
    if resource.is_empty() {
        return Err(AdminProblem::bad_request("resource: the name is empty"));
    }
    Ok(())
}

/// Checks the operator's reason for the audit trail, and returns it without surrounding spaces.
pub(super) fn check_reason(reason: &str) -> Result<&str, AdminProblem> {
    match reason.trim() {
        "" => Err(AdminProblem::bad_request(
            "reason: it is empty; say why, for the audit trail",
        )),
        long if long.len() > REASON_BYTES_MAX => Err(AdminProblem::bad_request(format!(
            "reason: longer than {REASON_BYTES_MAX} bytes"
        ))),
        words => Ok(words),
    }
}

const BODY_BYTES_MAX: usize = 64 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const REASON_BYTES_MAX: usize = 1000;
const WAIT_DEFAULT: Duration = Duration::from_secs(30);
const WAIT_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::{RaiseBody, TokenText};
    use crate::base::{Token, TokenFormat};

    fn token(json: &str) -> Result<TokenText, serde_json::Error> {
        serde_json::from_str(json)
    }

    #[test]
    fn a_token_is_taken_exactly_or_not_at_all() {
        let largest = token("18446744073709551615").unwrap();
        assert_eq!(
            largest.read(TokenFormat::Integer).unwrap(),
            Token(u128::from(u64::MAX))
        );
        let beyond = token("\"9007199254740993\"").unwrap();
        assert_eq!(
            beyond.read(TokenFormat::Integer).unwrap(),
            Token(9_007_199_254_740_993)
        );
        for bad in ["1.0", "1e3", "-1", "18446744073709551616", "null", "[1]", "true"] {
            assert!(token(bad).is_err(), "{bad}");
        }
        assert!(token("10").unwrap().read(TokenFormat::Hex).is_err());
        assert!(token("\" 1x\"").unwrap().read(TokenFormat::Integer).is_err());
    }

    #[test]
    fn an_unknown_key_is_refused() {
        let order = r#"{"resource":"a","token":"1","tokem":"2"}"#;
        let error = serde_json::from_str::<RaiseBody>(order).unwrap_err();
        assert!(error.to_string().contains("tokem"), "{error}");
    }
}
