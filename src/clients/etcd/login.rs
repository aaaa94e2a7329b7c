//! Logs in at one etcd member, and adds the resulting auth token to each request. This is not a fencing token.
//!
//! Each login costs etcd a password hash, even if its client has given up. So retried logins can keep a slow etcd busy
//! for ever. Therefore all requests share one login attempt. That attempt goes on if the requests give up, and its token
//! is kept across reconnections.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Channel, Client, Error};
use http::{HeaderValue, Request};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};
use tower::util::BoxCloneSyncService;
use tower::{ServiceExt, service_fn};

use super::{INVALID_ARGUMENT, code_of, error_chain, needs_login};
use crate::base::backoff::Backoff;

/// Returns the user and the password, or the status that requests then fail with. It is called for each attempt.
pub(crate) type CredentialsProvider = Arc<dyn Fn() -> Result<(String, String), Status> + Send + Sync>;

/// The login at one member. All clones share the auth token.
#[derive(Clone)]
pub(crate) struct EtcdLogin {
    /// `None` if no user is configured.
    credentials: Option<CredentialsProvider>,
    state: Arc<Mutex<EtcdLoginState>>,
}

struct EtcdLoginState {
    /// The auth token. `None` before the first login, and if etcd has no users.
    token: Option<HeaderValue>,
    /// How many logins have succeeded.
    count: u64,
    /// There is no valid login, so requests wait for the next one.
    is_expired: bool,
    /// No request has succeeded since the latest login.
    awaits_first_success: bool,
    /// When the oldest request since the last response was sent. Only requests whose token etcd checks count.
    unanswered_since: Option<Instant>,
    /// The running attempt. A failed attempt stays here until its backoff is over.
    attempt: Option<LoginAttempt>,
    pause: Backoff,
}

type LoginAttempt = watch::Receiver<Option<Result<(), Status>>>;

impl EtcdLogin {
    pub(crate) fn new(credentials: Option<CredentialsProvider>) -> EtcdLogin {
        let state = EtcdLoginState {
            token: None,
            count: 0,
            is_expired: true,
            awaits_first_success: false,
            unanswered_since: None,
            attempt: None,
            pause: Backoff::new(PAUSE_MIN, PAUSE_MAX),
        };
        EtcdLogin {
            credentials,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Sends a request with a client that was made for this login. Logs in first if needed, and again each time etcd
    /// refuses the token, up to a limit. Each change of a user or a role invalidates all JWTs, and such changes often
    /// come in a row.
    pub(crate) async fn call<T>(
        &self,
        client: &Client,
        request: impl AsyncFn(Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let Some(credentials) = &self.credentials else {
            return request(client.clone()).await;
        };
        let mut logins_left = LOGINS_MAX;
        loop {
            if let Some(attempt) = self.attempt_to_wait_for(client, credentials) {
                outcome_of(attempt).await?;
            }
            let count = self.state.lock().count;
            let response = request(client.clone()).await;
            self.state.lock().record_result(count, response.as_ref().err());
            if logins_left == 0 || !response.as_ref().is_err_and(needs_login) {
                return response;
            }
            logins_left -= 1;
        }
    }

    /// Starts a login if one is needed, and returns the attempt if the request must wait for it.
    ///
    /// If requests with the current token get no responses, a new login starts too, but requests don't wait for it.
    /// The reason: etcd's "simple" tokens contain a log index, and a restored etcd holds back requests with such a
    /// token until its log has reached that index.
    fn attempt_to_wait_for(
        &self,
        client: &Client,
        credentials: &CredentialsProvider,
    ) -> Option<LoginAttempt> {
        let mut state = self.state.lock();
        let is_doubtful = state
            .unanswered_since
            .is_some_and(|at| at.elapsed() > SILENCE_MAX);
        if state.attempt.is_none() && (state.is_expired || is_doubtful) {
            let delay = match std::mem::take(&mut state.awaits_first_success) {
                true => state.pause.next(),
                false => Duration::ZERO,
            };
            let (outcome_sender, attempt) = watch::channel(None);
            let login = self.clone();
            let client = client.clone();
            let credentials = Arc::clone(credentials);
            tokio::spawn(async move {
                sleep(delay).await;
                login.attempt(&client, &credentials, &outcome_sender).await;
            });
            state.attempt = Some(attempt);
        }
        state.attempt.clone().filter(|_| state.is_expired)
    }

    async fn attempt(
        &self,
        client: &Client,
        credentials: &CredentialsProvider,
        outcome_sender: &watch::Sender<Option<Result<(), Status>>>,
    ) {
        let late = || Status::deadline_exceeded(format!("no answer to the login within {ATTEMPT_MAX:?}"));
        let outcome = timeout(ATTEMPT_MAX, authenticate(client, credentials)).await;
        match outcome.unwrap_or_else(|_| Err(late())) {
            Ok(token) => {
                self.state.lock().store_token(token);
                outcome_sender.send_replace(Some(Ok(())));
            }
            Err(status) => {
                let is_refused = code_of(&status) == INVALID_ARGUMENT;
                let pause = self.state.lock().pause.next() * if is_refused { REFUSAL_FACTOR } else { 1 };
                outcome_sender.send_replace(Some(Err(status)));
                sleep(pause).await;
            }
        }
        let mut state = self.state.lock();
        state.attempt = None;
        state.unanswered_since = None;
    }

    /// Wraps a channel so that it adds the auth token to each request.
    pub(super) fn wrap_channel(&self, channel: Channel) -> Channel {
        if self.credentials.is_none() {
            return channel;
        }
        let state = Arc::clone(&self.state);
        Channel::Custom(BoxCloneSyncService::new(service_fn(move |mut request| {
            let is_checked = state.lock().add_token(&mut request);
            let response = channel.clone().oneshot(request);
            let state = Arc::clone(&state);
            async move {
                let response = response.await;
                if is_checked && response.is_ok() {
                    state.lock().unanswered_since = None;
                }
                response
            }
        })))
    }
}

impl EtcdLoginState {
    /// Adds the token. Returns true if all versions of etcd check it for this request.
    fn add_token<B>(&mut self, request: &mut Request<B>) -> bool {
        let path = request.uri().path();
        let is_checked = path.starts_with("/etcdserverpb.KV/") || path.ends_with("/LeaseGrant");
        // Some versions refuse a login that carries an expired token.
        let Some(token) = self.token.clone().filter(|_| !path.ends_with("/Authenticate")) else {
            return false;
        };
        request.headers_mut().insert("token", token);
        if is_checked {
            self.unanswered_since.get_or_insert_with(Instant::now);
        }
        is_checked
    }

    fn store_token(&mut self, token: Option<HeaderValue>) {
        self.token = token;
        self.count += 1;
        self.is_expired = false;
        self.awaits_first_success = true;
    }

    /// Records the result of a request that was sent after `count` logins. A result from an older login is ignored.
    fn record_result(&mut self, count: u64, error: Option<&Error>) {
        match error {
            _ if count != self.count => {}
            Some(error) => self.is_expired |= needs_login(error),
            None => {
                self.awaits_first_success = false;
                self.pause.reset();
            }
        }
    }
}

async fn outcome_of(mut attempt: LoginAttempt) -> Result<(), Status> {
    let outcome = attempt.wait_for(Option::is_some).await.ok();
    let outcome = outcome.and_then(|outcome| outcome.clone());
    outcome.unwrap_or_else(|| Err(Status::cancelled("the login has ended with its thread")))
}

/// Logs in. Returns no token if this etcd has authentication turned off. etcdctl also goes on in that case.
async fn authenticate(
    client: &Client,
    credentials: &CredentialsProvider,
) -> Result<Option<HeaderValue>, Status> {
    let (user, password) = credentials()?;
    match client.auth_client().authenticate(user, password).await {
        Ok(response) => {
            let mut token = HeaderValue::from_str(response.token())
                .map_err(|_| Status::new(Code::Internal, "etcd's login token is no text"))?;
            token.set_sensitive(true);
            Ok(Some(token))
        }
        Err(error) if error.to_string().contains("authentication is not enabled") => Ok(None),
        Err(Error::GRpcStatus(status)) => Err(status),
        Err(other) => Err(Status::unavailable(error_chain(&other))),
    }
}

/// How often one request may log in again.
const LOGINS_MAX: u8 = 5;
const ATTEMPT_MAX: Duration = Duration::from_secs(15);
/// A token whose requests get no response for this long is replaced.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The backoff is this much longer after a wrong password. Each retry costs etcd a hash, and only an operator can help.
const REFUSAL_FACTOR: u32 = 8;
