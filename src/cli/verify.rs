//! `fencegate verify`: shows on the user's own store that a late write is refused, and checks what the gate assumes.
//!
//! It first asks each gate what a write would raise (`place.rs`), and says so. Only then does it take the lock twice,
//! and writes a scratch object (`scratch.rs`) with both tokens (`checks.rs`, `uploads.rs`, `spellings.rs`). Last, it
//! tries the gate without a login (`strangers.rs`), and the store directly (`direct.rs`).

mod checks;
mod direct;
mod findings;
mod place;
mod scratch;
mod spellings;
mod strangers;
mod uploads;

use std::io::IsTerminal;
use std::process::ExitCode;

use self::findings::{Check, Findings};
use self::place::Place;
use self::scratch::Scratch;
use super::failed::Failed;
use super::text::plain;
use crate::endpoint::Protocol;
use crate::hold::{Token, Trial};
use crate::report::Resource;

#[derive(clap::Args)]
#[command(
    after_help = "Exit codes: 0 a late write was refused, and no check fails; 1 otherwise; 2 wrong arguments, or no \
    confirmation; 75, 76 and 125 for the lock, as with hold."
)]
pub(super) struct Arguments {
    #[command(flatten)]
    hold: super::hold::Common,
    /// The store's own address, once for each store. Its path names the folder or the bucket, if the gate's URL doesn't.
    #[arg(long, value_name = "URL")]
    store: Vec<String>,
    /// The beginning of the job's Redis keys, as `orders:7:`. Without Redis, that of its file names.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
    /// The job has no password and no keys. A store that asks for them then counts as closed.
    #[arg(long)]
    anonymous: bool,
    /// Raise the marks without a question, even if the gate doesn't know that this lock guards them.
    #[arg(long)]
    yes: bool,
    /// Print the results as JSON.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(arguments: Arguments) -> Result<ExitCode, Failed> {
    let options = arguments.hold.with_command(vec!["fencegate-verify".into()]);
    let trial = Trial::new(&options).map_err(Failed::wrong)?;
    super::runtime()?.block_on(async {
        let places = place::find(&trial, &arguments.store, &arguments.prefix)
            .await
            .map_err(Failed::wrong)?;
        let mut all: Vec<Findings> = places
            .iter()
            .map(|place| Findings::new(place, checks::gate(place, &trial.lock_names)))
            .collect();
        let fenced: Vec<&Place> = all
            .iter()
            .filter(|one| one.is_ok(Check::Gate))
            .map(|one| one.place)
            .collect();
        let mut stop = None;
        announce_direct(&places);
        if trial.has_tokens && !fenced.is_empty() {
            let is_harmless = announce(&fenced, &trial.lock_names);
            stop = match is_harmless || arguments.yes || is_confirmed() {
                true => with_tokens(&trial, &mut all, arguments.yes).await.err(),
                false => Some((
                    super::WRONG,
                    "nothing was written or raised; add --yes to confirm".into(),
                )),
            };
        } else {
            eprintln!("verify sends no token, and raises nothing.");
        }
        for findings in all.iter_mut().filter(|_| stop.is_none()) {
            if findings.is_ok(Check::Gate) {
                findings.note(
                    Check::Stranger,
                    strangers::check(findings.place, options.strict).await,
                );
            }
            checks::without_token(findings, trial.has_tokens, arguments.anonymous).await;
        }
        let is_verified = findings::print(&all, stop.as_ref().map(|(_, why)| &**why), arguments.json)?;
        Ok(ExitCode::from(
            stop.map_or(u8::from(!is_verified), |(code, _)| code),
        ))
    })
}

/// Says what will be written and raised. True if that can shut out no true holder.
fn announce(places: &[&Place], locks: &[String]) -> bool {
    let mut is_harmless = true;
    eprintln!(
        "verify takes the lock twice, and uses both tokens. Like each new holder, it waits for older writes."
    );
    for place in places {
        match place.protocol() {
            Protocol::Tcp => eprintln!("At {}, it sends no payload.", plain(&place.shown())),
            _ => eprintln!(
                "At {}, it writes and removes {}.",
                plain(&place.shown()),
                plain(&place.scratch())
            ),
        }
        for resource in place.resources() {
            let risk = match &resource.lock {
                _ if resource.passes_without_token => {
                    " Writes without a token pass there: a raise cuts them, and may shut them out for good."
                }
                Some(lock) if locks.contains(lock) => "",
                _ => {
                    " The gate doesn't know that this lock guards it: if another one does, its holders may be shut out for good."
                }
            };
            is_harmless &= risk.is_empty();
            eprintln!("  It raises the mark of {}.{risk}", plain(&resource.name));
        }
    }
    is_harmless
}

fn announce_direct(places: &[Place]) {
    for store in places.iter().filter_map(|place| place.store.as_ref()) {
        eprintln!(
            "verify tries a harmless write directly at {}, as `fencegate bypass` does.",
            plain(&store.url.address())
        );
    }
}

fn is_confirmed() -> bool {
    let (input, mut answer) = (std::io::stdin(), String::new());
    if input.is_terminal() {
        eprint!("Is this the job's own lock, and may these marks rise? Type yes: ");
        let _counts_as_no = input.read_line(&mut answer);
    }
    answer.trim() == "yes"
}

/// Runs the checks that need tokens. The scratch object is removed even after a signal.
async fn with_tokens(
    trial: &Trial<'_>,
    all: &mut [Findings<'_>],
    allows_large_step: bool,
) -> Result<(), (u8, String)> {
    let mut refusal = None;
    let checking = trial.with_two_tokens(async |tokens, mut interrupted| {
        let mut resources = all
            .iter()
            .filter(|_| !allows_large_step)
            .flat_map(|one| one.place.resources());
        refusal = resources.find_map(|resource| large_step(resource, &tokens[1]));
        if refusal.is_some() {
            return;
        }
        for findings in all.iter_mut().filter(|one| one.is_ok(Check::Gate)) {
            let scratch = &mut Scratch::new(findings.place);
            let checking = async {
                checks::with_tokens(scratch, &tokens, findings).await;
                scratch.remove(&tokens[1]).await;
            };
            let is_interrupted = tokio::select! {
                () = &mut interrupted => true,
                () = checking => false,
            };
            if is_interrupted {
                scratch.remove(&tokens[1]).await;
            }
            findings
                .left
                .extend(scratch.may_exist.then(|| findings.place.scratch()));
            if is_interrupted {
                return;
            }
        }
    });
    checking.await?;
    refusal.map_or(Ok(()), |why| Err((super::WRONG, why)))
}

/// A lock of the same name in another service has numbers of another size.
fn large_step(resource: &Resource, token: &Token) -> Option<String> {
    let number = token.number_of(resource.lock.as_deref())?;
    (number.checked_ilog10()? > resource.magnitude? + 6).then(|| {
        format!(
            "nothing was written or raised: the token {number} is over a million times the mark of {}. If --lock is the job's own service, add --yes",
            resource.name
        )
    })
}
