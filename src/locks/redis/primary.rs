//! Routes a lock's requests to the Redis primary that has its key: a single server, the server that the Sentinels name,
//! or the cluster node that owns the key's slot. It follows redirections and failovers.
//!
//! A primary that is cut off still answers while a replica is promoted. So where a failover can happen, an acquisition
//! or a renewal counts only if all replicas have received it, or if the *monitors* confirm the primary. The monitors
//! are the Sentinels or the cluster's nodes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::connection::{CommandWords, RedisInfo, command};
use super::errors::check;
use super::keys::{LockScript, OwnerHash, RedisLocker, ScriptReply, slot};
use super::monitors::{FailoverMonitors, MonitorConsensus};
use super::node::{NODES, RedisNode, TimedReplies};
use super::settings::{self, RiskScope};
use super::target::{LockTopology, RedisConnectConfig, RedisTarget};
use super::views::{MonitorView, resolve_address};
use crate::base::Moment;
use crate::locks::LockError;
use crate::wire::resp::RespValue;

pub(super) struct PrimaryRouter {
    /// This primary is one of Redlock's servers.
    is_redlock_server: bool,
    config: Arc<RedisConnectConfig>,
    monitors: FailoverMonitors,
    nodes: HashMap<String, Arc<RedisNode>>,
    /// The server for all slots that have no entry in `owners`. `None` until the monitors have named a primary.
    default_node: Option<Arc<RedisNode>>,
    /// The primary of each slot for which a server has replied `MOVED`.
    owners: HashMap<u16, Arc<RedisNode>>,
    /// The server that has answered last.
    last: Option<Arc<RedisNode>>,
    /// The epoch of the last failover that this client has followed.
    epoch: u64,
    /// How many replicas the primary has, including those that it can't reach.
    replicas: usize,
    /// A server has refused a lock's usual keys because they lie in two slots, so the token key gets another name.
    pub(super) needs_one_slot: bool,
    /// The lock may have been acquired here since the last release.
    may_hold: bool,
}

/// Commands whose keys all lie in one cluster slot.
pub(super) struct SlotRequest {
    pub(super) slot: u16,
    pub(super) commands: Vec<CommandWords>,
}

/// The server that has answered a request, and its replies.
pub(super) type SlotResponse = Result<(Arc<RedisNode>, TimedReplies), LockError>;

impl PrimaryRouter {
    pub(super) fn new(target: &RedisTarget, hosts: &[String]) -> PrimaryRouter {
        let (monitors, default_node) = match &target.topology {
            LockTopology::Sentinel(master, config) => {
                (FailoverMonitors::new(Some(master), hosts, config), None)
            }
            LockTopology::Cluster => (FailoverMonitors::new(None, hosts, &target.config), None),
            LockTopology::Single | LockTopology::Redlock => {
                (FailoverMonitors::new(None, &[], &target.config), hosts.first())
            }
        };
        let default_node = default_node.map(|address| RedisNode::new(address, &target.config));
        PrimaryRouter {
            is_redlock_server: matches!(target.topology, LockTopology::Redlock),
            config: Arc::clone(&target.config),
            monitors,
            nodes: default_node
                .iter()
                .map(|node| (node.address.clone(), Arc::clone(node)))
                .collect(),
            default_node,
            owners: HashMap::new(),
            last: None,
            epoch: 0,
            replicas: 0,
            needs_one_slot: false,
            may_hold: false,
        }
    }

    /// Runs a script on the primary. Returns its reply, and when it was sent.
    pub(super) async fn run(
        &mut self,
        script: LockScript,
        locker: &RedisLocker,
    ) -> Result<(ScriptReply, Moment), LockError> {
        if script == LockScript::Release && !self.may_hold {
            return Ok((ScriptReply::No(OwnerHash::default()), Moment(0)));
        }
        self.may_hold = true;
        for _ in 0..HOPS_MAX {
            if let Some(done) = self.run_once(script, locker).await? {
                self.may_hold = script != LockScript::Release;
                return Ok(done);
            }
        }
        Err(LockError::Unavailable(
            "the primary changes again and again".into(),
        ))
    }

    /// One attempt of [`PrimaryRouter::run`]. `None` if the script has to run again.
    async fn run_once(
        &mut self,
        script: LockScript,
        locker: &RedisLocker,
    ) -> Result<Option<(ScriptReply, Moment)>, LockError> {
        let slot = slot(&locker.lock);
        let awaited = self.replicas_to_await(script);
        let commands = self.commands(script, locker, awaited);
        let (node, TimedReplies { replies, sent_at }) =
            self.request(&[SlotRequest { slot, commands }]).await.remove(0)?;
        if self.record_cross_slot_error(&replies[0]) {
            return Ok(None);
        }
        check(&node.address, &replies[0])?;
        let strange =
            || LockError::Unavailable(format!("{}: the script's answer makes no sense", node.address));
        let reply = ScriptReply::read(&replies[0]).ok_or_else(strange)?;
        // With monitors, a refused acquisition needs the same confirmation as a success. If this primary is cut off,
        // the key may belong to another client whose acquisition didn't count either.
        if matches!(reply, ScriptReply::No(_)) && !(script == LockScript::Acquire && self.monitors.exist()) {
            return Ok(Some((reply, sent_at)));
        }
        self.record_replicas(&RedisInfo::of(&replies[replies.len() - 1]));
        if awaited == 0 && self.replicas_to_await(script) > 0 {
            return Ok(None);
        }
        let is_replicated =
            matches!(replies.get(1), Some(&RespValue::Integer(count)) if count >= self.replicas as i64);
        // After an `ASK` redirection, the slot's primary has just vouched for this node.
        let owner = self.owners.get(&slot).or(self.default_node.as_ref());
        let is_asking = owner.is_some_and(|owner| owner.address != node.address);
        let counts = is_replicated || is_asking || self.is_still_primary(&node, slot).await?;
        Ok(counts.then_some((reply, sent_at)))
    }

    fn commands(&self, script: LockScript, locker: &RedisLocker, awaited: usize) -> Vec<CommandWords> {
        let mut commands = vec![locker.command(script, self.needs_one_slot, self.is_redlock_server)];
        if awaited > 0 {
            let wait_ms = self.config.hedge_delay.as_millis().to_string();
            commands.push(command(&["WAIT", &awaited.to_string(), &wait_ms]));
        }
        if self.monitors.exist() {
            commands.push(command(&["INFO", "replication"]));
        }
        commands
    }

    /// How many replicas `WAIT` waits for after the script. Without monitors, the lock counts even if a replica misses
    /// it. The wait then only gives the replicas a moment to receive the lock before it is used.
    fn replicas_to_await(&self, script: LockScript) -> usize {
        match script {
            LockScript::Acquire if !self.is_redlock_server => self.replicas,
            LockScript::Renew(_) if self.monitors.exist() => self.replicas,
            _ => 0,
        }
    }

    pub(super) fn record_replicas(&mut self, info: &RedisInfo) {
        self.replicas = self.replicas.max(info.replicas());
    }

    /// Whether the reply shows for the first time that both keys of a lock must lie in one slot.
    pub(super) fn record_cross_slot_error(&mut self, reply: &RespValue) -> bool {
        reply.has_code("CROSSSLOT") && !std::mem::replace(&mut self.needs_one_slot, true)
    }

    /// Checks with the monitors. Returns false if another server has replaced `node`. The next request then goes there.
    pub(super) async fn is_still_primary(
        &mut self,
        node: &Arc<RedisNode>,
        slot: u16,
    ) -> Result<bool, LockError> {
        if self.replicas == 0 || !self.monitors.exist() {
            return Ok(true);
        }
        let consensus = self.monitors.find(slot).await?;
        if self.follow(&consensus, node) {
            return Ok(false);
        }
        // The primary's id is empty if the user may not run `CLUSTER NODES`. There are no monitors to ask then.
        if consensus.is_certain && is_primary_in_view(node, &consensus.view)
            || consensus.view.primary_id.is_empty()
        {
            self.replicas = consensus.view.replicas;
            return Ok(true);
        }
        Err(LockError::Unavailable(format!(
            "{}: too few sentinels or nodes confirm that this server is still the primary",
            node.address
        )))
    }

    /// Sends each request to the primary of its slot. The requests for one server go out as one pipeline.
    pub(super) async fn request(&mut self, requests: &[SlotRequest]) -> Vec<SlotResponse> {
        let lost = || {
            Err(LockError::Unavailable(
                "the servers send the client from one to the next".into(),
            ))
        };
        let mut outcomes: Vec<SlotResponse> = requests.iter().map(|_| lost()).collect();
        let mut open: Vec<PendingSlotRequest> = (0..requests.len())
            .map(|at| PendingSlotRequest { at, asking: None })
            .collect();
        for _ in 0..HOPS_MAX {
            let Some(first) = open.first() else { break };
            let default_node = match self.default_node(requests[first.at].slot).await {
                Ok(default_node) => default_node,
                Err(error) => return requests.iter().map(|_| Err(error.clone())).collect(),
            };
            let mut groups = BTreeMap::<String, Vec<PendingSlotRequest>>::new();
            for one in open.drain(..) {
                let node = one.asking.as_ref().or(self.owners.get(&requests[one.at].slot));
                groups
                    .entry(node.unwrap_or(&default_node).address.clone())
                    .or_default()
                    .push(one);
            }
            for (address, group) in groups {
                let node = self.node(&address);
                open.extend(self.send_group(&node, requests, group, &mut outcomes).await);
            }
        }
        outcomes
    }

    /// Sends a group of requests to one server, and fills in `outcomes`. Returns the requests that must be sent again.
    async fn send_group(
        &mut self,
        node: &Arc<RedisNode>,
        requests: &[SlotRequest],
        group: Vec<PendingSlotRequest>,
        outcomes: &mut [SlotResponse],
    ) -> Vec<PendingSlotRequest> {
        let commands: Vec<CommandWords> = group.iter().flat_map(|one| one.commands(requests)).collect();
        let (mut replies, sent_at) = match self
            .send_to_node(node, requests[group[0].at].slot, &commands)
            .await
        {
            Ok(Some(response)) => (response.replies.into_iter(), response.sent_at),
            Ok(None) => {
                return group
                    .iter()
                    .map(|one| PendingSlotRequest {
                        at: one.at,
                        asking: None,
                    })
                    .collect();
            }
            Err(error) => {
                group.iter().for_each(|one| outcomes[one.at] = Err(error.clone()));
                return Vec::new();
            }
        };
        let mut again = Vec::new();
        let mut must_pause = false;
        for one in group {
            let SlotRequest { slot, commands } = &requests[one.at];
            let skipped = usize::from(one.asking.is_some());
            let replies: Vec<RespValue> = commands.iter().filter_map(|_| replies.nth(skipped)).collect();
            must_pause |= replies[0].has_code("TRYAGAIN");
            again.extend(self.follow_redirection(one.at, node, *slot, &replies[0]));
            outcomes[one.at] = Ok((Arc::clone(node), TimedReplies { replies, sent_at }));
        }
        if must_pause {
            sleep(SLOT_PAUSE).await;
        }
        again
    }

    /// Returns the request for another attempt, if the reply is `MOVED`, `ASK` or `TRYAGAIN`.
    fn follow_redirection(
        &mut self,
        at: usize,
        node: &RedisNode,
        slot: u16,
        reply: &RespValue,
    ) -> Option<PendingSlotRequest> {
        let (code, text) = reply.error()?;
        let target = || resolve_address(&node.address, text.split(' ').nth(1)?);
        let asking = match code {
            "TRYAGAIN" => None,
            "ASK" => Some(self.node(&target()?)),
            "MOVED" => {
                let owner = self.node(&target()?);
                self.owners.insert(slot, owner);
                self.replicas = 0;
                None
            }
            _ => return None,
        };
        Some(PendingSlotRequest { at, asking })
    }

    /// Sends the commands to one server. Returns `None` if another server has replaced it as the primary.
    async fn send_to_node(
        &mut self,
        node: &Arc<RedisNode>,
        slot: u16,
        commands: &[CommandWords],
    ) -> Result<Option<TimedReplies>, LockError> {
        let response = tokio::select! {
            biased;
            response = node.request(commands) => response,
            () = self.until_replaced(node, slot) => return Ok(None),
        };
        let response = response.and_then(|response| self.accept(node, slot, response));
        if matches!(response, Err(LockError::Unavailable(_))) && self.is_replaced(node, slot).await {
            return Ok(None);
        }
        response.map(Some)
    }

    /// Rejects the reply of a server that can't keep this lock. From a new server, it learns the replicas and monitors.
    fn accept(
        &mut self,
        node: &Arc<RedisNode>,
        slot: u16,
        response: TimedReplies,
    ) -> Result<TimedReplies, LockError> {
        let info = node.info();
        let first = &response.replies[0];
        let is_elsewhere = ["MOVED", "ASK"].iter().any(|code| first.has_code(code));
        let is_replica = first.has_code("READONLY") || info.is("slave_read_only", "1");
        if self.is_redlock_server && (is_elsewhere || is_replica) {
            node.disconnect();
            return Err(LockError::Refused(format!("{}: {NOT_FOR_REDLOCK}", node.address)));
        }
        if ["READONLY", "MASTERDOWN", "CLUSTERDOWN"]
            .iter()
            .any(|code| first.has_code(code))
        {
            node.disconnect();
            check(&node.address, first)?;
        }
        let is_new = self
            .last
            .replace(Arc::clone(node))
            .is_none_or(|last| !Arc::ptr_eq(&last, node));
        if is_new {
            self.learn_from(node, slot, &info);
        }
        if is_new && !is_elsewhere {
            settings::warn_of(node, RiskScope::WhileUp);
        }
        Ok(response)
    }

    fn learn_from(&mut self, node: &RedisNode, slot: u16, info: &RedisInfo) {
        self.record_replicas(info);
        let nodes = info.get(NODES).filter(|_| !self.is_redlock_server);
        if let Some(view) = nodes.and_then(|nodes| MonitorView::of_cluster(&node.address, nodes, slot)) {
            self.replicas = self.replicas.max(view.replicas);
            self.monitors.learn(&view.monitors);
        }
    }

    /// Polls the monitors until they name another primary. A frozen primary never says that it has been replaced.
    async fn until_replaced(&mut self, node: &Arc<RedisNode>, slot: u16) {
        loop {
            sleep(self.config.hedge_delay * 3 / 2).await;
            if self.is_replaced(node, slot).await {
                return;
            }
        }
    }

    pub(super) async fn is_replaced(&mut self, node: &Arc<RedisNode>, slot: u16) -> bool {
        let consensus = self.monitors.find(slot).await;
        consensus.is_ok_and(|consensus| self.follow(&consensus, node))
    }

    /// Switches from `node` to the server that the monitors name, and returns whether it did. A single monitor that has
    /// missed a failover can't lead the client back to the old primary.
    fn follow(
        &mut self,
        MonitorConsensus { view, is_certain }: &MonitorConsensus,
        node: &Arc<RedisNode>,
    ) -> bool {
        let is_unreached = self.last.as_ref().is_none_or(|last| !Arc::ptr_eq(last, node));
        let is_believed =
            *is_certain || view.epoch > self.epoch || view.primary_id.is_empty() && is_unreached;
        if is_primary_in_view(node, view) || !is_believed {
            return false;
        }
        self.owners.retain(|_, owner| !Arc::ptr_eq(owner, node));
        self.nodes.remove(&node.address);
        self.switch_to(view);
        true
    }

    async fn default_node(&mut self, slot: u16) -> Result<Arc<RedisNode>, LockError> {
        if let Some(default_node) = &self.default_node {
            return Ok(Arc::clone(default_node));
        }
        let consensus = self.monitors.find(slot).await?;
        Ok(self.switch_to(&consensus.view))
    }

    fn switch_to(&mut self, view: &MonitorView) -> Arc<RedisNode> {
        self.epoch = view.epoch;
        self.replicas = view.replicas;
        let node = self.node(&view.primary);
        Arc::clone(self.default_node.insert(node))
    }

    fn node(&mut self, address: &str) -> Arc<RedisNode> {
        let entry = self.nodes.entry(address.to_owned());
        Arc::clone(entry.or_insert_with(|| RedisNode::new(address, &self.config)))
    }

    pub(super) fn warn_of(&self, risks: RiskScope) {
        if let Some(node) = &self.last {
            settings::warn_of(node, risks);
        }
    }
}

/// A request that has no final reply yet.
struct PendingSlotRequest {
    /// The index of the request in the caller's list.
    at: usize,
    /// The target of an `ASK` redirection: the node to which the slot is moving, if the keys are there already.
    asking: Option<Arc<RedisNode>>,
}

impl PendingSlotRequest {
    fn commands(&self, requests: &[SlotRequest]) -> Vec<CommandWords> {
        let asking = || self.asking.as_ref().map(|_| command(&["ASKING"])).into_iter();
        let commands = requests[self.at].commands.iter();
        commands
            .flat_map(|command| asking().chain([command.clone()]))
            .collect()
    }
}

/// Whether the view names this server as the primary.
fn is_primary_in_view(node: &RedisNode, view: &MonitorView) -> bool {
    node.address == view.primary || node.id() == Some(&view.primary_id)
}

/// The most attempts for one request, across redirections and failovers.
const HOPS_MAX: usize = 8;
/// The pause while one key of a lock has moved to another node, and the other has not.
const SLOT_PAUSE: Duration = Duration::from_millis(50);
const NOT_FOR_REDLOCK: &str = "this server is a replica or part of a Cluster, but several hosts after redis:// mean Redlock, \
    which needs independent primaries; write redis+cluster://HOST,HOST or redis+sentinel://HOST,HOST/MASTER_NAME, \
    with --name NAME, or name only the primary";
