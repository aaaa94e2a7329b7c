//! `fencegate demo`: a paused lock holder's late write corrupts a store, and the gate refuses the same
//! write.
//!
//! The store, the workers and the gate are processes, and a worker is really stopped past its lease. All of
//! them listen on 127.0.0.1 on free ports, and keep their files in a temporary folder. However the demo ends,
//! the processes end too. The folder stays only if the demo is killed.

mod http;
mod output;
mod setup;
mod store;
mod story;
mod with_hold;
mod worker;

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;

use futures_util::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

pub(crate) use store::{DemoStoreArgs, run as run_store};
pub(crate) use worker::{DemoWorkerArgs, run as run_worker};

use super::error::CliError;
use super::process::{self, with_context};
use output::{explain, heading, print};
use setup::{DemoLock, LEASE, ServerProcess, request_store, start_gate, start_store};
use story::{Story, WITH_GATE, WITHOUT_GATE};

/// Show a paused lock holder's late write corrupting a store, and the gate refusing it
#[derive(clap::Args, Debug)]
pub(crate) struct DemoArgs {
    /// Leave the store and the gate running, and say how to try them with curl
    #[arg(long)]
    keep: bool,
    /// Only show what happens without the gate
    #[arg(long, conflicts_with = "keep")]
    without_gate: bool,
}

/// Runs the demo. It succeeds if every step had its expected result. With `--keep`, Ctrl-C must then end it.
pub(crate) fn run(args: &DemoArgs) -> ExitCode {
    block_on(play_until_signal(args))
}

/// Runs the task on this thread only, because the kernel kills a child process when the thread that started it ends.
fn block_on(task: impl Future<Output = Result<(), CliError>>) -> ExitCode {
    let ended = super::runtime().and_then(|runtime| runtime.block_on(task));
    ended.map_or_else(|error| error.report(), |()| ExitCode::SUCCESS)
}

async fn play_until_signal(args: &DemoArgs) -> Result<(), CliError> {
    let kinds = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ];
    let signals: Result<Vec<Signal>, _> = kinds.into_iter().map(signal).collect();
    let mut signals = signals.map_err(with_context("the demo can't listen for Ctrl-C"))?;
    let folder = process::make_folder("demo")?;
    // The branch that loses is dropped, and with it all processes that it has started.
    let played = tokio::select! {
        played = play(args, &folder) => played,
        () = any_signal(&mut signals) => Err(CliError::runtime("interrupted; everything that the demo had started is ended")),
    };
    let outcome = match played {
        Ok(servers) if args.keep => tokio::select! {
            ended = keep_running(servers) => Err(ended),
            () = any_signal(&mut signals) => Ok(()),
        },
        played => played.map(drop),
    };
    // Before the folder is removed, because a process that still runs could write into it.
    process::reap_children();
    // The system's own clean-up of temporary files takes care of anything that can't be removed here.
    let _ = std::fs::remove_dir_all(&folder);
    outcome
}

async fn any_signal(signals: &mut [Signal]) {
    select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
}

/// The servers that still run after the last act.
struct DemoServers {
    store: ServerProcess,
    /// The gate, and its admin address.
    gate: Option<(ServerProcess, SocketAddr)>,
}

async fn play(args: &DemoArgs, folder: &Path) -> Result<DemoServers, CliError> {
    let begin = Instant::now();
    let store = start_store(folder).await?;
    introduce(&store);
    let mut story = Story {
        lock: DemoLock::new(),
        store: store.address,
        gate: None,
        endings: vec![],
    };
    for act in &WITHOUT_GATE {
        story.play(act).await?;
    }
    let mut gate = None;
    if !args.without_gate {
        let (server, _) = gate.insert(start_gate(folder, store.address).await?);
        introduce_gate(server);
        story.gate = Some(server.address);
        for act in &WITH_GATE {
            story.play(act).await?;
        }
    }
    heading("In short");
    for (title, ending) in &story.endings {
        print(&format!("   {title}\n      {ending}"));
    }
    explain(&format!(
        "The demo checked every step above, and read the stored data from the store itself. It took {:.1} s.",
        begin.elapsed().as_secs_f64()
    ));
    if let Some((gate, _)) = &gate {
        with_hold::play(folder, store.address, gate.address).await?;
    }
    Ok(DemoServers { store, gate })
}

fn introduce(store: &ServerProcess) {
    heading("fencegate demo: what a paused lock holder does to your data");
    explain(&format!(
        "A store runs as process {} (a folder served over HTTP, at {}). It knows nothing of tokens. A lock service gives leases of {} ms. With each lease comes \
         a token, a number that only grows.",
        store.process.id().unwrap_or_default(),
        store.address,
        LEASE.as_millis(),
    ));
    explain(
        "Two workers, A and B, are processes too. To book an amount, a worker takes the lock, reads the account, adds a line, and writes \
         the account back: the store can only replace a whole object. So the lock is all that keeps one booking from overwriting another.",
    );
}

fn introduce_gate(gate: &ServerProcess) {
    heading("Now fencegate runs in front of the same store, which doesn't know about it.");
    explain(&format!(
        "`fencegate serve` runs as process {}, at {}. For each bucket it keeps the highest token that it has seen. The workers send theirs \
         as the header Fencing-Token, as they did before.",
        gate.process.id().unwrap_or_default(),
        gate.address,
    ));
}

/// Lets the user try the servers. Returns only if one of them has ended by itself.
async fn keep_running(servers: DemoServers) -> CliError {
    let (mut store, Some((mut gate, admin))) = (servers.store, servers.gate) else {
        return CliError::runtime("no gate runs");
    };
    if let Err(error) = request_store(store.address, "PUT", "/try-it", "").await {
        return error;
    }
    heading("Try it yourself, in another terminal");
    print(&format!(
        "   GATE=http://{} STORE=http://{}
   curl -i -X PUT -d new -H 'Fencing-Token: 42' $GATE/try-it/note    # 200
   curl -i -X PUT -d old -H 'Fencing-Token: 41' $GATE/try-it/note    # 412
   curl -i -X PUT -d any $GATE/try-it/note                           # 428
   curl $STORE/try-it/note                                           # new
   curl http://{admin}/api/v1/fences",
        gate.address, store.address
    ));
    explain(&format!(
        "Ctrl-C here (or `kill {}`) ends it all.",
        std::process::id()
    ));
    let (what, ended) = tokio::select! {
        ended = store.process.wait() => ("store", ended),
        ended = gate.process.wait() => ("gate", ended),
    };
    CliError::runtime(format!("the {what} has ended by itself: {ended:?}"))
}
