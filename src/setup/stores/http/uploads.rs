//! The check `cut-upload` of `fencegate verify`: the store must discard an upload that lacks its last byte. The gate
//! relies on that. When a new lock holder arrives, it *cuts* an old holder's upload: it aborts it before the last byte.
//!
//! Here the client breaks off before the last byte, and the gate then cuts the upload in the same way.

use std::io;
use std::time::Duration;

use aws_sigv4::http_request::SignableBody;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use tokio::time::sleep;

use super::file::{ScratchFile, host};
use crate::base::ByteBuf;
use crate::clients::http::{HttpStoreLogin, OutgoingHead};
use crate::clients::{ClientError, StoreErrorKind, with_step_timeout};
use crate::hold::HolderTokens;
use crate::setup::outcome::CheckOutcome;
use crate::wire::http1::{HeaderStorage, find_head_end, parse_response};

#[derive(Clone, Copy, PartialEq, Eq)]
enum UploadFraming {
    Length,
    Chunked,
    /// The `aws-chunked` encoding of S3, with a checksum in a trailer.
    AwsTrailer,
    /// The `aws-chunked` encoding of S3, with a signature in each chunk.
    AwsSigned,
}

pub(super) async fn check(
    file: &mut ScratchFile<'_>,
    token: &HolderTokens,
) -> Result<CheckOutcome, ClientError> {
    let target = file.target;
    if !target.gates[0].report().is_some_and(|report| report.cuts_uploads) {
        return Ok(
            match target
                .gates
                .iter()
                .any(|gate| gate.report().is_some_and(|report| report.cuts_uploads))
            {
                true => CheckOutcome::failure(
                    "the gates differ in upstream.commit_point; give all the same".into(),
                ),
                false => CheckOutcome::Shown("with commit_point: first_byte, the gate cuts no upload".into()),
            },
        );
    }
    if file.uses_claims {
        return Ok(CheckOutcome::Unknown(
            "no scratch file was written; if the store may keep half an upload, set commit_point: first_byte"
                .into(),
        ));
    }
    let fails = |what: String| {
        Ok(CheckOutcome::failure(format!(
            "the store keeps half an upload: {what}; set commit_point: first_byte in the listener's upstream"
        )))
    };
    if with_step_timeout(file.delete(token)).await.is_err() {
        return Ok(CheckOutcome::Unknown(
            "the scratch file can't be removed, so no larger one is written".into(),
        ));
    }
    // Some stores replace an existing file atomically, but write a new file in place.
    if cut_upload_has_effect(file, token, UploadFraming::Length).await? {
        return fails("one that was cut has left a new file".into());
    }
    let mut tried = Vec::new();
    for (framing, name, letter) in FRAMINGS {
        let is_possible = match framing {
            UploadFraming::Length | UploadFraming::Chunked => true,
            UploadFraming::AwsTrailer => file.is_s3,
            UploadFraming::AwsSigned => matches!(file.login, HttpStoreLogin::S3(_)),
        };
        if !is_possible {
            continue;
        }
        with_step_timeout(upload(file, token, framing, letter)).await?;
        if file
            .read(&target.subject)
            .await?
            .is_some_and(|content| content == vec![letter; CHUNK_COUNT * CHUNK_BYTES])
        {
            if cut_upload_has_effect(file, token, framing).await? {
                return fails(format!("one that was cut ({name}) has changed the file"));
            }
            tried.push(name);
        }
    }
    Ok(match tried.is_empty() {
        true => CheckOutcome::Unknown("the store takes no upload of 256 KiB".into()),
        false => CheckOutcome::Shown(format!(
            "an upload without its last byte has no effect: {}",
            tried.join(", ")
        )),
    })
}

/// Whether an upload that is cut changes the file.
async fn cut_upload_has_effect(
    file: &mut ScratchFile<'_>,
    token: &HolderTokens,
    framing: UploadFraming,
) -> Result<bool, ClientError> {
    let before = content(file).await?;
    with_step_timeout(upload(file, token, framing, CUT_FILL_BYTE)).await?;
    sleep(PAUSE).await;
    Ok(content(file).await? != before)
}

async fn content(file: &mut ScratchFile<'_>) -> Result<Option<Bytes>, ClientError> {
    match file.read(&file.target.subject).await {
        // Without the right to list, S3 refuses the read of a missing file.
        Err(error) if error.rejection() == Some(StoreErrorKind::Forbidden) => Ok(None),
        read => read,
    }
}

/// Uploads a file that is filled with `byte`. If that is [`CUT_FILL_BYTE`], the upload ends before its last byte.
async fn upload(
    file: &mut ScratchFile<'_>,
    token: &HolderTokens,
    framing: UploadFraming,
    byte: u8,
) -> io::Result<()> {
    let gate = &file.target.gates[0];
    let port = token.port(&gate.url)?;
    let request = request(file, (&host(gate, &port), &file.target.subject), framing, byte)?;
    let len = memchr::memrchr(CUT_FILL_BYTE, &request)
        .filter(|_| byte == CUT_FILL_BYTE)
        .unwrap_or(request.len());
    let mut stream = port.connect().await?;
    let mut inbox = ByteBuf::default();
    let _may_be_refused_early = stream.write_all(&request[..len]).await;
    if byte == CUT_FILL_BYTE {
        sleep(PAUSE).await;
        let _has_ended_already = stream.end_writes();
    }
    while matches!(stream.read(&mut inbox).await, Ok(1..)) {}
    let head = &inbox.filled()[..find_head_end(inbox.filled(), 0).unwrap_or(0)];
    if let Ok(response) = parse_response(head, "PUT", &mut HeaderStorage::new()) {
        let versions = response
            .fields
            .iter()
            .filter(|field| field.name.eq_ignore_ascii_case("x-amz-version-id"));
        file.versions
            .extend(versions.map(|field| String::from_utf8_lossy(field.value).into_owned()));
    }
    Ok(())
}

fn request(
    file: &ScratchFile<'_>,
    (host, target): (&str, &str),
    framing: UploadFraming,
    byte: u8,
) -> io::Result<Vec<u8>> {
    let login = &file.login;
    let content = vec![byte; CHUNK_COUNT * CHUNK_BYTES];
    let len = content.len().to_string();
    let of_aws = [
        ("content-encoding", "aws-chunked"),
        ("x-amz-decoded-content-length", &*len),
        ("x-amz-trailer", CHECKSUM),
    ];
    // The request has no payload hash. With a hash, the store would refuse a cut upload, although it might keep the
    // cut upload of a client that sends no hash.
    let (fields, payload): (&[_], _) = match framing {
        UploadFraming::Length => (&[], "UNSIGNED-PAYLOAD"),
        UploadFraming::Chunked => (&[("transfer-encoding", "chunked")], "UNSIGNED-PAYLOAD"),
        UploadFraming::AwsTrailer => (&of_aws, "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
        UploadFraming::AwsSigned => (&of_aws[..2], "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"),
    };
    let fields = Vec::from_iter(fields.iter().copied().chain(file.required_headers.fields("PUT")));
    let head = OutgoingHead {
        method: "PUT",
        host,
        target,
        fields: &fields,
    };
    let mut fields = login.fields(head, SignableBody::Precomputed(payload.into()))?;
    let body = match (framing, login) {
        (UploadFraming::Length, _) => content,
        (UploadFraming::AwsSigned, HttpStoreLogin::S3(keys)) => {
            chunked(&content, keys.chunk_signer(&fields), "")
        }
        (UploadFraming::AwsTrailer, _) => {
            let checksum = BASE64_STANDARD.encode(crc32c::crc32c(&content).to_be_bytes());
            fields.extend(
                (!matches!(login, HttpStoreLogin::S3(_))).then(|| ("x-amz-content-sha256", payload.into())),
            );
            chunked(&content, |_| String::new(), &format!("{CHECKSUM}:{checksum}\r\n"))
        }
        (UploadFraming::Chunked | UploadFraming::AwsSigned, _) => chunked(&content, |_| String::new(), ""),
    };
    fields.extend((framing != UploadFraming::Chunked).then(|| ("content-length", body.len().to_string())));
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
    for chunk in content.chunks(CHUNK_BYTES) {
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

/// Each framing, with its name for the user and the byte that fills its complete upload.
const FRAMINGS: [(UploadFraming, &str, u8); 4] = [
    (UploadFraming::Length, "Content-Length", b'a'),
    (UploadFraming::Chunked, "chunked", b'b'),
    (UploadFraming::AwsTrailer, "aws-chunked", b'c'),
    (UploadFraming::AwsSigned, "signed chunks", b'd'),
];
/// The byte that fills a cut upload. It occurs in no framing, so its last occurrence is the end of the content.
const CUT_FILL_BYTE: u8 = b'~';
const CHUNK_BYTES: usize = 64 * 1024;
const CHUNK_COUNT: usize = 4;
const CHECKSUM: &str = "x-amz-checksum-crc32c";
/// How long the store gets to take the bytes, and then again to react to the cut.
const PAUSE: Duration = Duration::from_millis(500);
