//! A real store as a process of its own: the crate s3s-fs serves a folder as S3, without authentication. It
//! knows nothing of tokens, locks or the gate.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use hyper_util::rt::TokioIo;
use s3s::service::{S3Service, S3ServiceBuilder};
use tokio::net::{TcpListener, TcpStream};

use super::process::because;
use crate::cli::failed::Failed;

/// Serve a folder as S3 (what `fencegate demo` runs as its store)
#[derive(clap::Args, Debug)]
pub struct StoreArgs {
    /// The folder; each folder in it is a bucket
    #[arg(long)]
    dir: PathBuf,
    /// Where to listen; port 0 lets the system choose
    #[arg(long, default_value = "127.0.0.1:0")]
    bind: SocketAddr,
}

/// Prints `listening ADDRESS`, and serves until the process is ended.
pub fn run(args: &StoreArgs) -> ExitCode {
    match super::block_on(serve(args)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failed) => failed.report(),
    }
}

async fn serve(args: &StoreArgs) -> Result<(), Failed> {
    let folder = s3s_fs::FileSystem::new(&args.dir)
        .map_err(|error| Failed::now(format!("{} can't be served: {error:?}", args.dir.display())))?;
    let service = S3ServiceBuilder::new(folder).build();
    let unheard = || because(format!("the store can't listen on {}", args.bind));
    let listener = TcpListener::bind(args.bind).await.map_err(unheard())?;
    println!("listening {}", listener.local_addr().map_err(unheard())?);
    loop {
        // An accept fails where its client has gone, or where the process has too many open files for the
        // moment.
        match listener.accept().await {
            Ok((stream, _)) => serve_connection(stream, service.clone()),
            Err(_) => tokio::task::yield_now().await,
        }
    }
}

/// The task ends with its connection, or with the process.
fn serve_connection(stream: TcpStream, service: S3Service) {
    tokio::spawn(async move {
        // A client that breaks off in the middle of a body is an error here. The store has dropped its write.
        let _ = hyper::server::conn::http1::Builder::new()
            .serve_connection(TokioIo::new(stream), service)
            .await;
    });
}
