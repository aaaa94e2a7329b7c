//! Checks that the store drops an upload that lacks its last byte. The client breaks off, and so the gate cuts the
//! upload as it does for a new holder.

use std::io;
use std::time::Duration;

use aws_sigv4::http_request::SignableBody;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use tokio::time::sleep;

use super::file::{File, host};
use crate::base::Buf;
use crate::clients::http::{Head, Login};
use crate::clients::{ClientError, Rejection, in_time};
use crate::hold::Token;
use crate::setup::outcome::Outcome;
use crate::wire::http1::{HeaderStorage, find_head_end, parse_response};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Framing {
    Length,
    Chunked,
    /// S3's own chunks, with a checksum behind them.
    AwsTrailer,
    /// The same with a signature in each.
    AwsSigned,
}

pub(super) async fn check(file: &mut File<'_>, token: &Token) -> Result<Outcome, ClientError> {
    let place = file.place;
    if !place.gates[0].report().is_some_and(|report| report.cuts_uploads) {
        return Ok(
            match place
                .gates
                .iter()
                .any(|gate| gate.report().is_some_and(|report| report.cuts_uploads))
            {
                true => {
                    Outcome::failure("the gates differ in upstream.commit_point; give all the same".into())
                }
                false => Outcome::Shown("with commit_point: first_byte, the gate cuts no upload".into()),
            },
        );
    }
    if file.is_claimed {
        return Ok(Outcome::Unknown(
            "no scratch file was written; if the store may keep half an upload, set commit_point: first_byte"
                .into(),
        ));
    }
    let fails = |what: String| {
        Ok(Outcome::failure(format!(
            "the store keeps half an upload: {what}; set commit_point: first_byte in the listener's upstream"
        )))
    };
    if in_time(file.delete(token)).await.is_err() {
        return Ok(Outcome::Unknown(
            "the scratch file can't be removed, so no larger one is written".into(),
        ));
    }
    // Some stores replace a file at once, but write a new one in place.
    if has_effect(file, token, Framing::Length).await? {
        return fails("one that was cut has left a new file".into());
    }
    let mut tried = Vec::new();
    for (framing, name, letter) in FRAMINGS {
        let is_possible = match framing {
            Framing::Length | Framing::Chunked => true,
            Framing::AwsTrailer => file.is_s3,
            Framing::AwsSigned => matches!(file.login, Login::S3(_)),
        };
        if !is_possible {
            continue;
        }
        in_time(upload(file, token, framing, letter)).await?;
        if file
            .read(&place.subject)
            .await?
            .is_some_and(|content| content == vec![letter; CHUNKS * CHUNK])
        {
            if has_effect(file, token, framing).await? {
                return fails(format!("one that was cut ({name}) has changed the file"));
            }
            tried.push(name);
        }
    }
    Ok(match tried.is_empty() {
        true => Outcome::Unknown("the store takes no upload of 256 KiB".into()),
        false => Outcome::Shown(format!(
            "an upload without its last byte has no effect: {}",
            tried.join(", ")
        )),
    })
}

async fn has_effect(file: &mut File<'_>, token: &Token, framing: Framing) -> Result<bool, ClientError> {
    let before = content(file).await?;
    in_time(upload(file, token, framing, CUT)).await?;
    sleep(PAUSE).await;
    Ok(content(file).await? != before)
}

async fn content(file: &mut File<'_>) -> Result<Option<Bytes>, ClientError> {
    match file.read(&file.place.subject).await {
        // Without the right to list, S3 refuses the read of a missing file.
        Err(error) if error.rejection() == Some(Rejection::Forbidden) => Ok(None),
        read => read,
    }
}

/// Uploads a file that has only this byte. With [`CUT`], the upload ends before the last one.
async fn upload(file: &mut File<'_>, token: &Token, framing: Framing, byte: u8) -> io::Result<()> {
    let gate = &file.place.gates[0];
    let port = token.port(&gate.url)?;
    let request = request(file, (&host(gate, &port), &file.place.subject), framing, byte)?;
    let len = memchr::memrchr(CUT, &request)
        .filter(|_| byte == CUT)
        .unwrap_or(request.len());
    let mut stream = port.connect().await?;
    let mut inbox = Buf::default();
    let _may_be_refused_early = stream.write_all(&request[..len]).await;
    if byte == CUT {
        sleep(PAUSE).await;
        let _has_ended_already = stream.end_writes();
    }
    while matches!(stream.read(&mut inbox).await, Ok(1..)) {}
    let head = &inbox.filled()[..find_head_end(inbox.filled(), 0).unwrap_or(0)];
    if let Ok(answer) = parse_response(head, "PUT", &mut HeaderStorage::new()) {
        let versions = answer
            .fields
            .iter()
            .filter(|field| field.name.eq_ignore_ascii_case("x-amz-version-id"));
        file.versions
            .extend(versions.map(|field| String::from_utf8_lossy(field.value).into_owned()));
    }
    Ok(())
}

fn request(file: &File<'_>, (host, target): (&str, &str), framing: Framing, byte: u8) -> io::Result<Vec<u8>> {
    let (login, content) = (&file.login, vec![byte; CHUNKS * CHUNK]);
    let len = content.len().to_string();
    let of_aws = [
        ("content-encoding", "aws-chunked"),
        ("x-amz-decoded-content-length", &*len),
        ("x-amz-trailer", CHECKSUM),
    ];
    // A hash would make the store refuse what it might keep from another client.
    let (fields, payload): (&[_], _) = match framing {
        Framing::Length => (&[], "UNSIGNED-PAYLOAD"),
        Framing::Chunked => (&[("transfer-encoding", "chunked")], "UNSIGNED-PAYLOAD"),
        Framing::AwsTrailer => (&of_aws, "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
        Framing::AwsSigned => (&of_aws[..2], "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"),
    };
    let fields = Vec::from_iter(fields.iter().copied().chain(file.demand.fields("PUT")));
    let head = Head {
        method: "PUT",
        host,
        target,
        fields: &fields,
    };
    let mut fields = login.fields(head, SignableBody::Precomputed(payload.into()))?;
    let body = match (framing, login) {
        (Framing::Length, _) => content,
        (Framing::AwsSigned, Login::S3(keys)) => chunked(&content, keys.chunk_signer(&fields), ""),
        (Framing::AwsTrailer, _) => {
            let checksum = BASE64_STANDARD.encode(crc32c::crc32c(&content).to_be_bytes());
            fields.extend((!matches!(login, Login::S3(_))).then(|| ("x-amz-content-sha256", payload.into())));
            chunked(&content, |_| String::new(), &format!("{CHECKSUM}:{checksum}\r\n"))
        }
        (Framing::Chunked | Framing::AwsSigned, _) => chunked(&content, |_| String::new(), ""),
    };
    fields.extend((framing != Framing::Chunked).then(|| ("content-length", body.len().to_string())));
    let lines: String = fields
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    Ok([
        format!("PUT {target} HTTP/1.1\r\n{lines}connection: close\r\n\r\n").into_bytes(),
        body,
    ]
    .concat())
}

fn chunked(content: &[u8], mut extension: impl FnMut(&[u8]) -> String, trailer: &str) -> Vec<u8> {
    let mut body = Vec::new();
    for chunk in content.chunks(CHUNK) {
        body.extend(
            [
                format!("{:x}{}\r\n", chunk.len(), extension(chunk)).as_bytes(),
                chunk,
                b"\r\n",
            ]
            .concat(),
        );
    }
    body.extend(format!("0{}\r\n{trailer}\r\n", extension(&[])).bytes());
    body
}

/// Each has its name, and the byte of its whole upload.
const FRAMINGS: [(Framing, &str, u8); 4] = [
    (Framing::Length, "Content-Length", b'a'),
    (Framing::Chunked, "chunked", b'b'),
    (Framing::AwsTrailer, "aws-chunked", b'c'),
    (Framing::AwsSigned, "signed chunks", b'd'),
];
/// No framing has this byte.
const CUT: u8 = b'~';
const CHUNK: usize = 64 * 1024;
const CHUNKS: usize = 4;
const CHECKSUM: &str = "x-amz-checksum-crc32c";
/// The store's time to take the bytes, and then to act on the cut.
const PAUSE: Duration = Duration::from_millis(500);
