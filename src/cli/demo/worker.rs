//! A worker of `fencegate demo`, which runs as its own process. It acquires the lock, reads the account, adds its
//! booking, and writes the account back.
//!
//! It behaves like a careful program: it checks the lock again right before it writes, sends its token with each
//! request, and starts over if its write is refused.
//!
//! The worker reports each step in a line on standard output, and continues when a line comes back. The demo
//! pauses it at such a point. The line is in the pipe before the process is resumed, so the worker notices no
//! pause.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::http::{DemoResponse, HttpTarget, read_response};
use crate::cli::process::with_context;

/// Book one amount under the lock (what `fencegate demo` runs as its workers)
#[derive(clap::Args, Debug)]
pub(crate) struct DemoWorkerArgs {
    /// Whose booking it is
    name: String,
    /// The amount to book
    #[arg(allow_negative_numbers = true)]
    amount: i64,
    /// The store, or the gate in front of it
    server: SocketAddr,
    /// The account's path
    path: String,
}

/// Does one booking.
pub(crate) fn run(args: &DemoWorkerArgs) -> ExitCode {
    let booking = async {
        book(args)
            .await
            .map_err(with_context(format!("worker {} failed", args.name)))
    };
    super::block_on(booking)
}

async fn book(args: &DemoWorkerArgs) -> io::Result<()> {
    loop {
        let token = report("lock")?.parse().map_err(io::Error::other)?;
        let account = HttpTarget::new(args.server, &args.path, Some(token));
        let read = account.request("GET", b"").await?;
        let mut text = String::from_utf8(read.body).map_err(io::Error::other)?;
        let balance = balance(&text).filter(|_| read.status == 200);
        let balance =
            balance.ok_or_else(|| io::Error::other(format!("status {}: {text:.200}", read.status)))?;
        report(&format!("read {balance}"))?;
        text.push_str(&format!("{} {:+}\n", args.name, args.amount));
        report("renew")?;
        let (sent, response) = write(account, text.as_bytes()).await?;
        let status = response.status;
        let reason = response.field("Fencegate-Reason");
        let highest = response.field("Fencing-Token-Highest");
        report(format!("answer {sent} {status} {reason} {highest}").trim_end())?;
        if status == 200 {
            return report("release").map(drop);
        }
        // The write was refused, so the result of the old read is worthless. The loop acquires the lock again, and
        // makes a new read.
    }
}

/// Writes the object in two halves. Returns how many bytes were sent, and the response.
async fn write(object: HttpTarget<'_>, body: &[u8]) -> io::Result<(usize, DemoResponse)> {
    let mut stream = object.begin("PUT", body.len()).await?;
    let (first, rest) = body.split_at(body.len() / 2);
    stream.write_all(first).await?;
    report(&format!("half {} of {} bytes", first.len(), body.len()))?;
    // Like a good client, the worker doesn't send the rest if a response has arrived already.
    if timeout(Duration::from_millis(1), stream.readable()).await.is_ok() {
        return Ok((first.len(), read_response(stream).await?));
    }
    stream.write_all(rest).await?;
    Ok((body.len(), read_response(stream).await?))
}

/// Reports a step to the demo, and waits for the demo's line.
fn report(step: &str) -> io::Result<String> {
    writeln!(io::stdout(), "{step}")?;
    let mut line = String::new();
    if io::stdin().read_line(&mut line)? == 0 {
        // The demo has ended, and has told its user why.
        std::process::exit(1);
    }
    Ok(line.trim_end().to_owned())
}

/// The sum of all bookings of an account. `None` for an object that is damaged.
pub(crate) fn balance(account: &str) -> Option<i64> {
    let amount = |line: &str| line.strip_suffix('\n')?.split_once(' ')?.1.parse::<i64>().ok();
    account.split_inclusive('\n').map(amount).sum()
}

#[cfg(test)]
mod tests {
    use super::balance;

    #[test]
    fn a_torn_account_has_no_balance() {
        assert_eq!(balance("opening +100\nB -70\n"), Some(30));
        assert_eq!(balance("opening +100\nB -70"), None);
        assert_eq!(balance("opening +100\nB\n"), None);
    }
}
