//! Converts a MySQL client's password between clear text and RSA during a login, if only one side of the gate has TLS.
//!
//! `caching_sha2_password` needs the password itself whenever the server has not cached it. Inside TLS, the client sends it
//! in clear text. Without TLS, the client asks for the server's RSA key, and encrypts it. The gate keeps no password.

use std::sync::OnceLock;
use std::time::Duration;

use getrandom::SysRng;
use rsa::PrivateKey;
use rsa::pkcs8::{EncodePublicKey, LineEnding};
use sha1::Sha1;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::packets::PacketSequence;
use crate::base::Reason;
use crate::clients::mysql::password::{KEY_BYTES, encrypt, xor_with_nonce};
use crate::gate::upstream::UpstreamConn;
use crate::protocols::sql::{SqlClientConn, SqlSessionEnd};
use crate::wire::mysql::{ASKS_FOR_KEY, ERR, MORE_DATA};

/// The gate's RSA key. It stays for the life of the process, because some drivers keep a key for their next login.
static OWN_KEY: OnceLock<Option<PrivateKey>> = OnceLock::new();
/// Limits the RSA work to one core, because any client can cause it.
static RSA_PERMITS: Semaphore = Semaphore::const_new(1);

/// Turns the client's response to a request for the password into the response that the server expects.
pub(crate) async fn convert(
    packets: &mut PacketSequence,
    (client, server): (&mut SqlClientConn, &mut UpstreamConn),
    response: Vec<u8>,
    nonce: &[u8],
) -> Result<Vec<u8>, SqlSessionEnd> {
    let stream = server.stream();
    let takes_clear_text = stream.tls_state().is_some() || stream.peer_address().is_none();
    // The command `fencegate hold` on this host may terminate the client's TLS, so a local client may have TLS too.
    let may_have_tls = client.stream.tls_state().is_some() || client.stream.is_local();
    match (
        takes_clear_text,
        response == ASKS_FOR_KEY,
        is_encrypted(&response),
    ) {
        (true, true, _) => {
            send_own_key(packets, client).await?;
            Ok(decrypt(packets.read_client(client).await?, nonce).await)
        }
        (true, _, true) => Ok(decrypt(response, nonce).await),
        // Through `fencegate hold`, a client without TLS arrives inside TLS. So not every response is clear text.
        (false, false, false) if may_have_tls => {
            encrypt_for_server(packets, (client, server), &xor_with_nonce(&response, nonce)).await
        }
        _ => Ok(response),
    }
}

async fn send_own_key(packets: &mut PacketSequence, client: &mut SqlClientConn) -> Result<(), SqlSessionEnd> {
    let key = run_rsa_blocking(|| {
        let key = OWN_KEY.get_or_init(|| PrivateKey::new(&mut SysRng, 8 * KEY_BYTES).ok());
        key.as_ref()?
            .to_public_key()
            .to_public_key_pem(LineEnding::LF)
            .ok()
    });
    let key = key.await;
    let key = key.ok_or_else(|| {
        SqlSessionEnd::new(Reason::Overloaded, "the gate can't make a key for the password")
    })?;
    packets
        .send_client(client, &[&[MORE_DATA], key.as_bytes()].concat())
        .await
}

/// If the client has used another key, the server gets an empty password, and refuses it.
async fn decrypt(encrypted: Vec<u8>, nonce: &[u8]) -> Vec<u8> {
    let decrypting = run_rsa_blocking(move || OWN_KEY.get()?.as_ref()?.oaep_decrypt::<Sha1>(&encrypted).ok());
    let (secret, ()) = tokio::join!(decrypting, sleep(DECRYPTION_TIME_MIN));
    secret.map_or(NO_PASSWORD.to_vec(), |secret| xor_with_nonce(&secret, nonce))
}

/// Runs RSA work on a blocking thread, so that the other sessions of this core don't wait for it.
async fn run_rsa_blocking<T: Send + 'static>(work: impl FnOnce() -> Option<T> + Send + 'static) -> Option<T> {
    let permit = RSA_PERMITS.acquire().await.ok()?;
    spawn_blocking(move || (work(), permit).0).await.ok()?
}

async fn encrypt_for_server(
    packets: &mut PacketSequence,
    (client, server): (&mut SqlClientConn, &mut UpstreamConn),
    secret: &[u8],
) -> Result<Vec<u8>, SqlSessionEnd> {
    packets.send_server(server, &ASKS_FOR_KEY).await?;
    let response = packets.read_server(server).await?;
    if response.first() == Some(&ERR) {
        return packets
            .send_client(client, &response)
            .await
            .and(Err(SqlSessionEnd::Over));
    }
    let key = response.strip_prefix(&[MORE_DATA]);
    if let Some(encrypted) = key.and_then(|key| encrypt(key, secret)) {
        return Ok(encrypted);
    }
    // An empty password ends the server's login cleanly.
    packets.send_server(server, &NO_PASSWORD).await?;
    packets.read_server(server).await?;
    Err(SqlSessionEnd::new(Reason::NotAllowed, NEEDS_TLS))
}

/// Whether the response looks like RSA ciphertext: random bytes of a key's size. A client with a cached key sends that.
fn is_encrypted(response: &[u8]) -> bool {
    response.len().is_multiple_of(128) && str::from_utf8(response).is_err()
}

/// Each decryption takes at least this long, so that its duration reveals nothing.
const DECRYPTION_TIME_MIN: Duration = Duration::from_millis(50);
const NO_PASSWORD: [u8; 1] = [0];
const NEEDS_TLS: &str =
    "the password can't be encrypted with the server's RSA key; set upstream.tls in this listener";
