//! A real S3 store: the crate s3s-fs serves a folder, and every request must be signed (SigV4). The store
//! runs on a thread of the test program.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::channel;

use hyper_util::rt::TokioIo;
use s3s::auth::SimpleAuth;
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::service::S3ServiceBuilder;
use tempfile::TempDir;
use tokio::net::TcpListener;

pub const ACCESS_KEY: &str = "key";
pub const SECRET_KEY: &str = "secret";

/// A running store with one bucket, `orders`.
pub struct S3 {
    folder: TempDir,
    pub port: u16,
}

impl S3 {
    pub fn start() -> S3 {
        S3::with_keys(ACCESS_KEY, SECRET_KEY)
    }

    pub fn with_keys(access_key: &str, secret_key: &str) -> S3 {
        let auth = SimpleAuth::from_single(access_key, secret_key);
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("orders")).unwrap();
        let path = folder.path().to_owned();
        let (sender, received) = channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async {
                let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
                sender.send(listener.local_addr().unwrap().port()).unwrap();
                serve(listener, path, auth).await;
            });
        });
        let port = received.recv().unwrap();
        S3 { folder, port }
    }

    /// The file that has the content of an object.
    pub fn file(&self, key: &str) -> PathBuf {
        self.folder.path().join("orders").join(key)
    }

    pub fn content(&self, key: &str) -> Option<String> {
        fs::read_to_string(self.file(key)).ok()
    }
}

async fn serve(listener: TcpListener, folder: PathBuf, auth: SimpleAuth) {
    let mut builder = S3ServiceBuilder::new(s3s_fs::FileSystem::new(folder).unwrap());
    builder.set_auth(auth);
    let mut config = S3Config::default();
    // Debian's boto3 presigns URLs with Signature Version 2, which s3s refuses by default.
    config.enable_sig_v2 = true;
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
    let service = builder.build();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let service = service.clone();
        tokio::spawn(async move {
            // A client that disconnects in the middle of a body causes an error here. The store has dropped
            // that write.
            let _ = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}
