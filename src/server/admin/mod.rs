//! The *admin address*: the HTTP server for operators. It serves a web page, health, readiness, metrics, events, the
//! configuration in use, and the fences. A fence is the state of one resource, with its highest token (the *mark*),
//! which an operator can raise and reset. Requests to the store never come through here.
//!
//! This file has the router, and the endpoints for readiness, status, metrics and the configuration.
//!
//! The server listens only on a loopback address, unless clients must present an admin token or a certificate. With
//! either, a client may do everything. `guard.rs` refuses requests that a page of another site sends from an
//! operator's browser.

mod body;
mod effective;
mod events;
mod fences;
pub(crate) mod floors;
mod gates;
mod guard;
mod listeners;
mod lock_services;
mod operate;
mod page;
mod problem;
mod recent;
mod reload;
mod remarks;
mod serve;
mod traffic;
mod upstreams;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::{Value, json};
use tokio::sync::mpsc;

pub use self::effective::EffectiveConfig;
use self::guard::AccessPolicy;
pub(crate) use self::listeners::ListenerGates;
use self::problem::AdminProblem;
pub(crate) use self::reload::{OLD_WRITES_WAIT_MAX, ReloadError, ReloadReport, ReloadRequest};
pub(crate) use self::serve::serve;
use crate::base::Secret;
use crate::base::clock::wall_ms;
use crate::base::time::rfc3339;
use crate::marks::keeper::{CurrentKeeper, Keeper};
use crate::marks::ledger::etcd::{self, EtcdAgent};
use crate::net::ServerTls;
use crate::observe::log::LogHandle;
use crate::observe::{GaugeLevels, Metrics, MetricsFormat};

/// The parts of the process that the admin endpoints show and act on.
#[derive(Clone, Debug)]
pub(crate) struct AdminState {
    /// The keeper, which holds the fences of all resources.
    pub(crate) current_keeper: Arc<CurrentKeeper>,
    /// If the marks are in etcd: the agent, which acquires and renews this instance's lease there.
    pub(crate) agent: Option<Arc<EtcdAgent>>,
    /// The metrics.
    pub(crate) metrics: Arc<Metrics>,
    /// The log, which counts the lines that it had to drop.
    pub(crate) log: LogHandle,
    /// How many connections may be open at the same time.
    pub(crate) connections_max: usize,
    /// Whether this instance takes writes: from the moment that every listener is open until it is told to
    /// stop.
    pub(crate) ready: Arc<AtomicBool>,
    /// The TLS settings of the admin address.
    pub(crate) tls: Option<Arc<ServerTls>>,
    /// The admin token that clients must present, if one is configured.
    pub(crate) token: Option<Secret>,
    /// Whether only changes need that token.
    pub(crate) has_open_reads: bool,
    /// The configuration in use.
    pub(crate) effective: Arc<ArcSwap<EffectiveConfig>>,
    /// The listeners in use.
    pub(crate) gates: Arc<ArcSwap<ListenerGates>>,
    /// The channel for requests to reload the configuration.
    pub(crate) reloads: mpsc::Sender<ReloadRequest>,
}

impl AdminState {
    fn keeper(&self) -> Arc<Keeper> {
        self.current_keeper.get()
    }
}

fn router(admin: AdminState) -> Router {
    let guard = AccessPolicy {
        token: admin.token.clone(),
        has_open_reads: admin.has_open_reads,
        has_tls: admin.tls.is_some(),
    };
    page::routes()
        .route("/healthz", get(|| async { "alive\n" }))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/api/v1/fences", get(fences::list))
        .route("/api/v1/fences/raise", post(operate::raise))
        .route("/api/v1/fences/reset", post(operate::reset))
        .route("/api/v1/floors", get(floors::list))
        .route("/api/v1/floors/reset", post(floors::reset))
        .route("/api/v1/locks/plan", post(lock_services::plan))
        .route("/api/v1/locks/reset", post(lock_services::reset))
        .route("/api/v1/gates", get(gates::list))
        .route("/api/v1/audit", get(fences::audit))
        .route("/api/v1/config", get(config))
        .route("/api/v1/config/reload", post(reload::reload))
        .route("/api/v1/events", get(events::follow))
        .route("/api/v1/fences/search", get(fences::search))
        .route("/api/v1/fences/waiting", get(fences::waiting))
        .route("/api/v1/refusals", get(recent::refusals))
        .route("/api/v1/timelines", get(recent::timelines))
        .route("/api/v1/traffic", get(traffic::show))
        .route("/api/v1/traffic/reset", post(traffic::reset))
        .route("/api/v1/rules", get(listeners::rules))
        .route("/api/v1/explain", post(listeners::explain))
        .route("/api/v1/upstreams/check", post(listeners::check_upstreams))
        .route(
            "/api/v1/upstreams/forget-primary",
            post(upstreams::forget_primary),
        )
        .route("/api/v1/status", get(status))
        .fallback(|| async { AdminProblem::new(StatusCode::NOT_FOUND, "not-found", "there is nothing here") })
        .method_not_allowed_fallback(|| async {
            AdminProblem::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "method-not-allowed",
                "this path does not take this method",
            )
        })
        .layer(axum::middleware::from_fn_with_state(
            Arc::new(guard),
            guard::guard,
        ))
        .with_state(admin)
}

/// `GET /readyz`: answers 200 as long as writes can be admitted. Query options change what counts:
///
/// - `?store`: the instance is not ready if it can't save marks. By default it stays ready, because writes with the
///   highest token go on.
/// - `?upstreams`: the instance is not ready if a listener's backend has no primary, or if a listener's temporary
///   keys for the store are not valid. By default it stays ready, because the other listeners go on. If a listener
///   has never received its temporary keys, the instance is not ready, even without this option.
/// - `?unfenced`: the instance is ready even without its lease in etcd, if SQL work can go on without that lease.
///
/// The wait after a crash never counts. Only new, higher tokens have to wait, and another instance could not help.
async fn readyz(State(admin): State<AdminState>, RawQuery(query): RawQuery) -> Response {
    let (mut code, mut body) = readiness(&admin);
    let options = query.as_deref().unwrap_or_default().split('&');
    let has_option = |name| {
        options
            .clone()
            .any(|option| option.split('=').next() == Some(name))
    };
    if has_option("unfenced") && !has_option("store") && serves_unfenced(&admin) {
        code = StatusCode::OK;
    }
    if has_option("upstreams") && body["upstreams"] == "failing" {
        code = StatusCode::SERVICE_UNAVAILABLE;
    }
    if has_option("store")
        && let Some(why) = why_unwritable(&admin)
    {
        code = StatusCode::SERVICE_UNAVAILABLE;
        body["store_trouble"] = json!(why);
        if body["store"] == "ok" {
            body["store"] = json!("failing");
        }
    }
    (code, Json(body)).into_response()
}

/// Whether SQL work that names no resource is served, with or without the lease.
fn serves_unfenced(admin: &AdminState) -> bool {
    admin.current_keeper.etcd().belongs_to_group()
        && admin.ready.load(Ordering::SeqCst)
        && upstreams::all_roles_received_keys(admin)
}

/// Why no mark could be saved now. `None` if marks can be saved.
fn why_unwritable(admin: &AdminState) -> Option<String> {
    let of_disk = || "the marks can't be saved; check the disk's free space, and the log".to_owned();
    match &admin.agent {
        Some(agent) => agent.why_unwritable(),
        None => admin.keeper().ledger_is_failing().then(of_disk),
    }
}

/// `GET /api/v1/status`: the body of `/readyz`, and more about this instance.
async fn status(State(admin): State<AdminState>) -> Json<Value> {
    let keeper = admin.keeper();
    let metrics = &admin.metrics;
    let (_, mut body) = readiness(&admin);
    body["version"] = json!(env!("CARGO_PKG_VERSION"));
    body["now"] = json!(rfc3339(wall_ms()));
    body["started_at"] = json!(rfc3339(metrics.recent.since_ms));
    body["fences"] = json!(keeper.fences());
    body["in_flight"] = json!(keeper.in_flight());
    body["in_doubt"] = json!(keeper.in_doubt());
    body["last_reload_successful"] = json!(metrics.last_reload_successful());
    body["log_lines_dropped"] = json!(admin.log.dropped());
    body["listeners"] = upstreams::listeners_json(&admin);
    body["config_warnings"] = admin.effective.load().warnings.clone().into();
    body["warnings"] = listeners::warnings(&admin.gates.load());
    body["marks_warning"] = json!(warning_of_empty_start(metrics));
    body["store_warning"] = json!(
        admin
            .agent
            .as_ref()
            .and_then(|agent| agent.fullest_database()?.warning())
    );
    let locks = metrics.locks.all().into_iter();
    body["locks"] = locks
        .map(|(name, error)| json!({ "name": name, "trouble": error, "went_back": metrics.locks.went_back(&name) }))
        .collect();
    Json(body)
}

/// A warning if a gate started without any stored marks. It lasts for an hour, like the alert shipped with fencegate.
fn warning_of_empty_start(metrics: &Metrics) -> Option<String> {
    let at_ms = metrics.empty_start.get().unsigned_abs() * 1000;
    (wall_ms().abs_diff(at_ms) < 3_600_000).then(|| {
        format!(
            "The marks were empty when a gate began with them at {}. If that was no first start, they were lost, and old tokens \
             pass: stop all earlier holders",
            rfc3339(at_ms)
        )
    })
}

/// The status code and the body of `/readyz` without query options.
fn readiness(admin: &AdminState) -> (StatusCode, Value) {
    let keeper = admin.keeper();
    let owner = keeper.is_owner();
    let ready = admin.ready.load(Ordering::SeqCst) && owner && upstreams::all_roles_received_keys(admin);
    let code = if ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let status = admin.agent.as_ref().map(|agent| agent.status());
    let error = status.as_ref().and_then(|status| {
        let untrusted = status.history.as_deref().map(|why| ("doubtful", why));
        let unreachable = status.unreachable.as_deref();
        let expired = "the owner's lease could not be renewed in time";
        let unreachable = unreachable.or((status.role == etcd::OwnershipRole::Lapsed).then_some(expired));
        untrusted.or(unreachable.map(|why| ("unreachable", why)))
    });
    let (store, why) = match error {
        Some((word, why)) => (word, Some(why)),
        None if keeper.ledger_is_failing() || !owner && admin.agent.is_none() => ("failing", None),
        None => ("ok", None),
    };
    let left_ms = keeper.recovery_wait_left().as_micros().div_ceil(1000);
    let mut body = json!({
        "ready": ready,
        "role": if owner { "active" } else { "standby" },
        "store": store,
        "crash_wait_ms": u64::try_from(left_ms).unwrap_or(u64::MAX),
    });
    if let Some(have_primaries) = upstreams::have_primaries(admin) {
        body["upstreams"] = json!(if have_primaries { "ok" } else { "failing" });
    }
    if let Some(why) = upstreams::why_no_keys(admin) {
        body["upstreams"] = json!("failing");
        body["keys_trouble"] = json!(why);
    }
    if let Some(status) = &status {
        body["owner"] = json!(status.owner);
        body["store_trouble"] = json!(why);
        if !owner {
            body["why_standby"] = json!(gates::why_standing_by(admin));
        }
    }
    (code, body)
}

async fn metrics(State(admin): State<AdminState>, headers: HeaderMap) -> Result<Response, AdminProblem> {
    let keeper = admin.keeper();
    let levels = GaugeLevels {
        in_flight: keeper.in_flight(),
        in_doubt: i64::try_from(keeper.in_doubt()).unwrap_or(i64::MAX),
        fences: i64::try_from(keeper.fences()).unwrap_or(i64::MAX),
        observed: i64::try_from(keeper.observed()).unwrap_or(i64::MAX),
        owner: keeper.is_owner(),
        dropped_lines: admin.log.dropped(),
    };
    let floors = i64::try_from(keeper.fences.floors().all().len()).unwrap_or(i64::MAX);
    admin.metrics.forgetting.floors.set(floors);
    let format = accepted_format(&headers);
    let kind = [(header::CONTENT_TYPE, format.content_type())];
    blocking(move || {
        upstreams::set_gauges(&admin);
        gates::set_gauges(&admin);
        (kind, admin.metrics.text(levels, format)).into_response()
    })
    .await
}

/// `OpenMetrics` for clients that ask for it. All others get the older text format.
fn accepted_format(headers: &HeaderMap) -> MetricsFormat {
    let wants_open_metrics = headers.get_all(header::ACCEPT).iter().any(|value| {
        value
            .to_str()
            .is_ok_and(|text| text.contains("application/openmetrics-text"))
    });
    if wants_open_metrics {
        MetricsFormat::OpenMetrics
    } else {
        MetricsFormat::Prometheus
    }
}

async fn config(State(admin): State<AdminState>) -> Result<Response, AdminProblem> {
    let effective = admin.effective.load_full();
    blocking(move || Json(&effective.json).into_response()).await
}

/// Runs slow work on a blocking thread, because the current thread also accepts the clients' connections.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, AdminProblem> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| AdminProblem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", error.to_string()))
}
