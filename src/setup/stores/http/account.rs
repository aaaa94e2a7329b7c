//! Reads the policies of a user directly from an S3 store, past the gate. It is the user of the job (the program whose
//! writes are fenced). `fencegate bypass` and `fencegate verify` learn from the policies what the job may write, and
//! which header fields a write must have.

use bytes::Bytes;
use hyper::Response;
use serde_json::Value;

use crate::clients::http::{HttpStoreLogin, OutgoingHead};
use crate::clients::{ClientError, connect};
use crate::endpoint::Endpoint;
use crate::setup::stores::s3::S3Product;

/// All policies of the user, merged into one. Only MinIO shows them, so this is null at other stores.
pub(super) async fn policy(server: &Endpoint, login: &HttpStoreLogin) -> Result<Value, ClientError> {
    if !matches!(login, HttpStoreLogin::S3(_)) || S3Product::at(server, "").await? != S3Product::Minio {
        return Ok(Value::Null);
    }
    let response = get(server, login, "/minio/admin/v3/accountinfo").await?;
    let account: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    Ok(account["Policy"].clone())
}

pub(super) async fn get(
    server: &Endpoint,
    login: &HttpStoreLogin,
    target: &str,
) -> Result<Response<Bytes>, ClientError> {
    let head = OutgoingHead {
        method: "GET",
        host: &server.short_address(),
        target,
        fields: &[],
    };
    Ok(login.send(connect(server).await?, head, b"").await?)
}
