//! The demo's store, a process of its own. It serves a folder over HTTP, without authentication, and knows nothing
//! of tokens, locks or the gate. As in S3, `PUT /BUCKET` makes a bucket, and only a whole upload replaces an object.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

use axum::Router;
use axum::extract::DefaultBodyLimit;
use bytes::Bytes;
use http::{Method, StatusCode, Uri};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;

use crate::base::ByteBuf;
use crate::cli::error::CliError;
use crate::cli::process::with_context;
use crate::net::{AsyncIoAdapter, NetStream};

/// Serve a folder over HTTP (what `fencegate demo` runs as its store)
#[derive(clap::Args, Debug)]
pub(crate) struct DemoStoreArgs {
    /// The folder; each folder in it is a bucket
    #[arg(long)]
    dir: PathBuf,
    /// Where to listen; port 0 lets the system choose
    #[arg(long, default_value = "127.0.0.1:0")]
    bind: SocketAddr,
}

/// Prints `listening ADDRESS`, and serves until the process is ended.
pub(crate) fn run(args: &DemoStoreArgs) -> ExitCode {
    super::block_on(serve(args))
}

async fn serve(args: &DemoStoreArgs) -> Result<(), CliError> {
    let folder = fs::canonicalize(&args.dir)
        .map_err(with_context(format!("{} can't be served", args.dir.display())))?;
    let not_listening = || with_context(format!("the store can't listen on {}", args.bind));
    let listener = TcpListener::bind(args.bind).await.map_err(not_listening())?;
    println!("listening {}", listener.local_addr().map_err(not_listening())?);
    // axum calls this only when the whole body has come.
    let handler = move |method: Method, uri: Uri, body: Bytes| async move {
        apply(&folder, &method, uri.path(), &body)
    };
    let store: Router = Router::new()
        .fallback(handler)
        .layer(DefaultBodyLimit::max(OBJECT_BYTES_MAX));
    // `axum::serve` would bring another server of HTTP/2 into the program.
    loop {
        let (socket, _) = listener.accept().await.map_err(not_listening())?;
        let socket = TokioIo::new(AsyncIoAdapter::new(NetStream::tcp(socket), ByteBuf::default()));
        let serving = http1::Builder::new().serve_connection(socket, TowerToHyperService::new(store.clone()));
        tokio::spawn(async { drop(serving.await) });
    }
}

/// Carries out one request. It blocks the only thread, so no other request sees half an object.
fn apply(folder: &Path, method: &Method, path: &str, body: &[u8]) -> Result<Vec<u8>, StatusCode> {
    let path = path.strip_prefix('/').unwrap_or_default();
    let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
    if matches!(bucket, "" | "." | "..") || matches!(key, "." | "..") {
        return Err(StatusCode::BAD_REQUEST);
    }
    // A key is the name of one file, so it can't lead out of its bucket.
    let file = folder.join(bucket).join(key.replace('/', "%2F"));
    let done = match (method.as_str(), key) {
        ("PUT", "") => fs::create_dir_all(file).map(|()| vec![]),
        (_, "") => return Err(StatusCode::NOT_IMPLEMENTED),
        ("PUT", _) => fs::write(file, body).map(|()| vec![]),
        ("DELETE", _) => fs::remove_file(file).map(|()| vec![]),
        ("GET" | "HEAD", _) => fs::read(file),
        _ => return Err(StatusCode::NOT_IMPLEMENTED),
    };
    done.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => StatusCode::NOT_FOUND,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    })
}

const OBJECT_BYTES_MAX: usize = 64 << 20;
