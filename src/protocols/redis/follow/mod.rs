//! Keeps a Redis listener pointed at the current primary. It polls the Sentinels in `upstream.url`, and `choice.rs`
//! decides which server they name. That server must then confirm that it is a primary. Without Sentinels, the gate asks
//! the listed servers for their roles.

mod choice;
mod sentinel;
mod server;

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::choice::{PrimaryChoice, PrimaryChooser, SentinelView, UnconfirmedReason};
use self::sentinel::SentinelPoller;
use self::server::RedisRolePoller;
use super::own_connection::OwnRedisUser;
use super::settings::RedisSettings;
use crate::config::{SentinelAccess, ServerList, UpstreamConfig, UpstreamUrl};
use crate::gate::upstream::{
    PollError, PollResult, PollTimes, PrimarySearch, SearchHandle, ServerRole, UpstreamStatus, keep_polling,
    search_writable,
};
use crate::observe::UpstreamState;

/// The search for a listener's primary.
pub(super) fn search(guide: SearchHandle, settings: &RedisSettings) -> PrimarySearch {
    let user = OwnRedisUser::of(&guide.listener, settings);
    match guide
        .listener
        .upstream
        .url
        .server_list()
        .zip(guide.listener.sentinels.clone())
    {
        Some((service, access)) => Box::pin(follow(guide, service, access, user)),
        None => search_writable(guide, move |upstream| RedisRolePoller {
            upstream,
            user: user.current(),
        }),
    }
}

/// The server that the Sentinels have named last, and the task that asks for its role.
struct PrimaryCandidate {
    url: UpstreamUrl,
    role: Option<Result<ServerRole, PollError>>,
    _task: JoinSet<()>,
}

async fn follow(guide: SearchHandle, service: ServerList, access: SentinelAccess, user: OwnRedisUser) {
    let upstream = &guide.listener.upstream;
    let common = &guide.listener.shared_values;
    let poll_times = PollTimes::of_search(upstream.connect_timeout);
    let (view_sender, mut new_views) = mpsc::channel(service.hosts.len());
    let (role_sender, mut new_roles) = mpsc::channel(1);
    let mut tasks = JoinSet::new();
    let towards_sentinels = UpstreamConfig {
        tls: access.tls.clone(),
        ..upstream.clone()
    };
    let of_sentinels = access
        .login
        .clone()
        .map(|(name, password)| OwnRedisUser::Own(name, password));
    for (at, host) in service.hosts.iter().enumerate() {
        let upstream = towards_sentinels.at(host);
        let name = service.name.clone();
        let own = of_sentinels.clone();
        let of_servers = user.clone();
        let make_poller = move || SentinelPoller {
            upstream: upstream.clone(),
            name: name.clone(),
            user: own.as_ref().and_then(OwnRedisUser::current),
            fallback: of_servers.current(),
        };
        let replies = (at, view_sender.clone());
        tasks.spawn(keep_polling(Arc::clone(common), make_poller, poll_times, replies));
    }
    let mut views: Vec<Option<Result<SentinelView, PollError>>> = vec![None; service.hosts.len()];
    let mut candidate: Option<PrimaryCandidate> = None;
    loop {
        // Neither branch loses a message if the other one wins.
        tokio::select! {
            Some((at, polled)) = new_views.recv() => views[at] = Some(polled.response),
            Some((url, polled)) = new_roles.recv() => {
                let (url, polled): (UpstreamUrl, PollResult<ServerRole>) = (url, polled);
                if let Some(candidate) = candidate.as_mut().filter(|candidate| candidate.url == url) {
                    candidate.role = Some(polled.response);
                }
            }
        }
        let answered = views.iter().flatten().flatten().collect();
        let choice = guide.with_history(|chooser: &mut PrimaryChooser, known, _| {
            chooser.choose(answered, views.len(), &mut known.epoch, Instant::now())
        });
        let Some(choice) = choice else { continue };
        if let PrimaryChoice::Confirmed(url) | PrimaryChoice::Unconfirmed(url, _) = &choice
            && candidate.as_ref().is_none_or(|candidate| candidate.url != *url)
        {
            let upstream = upstream.at(url);
            let user = user.clone();
            let make_poller = move || RedisRolePoller {
                upstream: upstream.clone(),
                user: user.current(),
            };
            let mut task = JoinSet::new();
            let replies = (url.clone(), role_sender.clone());
            task.spawn(keep_polling(Arc::clone(common), make_poller, poll_times, replies));
            candidate = Some(PrimaryCandidate {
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
            guide.report(finding);
        }
    }
}

/// The state of the upstream to report. `None` if replies are still missing, so that the state stays as it is. `silent`
/// has an error text for each Sentinel whose poll failed. `is_complete` says that each Sentinel's first poll has ended.
fn finding(
    choice: PrimaryChoice,
    role: Option<&Result<ServerRole, PollError>>,
    guide: &SearchHandle,
    (silent, is_complete): (Vec<String>, bool),
) -> Option<UpstreamStatus> {
    let none = |why: String| {
        Some(UpstreamStatus::no_primary(
            [why].into_iter().chain(silent.clone()),
        ))
    };
    let present = guide.route.server();
    let (url, warning) = match choice {
        PrimaryChoice::NoPrimary(UnconfirmedReason::TooFew) if !is_complete => return None,
        // The gate has stopped using this server for a reason, so the Sentinels may have replaced the server.
        PrimaryChoice::Unconfirmed(url, why)
            if present.is_none() && guide.last_used().as_ref() == Some(&url) =>
        {
            return none(why.to_string()).filter(|_| is_complete);
        }
        PrimaryChoice::NoPrimary(why) => return none(why.to_string()),
        PrimaryChoice::Confirmed(url) => (url, None),
        PrimaryChoice::Unconfirmed(url, why) => (url, Some(why.to_string())),
    };
    let is_present = present.as_ref() == Some(&url);
    let warning = match role {
        None if is_present || present.is_none() => return None,
        None => return none(format!("the Sentinels name {url}, which has not answered yet")),
        Some(Ok(ServerRole { replica: None, .. })) => warning,
        Some(Ok(ServerRole {
            replica: Some(sign), ..
        })) => {
            return none(format!(
                "the Sentinels name {url}, but {sign}; if that lasts, run SENTINEL FAILOVER"
            ));
        }
        // A primary that is only slow must not lose its clients. The Sentinels decide whether it has failed.
        Some(Err(error)) if is_present && *error != PollError::Down => Some(error.of(&url)),
        Some(Err(error)) => return none(format!("the Sentinels name {}", error.of(&url))),
    };
    let state = match warning {
        None => UpstreamState::Primary,
        Some(_) if is_present && !is_complete => return None,
        Some(_) => UpstreamState::Unconfirmed,
    };
    Some(UpstreamStatus::of(
        state,
        Some(&url),
        warning.into_iter().chain(silent),
    ))
}
