//! Follows the primary that Sentinels name. `choice.rs` decides which one that is, and the server itself must
//! then say that it is a primary.

mod choice;
mod sentinel;
mod server;

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::choice::{Choice, Memory, Unconfirmed, View};
use self::sentinel::Sentinel;
use self::server::Server;
use super::link::OwnUser;
use super::settings::Settings;
use crate::config::{SentinelAccess, Several, Upstream, Url};
use crate::gate::upstream::{
    Finding, Guide, PollError, PollTimes, Polled, Role, Search, keep_asking, search_writable,
};
use crate::observe::UpstreamState;

/// The search for a listener's primary.
pub(super) fn search(guide: Guide, settings: &Settings) -> Search {
    let user = OwnUser::of(&guide.listener, settings);
    match guide
        .listener
        .upstream
        .url
        .several()
        .zip(guide.listener.sentinels.clone())
    {
        Some((service, access)) => Box::pin(follow(guide, service, access, user)),
        None => search_writable(guide, move |upstream| Server {
            upstream,
            user: user.current(),
        }),
    }
}

/// The server that the Sentinels have named last, and the task that asks for its role.
struct Candidate {
    url: Url,
    role: Option<Result<Role, PollError>>,
    _task: JoinSet<()>,
}

async fn follow(guide: Guide, service: Several, access: SentinelAccess, user: OwnUser) {
    let (upstream, common) = (&guide.listener.upstream, &guide.listener.common);
    let rhythm = PollTimes::of_search(upstream.connect_timeout);
    let (tell_view, mut new_views) = mpsc::channel(service.hosts.len());
    let (tell_role, mut new_roles) = mpsc::channel(1);
    let mut tasks = JoinSet::new();
    let towards_sentinels = Upstream {
        tls: access.tls.clone(),
        ..upstream.clone()
    };
    let of_sentinels = access
        .login
        .clone()
        .map(|(name, password)| OwnUser::Own(name, password));
    for (at, host) in service.hosts.iter().enumerate() {
        let (upstream, name) = (towards_sentinels.at(host), service.name.clone());
        let (own, of_servers) = (of_sentinels.clone(), user.clone());
        let member = move || Sentinel {
            upstream: upstream.clone(),
            name: name.clone(),
            user: own.as_ref().and_then(OwnUser::current),
            fallback: of_servers.current(),
        };
        let answers = (at, tell_view.clone());
        tasks.spawn(keep_asking(Arc::clone(common), member, rhythm, answers));
    }
    let mut views: Vec<Option<Result<View, PollError>>> = vec![None; service.hosts.len()];
    let mut candidate: Option<Candidate> = None;
    loop {
        // Neither branch loses an answer if the other one wins.
        tokio::select! {
            Some((at, heard)) = new_views.recv() => views[at] = Some(heard.answer),
            Some((url, heard)) = new_roles.recv() => {
                let (url, heard): (Url, Polled<Role>) = (url, heard);
                if let Some(candidate) = candidate.as_mut().filter(|candidate| candidate.url == url) {
                    candidate.role = Some(heard.answer);
                }
            }
        }
        let answered = views.iter().flatten().flatten().collect();
        let choice = guide.with_memory(|memory: &mut Memory, known, _| {
            memory.choose(answered, views.len(), &mut known.epoch, Instant::now())
        });
        let Some(choice) = choice else { continue };
        if let Choice::Named(url) | Choice::Kept(url, _) = &choice
            && candidate.as_ref().is_none_or(|candidate| candidate.url != *url)
        {
            let (upstream, user) = (upstream.at(url), user.clone());
            let member = move || Server {
                upstream: upstream.clone(),
                user: user.current(),
            };
            let (mut task, answers) = (JoinSet::new(), (url.clone(), tell_role.clone()));
            task.spawn(keep_asking(Arc::clone(common), member, rhythm, answers));
            candidate = Some(Candidate {
                url: url.clone(),
                role: None,
                _task: task,
            });
        }
        let silent = views.iter().zip(&service.hosts).filter_map(|(view, host)| {
            let error = view.as_ref()?.as_ref().err()?;
            Some(format!("the Sentinel {}", error.of(host)))
        });
        let role = candidate.as_ref().and_then(|candidate| candidate.role.as_ref());
        let is_complete = views.iter().all(Option::is_some);
        if let Some(finding) = finding(choice, role, &guide, (silent.collect(), is_complete)) {
            guide.tell(finding);
        }
    }
}

/// `None` means that answers are still missing, and nothing changes.
fn finding(
    choice: Choice,
    role: Option<&Result<Role, PollError>>,
    guide: &Guide,
    (silent, is_complete): (Vec<String>, bool),
) -> Option<Finding> {
    let none = |why: String| Some(Finding::none([why].into_iter().chain(silent.clone())));
    let present = guide.route.server();
    let (url, warning) = match choice {
        Choice::Nobody(Unconfirmed::TooFew) if !is_complete => return None,
        // The gate had a reason to leave this server, so the Sentinels may have replaced it.
        Choice::Kept(url, why) if present.is_none() && guide.last_used().as_ref() == Some(&url) => {
            return none(why.to_string()).filter(|_| is_complete);
        }
        Choice::Nobody(why) => return none(why.to_string()),
        Choice::Named(url) => (url, None),
        Choice::Kept(url, why) => (url, Some(why.to_string())),
    };
    let is_present = present.as_ref() == Some(&url);
    let warning = match role {
        None if is_present || present.is_none() => return None,
        None => return none(format!("the Sentinels name {url}, which has not answered yet")),
        Some(Ok(Role { replica: None, .. })) => warning,
        Some(Ok(Role {
            replica: Some(sign), ..
        })) => {
            return none(format!(
                "the Sentinels name {url}, but {sign}; if that lasts, run SENTINEL FAILOVER"
            ));
        }
        // A primary that is only slow must not lose its clients. The Sentinels decide about it.
        Some(Err(error)) if is_present && *error != PollError::Down => Some(error.of(&url)),
        Some(Err(error)) => return none(format!("the Sentinels name {}", error.of(&url))),
    };
    let state = match warning {
        None => UpstreamState::Primary,
        Some(_) if is_present && !is_complete => return None,
        Some(_) => UpstreamState::Unconfirmed,
    };
    Some(Finding::of(state, Some(&url), warning.into_iter().chain(silent)))
}
