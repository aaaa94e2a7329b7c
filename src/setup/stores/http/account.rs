//! Asks an S3 store, past the gate, about the job's own user.

use bytes::Bytes;
use hyper::Response;
use serde_json::Value;

use crate::clients::http::{Head, Login};
use crate::clients::{ClientError, connect};
use crate::endpoint::Endpoint;
use crate::setup::stores::s3::Product;

/// All policies of the user as one. Only MinIO shows them, so this is null elsewhere.
pub(super) async fn policy(server: &Endpoint, login: &Login) -> Result<Value, ClientError> {
    if !matches!(login, Login::S3(_)) || Product::at(server, "").await? != Product::Minio {
        return Ok(Value::Null);
    }
    let answer = get(server, login, "/minio/admin/v3/accountinfo").await?;
    let account: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
    Ok(account["Policy"].clone())
}

pub(super) async fn get(
    server: &Endpoint,
    login: &Login,
    target: &str,
) -> Result<Response<Bytes>, ClientError> {
    let head = Head {
        method: "GET",
        host: &server.short_address(),
        target,
        fields: &[],
    };
    Ok(login.ask(connect(server).await?, head, b"").await?)
}
