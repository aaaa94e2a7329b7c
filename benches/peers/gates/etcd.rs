//! One member of etcd with its data on a disk, and what it has counted.

use std::process::Command;

use etcd_client::{Client, GetOptions, GetResponse, Txn, TxnOp};
use tempfile::TempDir;

use super::RUNTIME;
use super::holder::get;
use crate::options::cache;
use crate::process::{Process, free_port, wait_until};

pub struct Etcd {
    pub port: u16,
    pub process: Process,
    _folder: TempDir,
}

/// What [`Etcd::counts`] returns, and the metric for it.
pub const COUNTERS: [(&str, &str); 3] = [
    ("messages received", "grpc_server_msg_received_total"),
    ("proposals committed", "etcd_server_proposals_committed_total"),
    ("messages sent", "grpc_server_msg_sent_total"),
];
pub type Counts = [f64; COUNTERS.len()];

/// etcd's default for the operations of a transaction.
const OPERATIONS_MAX: usize = 128;

impl Etcd {
    pub fn start() -> Etcd {
        Etcd::start_with(&[])
    }

    pub fn start_with(more_options: &[&str]) -> Etcd {
        let (port, peer, folder) = (free_port(), free_port(), tempfile::tempdir_in(cache()).unwrap());
        let [client, peer] = [port, peer].map(|port| format!("http://127.0.0.1:{port}"));
        let options = format!(
            "--name m --data-dir data --listen-client-urls {client} --advertise-client-urls {client} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster m={peer}"
        );
        let mut command = Command::new("etcd");
        command
            .args(options.split(' '))
            .args(more_options)
            .current_dir(&folder);
        command.env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH);
        let process = Process::listening(&mut command, port);
        wait_until("etcd", || get(port, "/health").is_ok());
        Etcd {
            port,
            process,
            _folder: folder,
        }
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The sums since the start. Reading them changes none.
    pub fn counts(&self) -> Counts {
        let metrics = get(self.port, "/metrics").unwrap();
        COUNTERS.map(|(_, metric)| sum_of(&metrics, metric))
    }

    /// The bytes of the keys and their history. They count against the quota.
    pub fn bytes(&self) -> f64 {
        sum_of(
            &get(self.port, "/metrics").unwrap(),
            "etcd_mvcc_db_total_size_in_use_in_bytes",
        )
    }

    pub fn revision(&self) -> f64 {
        self.count("nothing").header().unwrap().revision() as f64
    }

    /// The number of keys that start with `prefix`.
    pub fn keys(&self, prefix: &str) -> f64 {
        self.count(prefix).count() as f64
    }

    fn count(&self, prefix: &str) -> GetResponse {
        RUNTIME.block_on(async {
            let mut client = Client::connect([self.url()], None).await.unwrap();
            let options = GetOptions::new().with_prefix().with_count_only();
            client.get(prefix, Some(options)).await.unwrap()
        })
    }

    pub fn put_all(&self, keys: &[String], value: &str) {
        RUNTIME.block_on(async {
            let client = Client::connect([self.url()], None).await.unwrap();
            // Transactions that arrive together share a sync.
            for keys in keys.chunks(16 * OPERATIONS_MAX) {
                let commits = keys.chunks(OPERATIONS_MAX).map(async |keys| {
                    let puts: Vec<_> = keys.iter().map(|key| TxnOp::put(&**key, value, None)).collect();
                    client.kv_client().txn(Txn::new().and_then(puts)).await.unwrap();
                });
                futures_util::future::join_all(commits).await;
            }
        });
    }
}

/// The sum of a metric over its labels, from a page in Prometheus's format.
pub fn sum_of(metrics: &str, name: &str) -> f64 {
    let rests = metrics.lines().filter_map(|line| line.strip_prefix(name));
    rests
        .filter(|rest| rest.starts_with([' ', '{']))
        .map(|rest| rest.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
        .reduce(|sum, value| sum + value)
        .unwrap_or_else(|| panic!("there is no metric {name}"))
}
