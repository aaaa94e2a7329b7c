//! Runs the `credential_process` of an AWS profile: a command that prints S3 keys as JSON. No shell is used.

use std::process::Stdio;

use aws_credential_types::Credentials;
use serde_json::Value;
use tokio::process::Command;

use super::response::{FetchKeysError, KeysResponse};
use crate::net::command::output_of;

/// Where the command's standard error goes.
#[derive(Clone, Copy)]
pub(super) enum StderrMode {
    /// It is passed through, for a person to read.
    Shown,
    /// It is discarded, because it could bring secrets into a log.
    Dropped,
}

pub(super) async fn fetch(words: &[String], stderr: StderrMode) -> Result<Credentials, FetchKeysError> {
    let mut words = words.iter();
    let mut command = Command::new(words.next().map_or("", |program| program));
    command.args(words).stderr(match stderr {
        StderrMode::Shown => Stdio::inherit(),
        StderrMode::Dropped => Stdio::null(),
    });
    let (status, output) = output_of(command, OUTPUT_BYTES_MAX)
        .await
        .map_err(FetchKeysError::NotRun)?;
    match status.success() {
        true => read(&output),
        false => Err(FetchKeysError::Exit(status)),
    }
}

fn read(output: &[u8]) -> Result<Credentials, FetchKeysError> {
    let printed: Value = serde_json::from_slice(output).unwrap_or_default();
    if printed["Version"] != 1 {
        return Err(FetchKeysError::MissingField("JSON with \"Version\": 1"));
    }
    let expiration = &printed["Expiration"];
    let response = KeysResponse {
        access_key: printed["AccessKeyId"].as_str(),
        secret_key: printed["SecretAccessKey"].as_str(),
        session_token: printed["SessionToken"].as_str(),
        // An expiration that is no string is an error. It must not count as "never expires".
        expiration: (!expiration.is_null()).then(|| expiration.as_str().unwrap_or_default()),
    };
    response.credentials()
}

/// Splits a `credential_process` line into words, as aws-cli and boto3 do: quotes and backslashes work as in a shell,
/// and nothing is expanded. `None` if there is no word, or if a quote or an escape is unfinished.
pub(crate) fn split_words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        if quote.is_none() && matches!(character, ' ' | '\t' | '\r' | '\n') {
            words.extend(word.take());
            continue;
        }
        let word = word.get_or_insert_default();
        match (quote, character) {
            (None, '"' | '\'') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            (None, '\\') => word.push(characters.next()?),
            (Some('"'), '\\') => match characters.next()? {
                escaped @ ('"' | '\\') => word.push(escaped),
                other => word.extend(['\\', other]),
            },
            _ => word.push(character),
        }
    }
    words.extend(word);
    (quote.is_none() && !words.is_empty()).then_some(words)
}

const OUTPUT_BYTES_MAX: u64 = 64 << 10;

#[cfg(test)]
mod tests {
    use super::{read, split_words};

    #[test]
    fn a_line_is_split_as_the_aws_tools_do() {
        for (line, wanted) in [
            (" a  b\t$HOME #c ~", "a|b|$HOME|#c|~"),
            (r#""/a b/c" --d="e f"g '' 'h\"i'"#, r#"/a b/c|--d=e fg||h\"i"#),
            (r#"a\ b "c\d\"e\\""#, r#"a b|c\d"e\"#),
        ] {
            assert_eq!(split_words(line).unwrap().join("|"), wanted);
        }
        for wrong in [" ", "a 'b", "a \"b", "a\\"] {
            assert_eq!(split_words(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn only_whole_keys_that_have_not_expired_are_taken() {
        let with = |more: &str| {
            let json = format!(r#"{{"Version": 1, "AccessKeyId": "a", "SecretAccessKey": "hidden"{more}}}"#);
            read(json.as_bytes())
        };
        assert_eq!(with(r#", "Expiration": null"#).unwrap().expiry(), None);
        for time in ["2999-01-01T01:00:00.000+01:00", "2999-01-01 00:00:00+0000"] {
            let keys = with(&format!(r#", "Expiration": "{time}""#)).unwrap();
            let seconds = keys.expiry().unwrap().duration_since(std::time::UNIX_EPOCH);
            assert_eq!(seconds.unwrap().as_secs(), 32_472_144_000);
        }
        for (more, words) in [
            (r#", "Expiration": "2001-01-01T00:00:00Z""#, "have expired"),
            (r#", "Expiration": 32472144000"#, "Expiration"),
            (r#", "SessionToken": "hidden\r\nHost: b""#, "SessionToken"),
            (r#", "Version": 2"#, "Version"),
            ("hidden", "JSON"),
        ] {
            let message = with(more).unwrap_err().to_string();
            assert!(
                message.contains(words) && !message.contains("hidden"),
                "{message}"
            );
        }
    }
}
