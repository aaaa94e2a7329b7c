//! Rewrites the server addresses in Redis replies, such as a cluster's `MOVED`, to the addresses of the matching
//! listeners. Otherwise a client would follow such a reply and bypass the gate.
//!
//! Usually a reply names a server as `upstream.url` does, and nothing has to be asked. Otherwise the gate makes a
//! *survey* (`survey.rs`): it resolves the names of its upstreams, and asks the servers who they are. `routes.rs`
//! finds a listener by both. A host in a reply is only compared: a script can make up such a reply, so the gate
//! neither resolves that host nor connects to it.
//!
//! These still show a server's own address: a script's value, a renamed `CLUSTER`, `ROLE` or `INFO`, `CONFIG GET`,
//! `CLIENT LIST`, and the channel `__sentinel__:hello` of a server that Sentinels watch.

mod routes;
mod survey;

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use self::routes::ListenerFinder;
use self::survey::{NodeListener, TopologySurvey};
use super::RedisGate;
use crate::config::ListenerConfig;
use crate::observe::paced;
use crate::wire::resp::addresses::{AddressListing, ClusterNode, NodeRoute, RewriteError, rewrite};
use crate::wire::resp::write_error;

/// The Redis listeners of one configuration, and what is known about their servers.
#[derive(Debug)]
struct NodeDirectory {
    backends: Vec<NodeListener>,
    survey: ArcSwap<TopologySurvey>,
    /// Held during a survey.
    surveying: tokio::sync::Mutex<()>,
    /// A survey is running in the background, and no reply waits for it.
    is_renewing: AtomicBool,
    /// The nodes for which a survey has found no listener. No reply waits for them again.
    missing: Mutex<HashSet<String>>,
}

/// A reply from a server, after its addresses were rewritten for a client.
pub(super) enum TranslatedValue {
    Now(Vec<u8>),
    /// The value is ready only after a survey.
    Later(BoxFuture<'static, Vec<u8>>),
}

/// The translation of one value from a server, for one client.
struct AddressTranslation {
    directory: Arc<NodeDirectory>,
    listener: Arc<ListenerConfig>,
    /// The address to which the client has connected.
    reached: Option<SocketAddr>,
    listing: AddressListing,
    value: Vec<u8>,
}

/// The result of a translation with the latest survey. `missing` lists the nodes for which it has found no listener.
struct TranslationAttempt {
    value: Result<Vec<u8>, RewriteError>,
    missing: Vec<ClusterNode>,
}

/// If a translation uses a survey that is older than this, a new survey starts in the background.
const SURVEY_AGE_MAX: Duration = Duration::from_secs(2);
/// The longer age limit for `ROLE` and `INFO`, which monitoring tools send all the time.
const MONITORED_AGE_MAX: Duration = Duration::from_secs(30);
/// The shortest time between the starts of two surveys.
const SURVEY_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The most nodes without a listener that are remembered. No reply waits for further ones.
const MISSING_MAX: usize = 1024;

/// Translates a whole value for a client of this gate.
pub(super) fn translate(
    gate: &RedisGate,
    reached: Option<SocketAddr>,
    listing: AddressListing,
    value: Vec<u8>,
) -> TranslatedValue {
    let translation = AddressTranslation {
        directory: gate.siblings().shared(NodeDirectory::new),
        listener: Arc::clone(&gate.listener),
        reached,
        listing,
        value,
    };
    let attempt = translation.attempt();
    if !translation.directory.has_new_missing_node(&attempt) {
        return TranslatedValue::Now(translation.finish(attempt));
    }
    let since = Instant::now();
    TranslatedValue::Later(Box::pin(async move {
        let survey = Arc::clone(&translation.directory).survey_after(since, listing);
        // The survey runs in a separate task, so that it finishes even if all waiting clients give up.
        let _it_can_only_end = tokio::spawn(survey).await;
        translation.finish(translation.attempt())
    }))
}

impl AddressTranslation {
    fn attempt(&self) -> TranslationAttempt {
        let survey = self.directory.survey.load();
        let routes = ListenerFinder::new(&self.directory.backends, &survey, &self.listener, self.reached);
        let mut missing = Vec::new();
        let mut uses_survey = false;
        // A list of slots can name one node thousands of times.
        let mut known = HashMap::new();
        let value = rewrite(self.listing, &self.value, &mut |node| {
            let route = known.entry(node.clone()).or_insert_with(|| {
                let route = routes.by_configuration(node).or_else(|| {
                    uses_survey = true;
                    routes.by_survey(node)
                });
                missing.extend(route.is_none().then(|| node.clone()));
                route.unwrap_or(NodeRoute::Nowhere)
            });
            route.clone()
        });
        let age_max = match is_monitored(self.listing) {
            true => MONITORED_AGE_MAX,
            false => SURVEY_AGE_MAX,
        };
        if uses_survey && survey.began.is_some_and(|began| began.elapsed() > age_max) {
            self.directory.renew(self.listing);
        }
        TranslationAttempt { value, missing }
    }

    /// The bytes for the client: the rewritten value, or an error reply.
    fn finish(&self, attempt: TranslationAttempt) -> Vec<u8> {
        let listener = &*self.listener.name;
        let text = match attempt.value {
            Ok(value) => {
                for node in attempt
                    .missing
                    .iter()
                    .filter(|node| self.directory.record_missing(node))
                {
                    tracing::info!(listener, %node, "a server has no listener, so clients don't get its address");
                }
                return value;
            }
            Err(RewriteError::NoRoute(node)) => {
                attempt
                    .missing
                    .iter()
                    .for_each(|node| _ = self.directory.record_missing(node));
                let hint = self.hint(&node);
                paced!(warn, listener, %node, cure = hint, "a client needs a node that has no listener, and gets an error");
                let id = node
                    .id
                    .as_ref()
                    .map(|id| format!(" ({id:.40})"))
                    .unwrap_or_default();
                format!("FENCED no listener for the node {node}{id}: {hint}")
            }
            Err(RewriteError::Unreadable) => {
                let listing = self.listing;
                paced!(
                    warn,
                    listener,
                    ?listing,
                    "a list of nodes has an unknown form, and the client gets an error"
                );
                "FENCED upstream failed: the list of nodes has a form that the gate doesn't know".into()
            }
        };
        let mut error = Vec::new();
        write_error(&mut error, &text);
        error
    }

    /// Tells the operator how to give this node a listener.
    fn hint(&self, node: &ClusterNode) -> String {
        let hint = match node.hosts.is_empty() {
            true => "add a listener for it, and reload".into(),
            false => format!("add a listener with upstream.url tcp://{node}, and reload"),
        };
        let survey = self.directory.survey.load();
        let mut findings = self.directory.backends.iter().zip(&survey.findings);
        let error =
            findings.find_map(|(backend, found)| Some((&backend.listener.name, found.error.as_ref()?)));
        match error {
            Some((name, why)) => {
                format!("{hint}. It may also be the server of listener {name}, which can't be asked: {why}")
            }
            None => hint,
        }
    }
}

impl NodeDirectory {
    fn new(gates: Vec<Arc<RedisGate>>) -> NodeDirectory {
        let backend = |gate: Arc<RedisGate>| NodeListener {
            listener: Arc::clone(&gate.listener),
            settings: Arc::clone(&gate.settings),
            sentinel_route: gate.route().filter(|route| route.follows_primary()).cloned(),
        };
        NodeDirectory {
            backends: gates.into_iter().map(backend).collect(),
            survey: ArcSwap::default(),
            surveying: tokio::sync::Mutex::default(),
            is_renewing: AtomicBool::new(false),
            missing: Mutex::default(),
        }
    }

    /// Whether a node is missing for which no survey has looked.
    fn has_new_missing_node(&self, attempt: &TranslationAttempt) -> bool {
        let known = self.missing.lock();
        known.len() < MISSING_MAX
            && attempt
                .missing
                .iter()
                .any(|node| !known.contains(&missing_node_key(node)))
    }

    /// Remembers that the node has no listener. Returns true the first time.
    fn record_missing(&self, node: &ClusterNode) -> bool {
        let mut known = self.missing.lock();
        known.len() < MISSING_MAX && known.insert(missing_node_key(node))
    }

    /// Makes a survey, unless one has begun after `since`. Each step of a survey has a time limit.
    async fn survey_after(self: Arc<Self>, since: Instant, listing: AddressListing) {
        let _only_one = self.surveying.lock().await;
        let earlier = self.survey.load_full();
        if let Some(began) = earlier.began {
            if began >= since {
                return;
            }
            tokio::time::sleep_until((began + SURVEY_INTERVAL_MIN).into()).await;
        }
        let survey = TopologySurvey::make(&self.backends, &earlier, is_monitored(listing)).await;
        self.survey.store(Arc::new(survey));
    }

    /// Starts a survey, and doesn't wait for it.
    fn renew(self: &Arc<Self>, listing: AddressListing) {
        if !self.is_renewing.swap(true, Ordering::Relaxed) {
            let directory = Arc::clone(self);
            tokio::spawn(async move {
                Arc::clone(&directory).survey_after(Instant::now(), listing).await;
                directory.is_renewing.store(false, Ordering::Relaxed);
            });
        }
    }
}

fn is_monitored(listing: AddressListing) -> bool {
    matches!(listing, AddressListing::Role | AddressListing::Info)
}

/// The node's key in `missing`. Without a host, only the hash slot tells nodes with the same port apart.
fn missing_node_key(node: &ClusterNode) -> String {
    format!("{node} {:?}", node.slot.filter(|_| node.hosts.is_empty()))
}
