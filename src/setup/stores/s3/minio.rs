//! Generates the script of `fencegate lock-down` for MinIO. The script changes MinIO's policies to match the
//! configuration, so that the job (the user's program) can write only through the gate. `minio.sh` has the functions
//! that it calls.
//!
//! Each listener has one policy, which denies writes that lack the gate's secret in `Referer`. The policy's name begins
//! with a hash of that secret. So a second run finds all policies of this configuration, also those of a listener that
//! was removed.

use std::io;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};

use super::S3Product;
use super::keys::KeyFiles;
use super::policy::PolicyResources;
use crate::base::{hex, percent};
use crate::endpoint::Endpoint;
use crate::report::is_copied_user;
use crate::setup::draft::absolute_path;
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
        steps.extend(job.end_earlier_lock_down(options)?);
    }
    steps.push(call("echo", [completion_message(options.direction)]));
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

    /// The calls that remove a lock-down of version 0.8 or earlier. There the job's user lost all writes, and the
    /// gate got a user with a copy of its rights. The old denial is removed before the gate takes over the job's
    /// keys, so the job can write at every moment.
    fn end_earlier_lock_down(&self, options: &LockDownOptions) -> io::Result<Vec<String>> {
        let copy = self.copy_of_keys()?;
        let is_closing = options.direction == LockDownDirection::Close;
        let mut steps = Vec::new();
        if is_closing && copy.as_ref().is_some_and(|copy| is_copied_user(&copy.user)) {
            steps.push(call("reload_gate", [&*options.file]));
        }
        steps.extend(self.for_each_key("remove_earlier", options));
        let Some(CopiedKeys {
            user,
            of_job,
            of_gate,
        }) = copy
        else {
            return Ok(steps);
        };
        for (target, link) in [(of_job.access, of_gate.access), (of_job.secret, of_gate.secret)] {
            steps.push(call("link", [&*link_target(&target, &link)?, &*link]));
        }
        if is_copied_user(&user) && options.existing.may_have_several_gates() {
            let advice = format!(
                "Give the other gates the same files. Then: mc admin user remove {} {user}",
                options.alias
            );
            steps.push(call("echo", [&*advice]));
        } else if is_copied_user(&user) {
            steps.push(call("remove_copy", [&*user]));
        }
        Ok(steps)
    }

    /// The key files that an earlier `init` has made for the gate. `None` if the gate reads the job's own files,
    /// or if an operator has given it a user or a role.
    fn copy_of_keys(&self) -> io::Result<Option<CopiedKeys>> {
        let (Some(of_gate), Some(of_job)) = (
            KeyFiles::of_gate(self.listener),
            KeyFiles::of_clients(self.listener).next(),
        ) else {
            return Ok(None);
        };
        let user = read_secret_file(&of_gate.access)?;
        let is_copy = is_copied_user(&user) || self.access_keys == [user.clone()];
        Ok(
            (is_copy && !of_gate.are_shared_with_client(self.listener)).then_some(CopiedKeys {
                user,
                of_job,
                of_gate,
            }),
        )
    }
}

/// The gate's own key files from an earlier `init`, and the job's files that are to replace them.
struct CopiedKeys {
    /// The access key in the gate's files.
    user: String,
    of_job: KeyFiles,
    of_gate: KeyFiles,
}

/// The target for a symbolic link. Within one folder it is relative, so that it still works after the folder has
/// moved.
fn link_target(target: &str, link: &str) -> io::Result<String> {
    let target = Path::new(target);
    match target.file_name() {
        Some(name) if target.parent() == Path::new(link).parent() => Ok(name.to_string_lossy().into()),
        _ => absolute_path(target),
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
