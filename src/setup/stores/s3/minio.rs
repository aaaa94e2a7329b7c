//! Generates the script of `fencegate lock-down` for MinIO. The script changes MinIO's policies to match the
//! configuration, so that the job (the user's program) can write only through the gate. `minio.sh` has the functions
//! that it calls.
//!
//! Each listener has one policy, which denies writes that lack the gate's secret in `Referer`. The policy's name begins
//! with a hash of that secret. So a second run finds all policies of this configuration, also those of a listener that
//! was removed.

use std::io;

use aws_lc_rs::digest::{SHA256, digest};

use super::S3Product;
use super::keys::{KeyFiles, copied_user};
use super::policy::PolicyResources;
use crate::base::{hex, percent};
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::ExistingListener;
use crate::setup::stores::drafting::read_secret_file;
use crate::setup::stores::lock_down_options::{LockDownDirection, LockDownOptions};
use crate::setup::stores::step::{LockDownStep, call, script};

/// The facts about one listener that the script needs.
struct MinioJob<'l> {
    listener: &'l ExistingListener,
    /// The access keys of the listener's clients that may write.
    access_keys: Vec<String>,
}

/// The step with the script. One run covers all listeners of a server, because a bucket can move between listeners.
pub(super) fn step(
    listener: &ExistingListener,
    url: &Endpoint,
    options: &LockDownOptions,
) -> io::Result<LockDownStep> {
    let all = options.existing.listeners().iter();
    let is_locked =
        |one: &&ExistingListener| one.referer_file().is_some() && KeyFiles::of_clients(one).next().is_some();
    let (chosen, kept): (Vec<_>, Vec<_>) = match options.direction {
        LockDownDirection::Close => {
            let here = all
                .clone()
                .filter(is_locked)
                .filter(|one| one.has_url_of(url) && one.referer_file() == listener.referer_file());
            (here.collect(), all.collect())
        }
        LockDownDirection::Open => all.partition(|one| one.name == listener.name),
    };
    let jobs = chosen
        .into_iter()
        .map(MinioJob::of)
        .collect::<io::Result<Vec<_>>>()?;
    let mut steps = Vec::new();
    if options.direction == LockDownDirection::Close {
        // These calls stop the script before its first change if a denying policy of another set-up is in the way.
        steps.extend(
            jobs.iter()
                .flat_map(|job| job.for_each_key("find_earlier", options)),
        );
        for job in &jobs {
            steps.push(job.deny()?);
        }
    }
    let kept = kept.into_iter().filter_map(|one| policy_name(one).transpose());
    let kept = kept.collect::<io::Result<Vec<_>>>()?;
    steps.push(call("remove_all_but", kept.iter().map(String::as_str)));
    for job in &jobs {
        steps.extend(job.for_each_key("remove_earlier", options));
    }
    steps.push(call("echo", [completion_message(options.direction)]));
    let hints = jobs.iter().filter_map(|job| job.copied_user_hint(&options.alias));
    steps.extend(hints.map(|hint| call("echo", [&*hint])));
    // Without a secret, use a prefix that no policy has.
    let prefix = prefix(jobs[0].listener)?.unwrap_or("fencegate-none-".into());
    let variables = [
        ("URL", &*url_without_default_port(url)),
        ("ALIAS", &*options.alias),
        ("PREFIX", &*prefix),
    ];
    Ok(LockDownStep {
        text: text(&options.alias, &options.run_line(&jobs[0].listener.name)),
        script: Some(script(&about(url), &variables, &steps, include_str!("minio.sh"))),
    })
}

pub(super) fn text(alias: &str, run_line: &str) -> String {
    format!(
        "MinIO: on this host, after `mc alias set {alias} URL` with an administrator's keys:\n{run_line} {}",
        call("--alias", [alias])
    )
}

impl MinioJob<'_> {
    fn of(listener: &ExistingListener) -> io::Result<MinioJob<'_>> {
        let access_keys = KeyFiles::of_clients(listener).map(|files| read_secret_file(&files.access));
        Ok(MinioJob {
            listener,
            access_keys: access_keys.collect::<io::Result<_>>()?,
        })
    }

    fn deny(&self) -> io::Result<String> {
        let name = policy_name(self.listener)?.unwrap_or_default();
        let words = [&*name, self.listener.referer_file().unwrap_or_default()];
        let words = words
            .into_iter()
            .chain(self.access_keys.iter().map(String::as_str));
        let policy = PolicyResources::of_listener(self.listener).denial(S3Product::Minio, Some("@SECRET@"));
        Ok(format!("{} <<'POLICY'\n{policy:#}\nPOLICY", call("deny", words)))
    }

    /// One call of the shell `function` for each access key. That function deals with the denying policies that other
    /// lock-downs have left.
    fn for_each_key(&self, function: &str, options: &LockDownOptions) -> Vec<String> {
        let kind = match options.direction {
            LockDownDirection::Close => "all",
            LockDownDirection::Open => "unconditional",
        };
        let places = PolicyResources::of_listener(self.listener);
        let arns = Vec::from_iter(places.of_objects().map(|place| S3Product::Minio.arn(place)));
        let line = |key: &String| {
            call(
                function,
                [kind, key].into_iter().chain(arns.iter().map(String::as_str)),
            )
        };
        self.access_keys.iter().map(line).collect()
    }

    /// What is left to do if the gate's user has a copy of the job's rights. Neither direction needs such a user.
    fn copied_user_hint(&self, alias: &str) -> Option<String> {
        let user = copied_user(self.listener)?;
        Some(format!(
            "But the gate's user still has a copy of the job's rights. In the listener {}, name the job's own key files in \
             upstream.credentials, and reload each gate. Then: mc admin user remove {alias} {user}",
            self.listener.name
        ))
    }
}

fn policy_name(listener: &ExistingListener) -> io::Result<Option<String>> {
    let name = percent::encoded(&listener.name).replace('%', ".");
    Ok(prefix(listener)?.map(|prefix| prefix + &name))
}

fn prefix(listener: &ExistingListener) -> io::Result<Option<String>> {
    let secret = listener.referer_file().map(read_secret_file).transpose()?;
    let hash = secret.map(|secret| digest(&SHA256, secret.as_bytes()));
    Ok(hash.map(|hash| format!("fencegate-{}-", hex(&hash.as_ref()[..4]))))
}

/// The store's URL without a default port, as people write it for `mc alias set`.
fn url_without_default_port(url: &Endpoint) -> String {
    let (scheme, usual_port) = if url.checks_certificate() {
        ("https", ":443")
    } else {
        ("http", ":80")
    };
    format!("{scheme}://{}", url.address().trim_end_matches(usual_port))
}

fn about(url: &Endpoint) -> String {
    format!(
        "Changes the lock-down of MinIO at {}. You can run it again at any time.\n\
         It needs `mc alias set ALIAS URL` with an administrator's keys.",
        url.address()
    )
}

fn completion_message(direction: LockDownDirection) -> &'static str {
    match direction {
        LockDownDirection::Close => "MinIO is locked down. See that it holds with fencegate verify.",
        LockDownDirection::Open => "MinIO takes direct writes of the job again.",
    }
}
