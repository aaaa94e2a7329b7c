//! Takes questions to the primary of their key: a single server, the one that the sentinels name, or the node
//! of a cluster that has the key's slot.
//!
//! A primary that is cut off still answers, while one of its replicas takes its place. So where a failover can
//! happen, a lease counts only if all replicas have it, or if the monitors are certain of the primary.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::errors::check;
use super::keys::{Locker, Owner, Reply, Script, slot};
use super::link::{Command, Info, command};
use super::monitors::{Consensus, Monitors};
use super::node::{Answer, NODES, Node};
use super::settings::{self, Risks};
use super::target::{Access, Kind, Target};
use super::views::{View, named_by};
use crate::base::Moment;
use crate::locks::Trouble;
use crate::wire::resp::Value;

pub(super) struct Primary {
    /// This is one of Redlock's servers.
    is_voter: bool,
    access: Arc<Access>,
    monitors: Monitors,
    nodes: HashMap<String, Arc<Node>>,
    /// The server that is asked, unless `owners` knows better. `None` until the monitors have named one.
    home: Option<Arc<Node>>,
    owners: HashMap<u16, Arc<Node>>,
    /// The server that has answered last.
    last: Option<Arc<Node>>,
    /// The epoch of the last failover that was followed.
    epoch: u64,
    /// How many replicas the primary has, also those that it can't reach.
    replicas: usize,
    /// A server has refused a lock's usual keys, because they lie in two slots.
    pub(super) needs_one_slot: bool,
    /// The lock may have been taken here since the last release.
    may_hold: bool,
}

/// Commands about the keys of one slot.
pub(super) struct Question {
    pub(super) slot: u16,
    pub(super) commands: Vec<Command>,
}

/// The server that has answered a question, and what it has said.
pub(super) type Outcome = Result<(Arc<Node>, Answer), Trouble>;

impl Primary {
    pub(super) fn new(target: &Target, hosts: &[String]) -> Primary {
        let (monitors, home) = match &target.kind {
            Kind::Sentinel(master, access) => (Monitors::new(Some(master), hosts, access), None),
            Kind::Cluster => (Monitors::new(None, hosts, &target.access), None),
            Kind::Single | Kind::Redlock => (Monitors::new(None, &[], &target.access), hosts.first()),
        };
        let home = home.map(|address| Node::new(address, &target.access));
        Primary {
            is_voter: matches!(target.kind, Kind::Redlock),
            access: Arc::clone(&target.access),
            monitors,
            nodes: home
                .iter()
                .map(|node| (node.address.clone(), Arc::clone(node)))
                .collect(),
            home,
            owners: HashMap::new(),
            last: None,
            epoch: 0,
            replicas: 0,
            needs_one_slot: false,
            may_hold: false,
        }
    }

    /// Runs a script. Returns what it says, and when it was sent.
    pub(super) async fn run(&mut self, script: Script, locker: &Locker) -> Result<(Reply, Moment), Trouble> {
        if script == Script::Release && !self.may_hold {
            return Ok((Reply::No(Owner::default()), Moment(0)));
        }
        self.may_hold = true;
        for _ in 0..HOPS_MAX {
            if let Some(done) = self.run_once(script, locker).await? {
                self.may_hold = script != Script::Release;
                return Ok(done);
            }
        }
        Err(Trouble::Away("the primary changes again and again".into()))
    }

    /// `None` if the script has to run again.
    async fn run_once(
        &mut self,
        script: Script,
        locker: &Locker,
    ) -> Result<Option<(Reply, Moment)>, Trouble> {
        let slot = slot(&locker.lock);
        let awaited = self.replicas_to_await(script);
        let commands = self.commands(script, locker, awaited);
        let (node, Answer { replies, sent_at }) = self.ask(&[Question { slot, commands }]).await.remove(0)?;
        if self.learns_of_slots(&replies[0]) {
            return Ok(None);
        }
        check(&node.address, &replies[0])?;
        let strange = || Trouble::Away(format!("{}: the script's answer makes no sense", node.address));
        let reply = Reply::read(&replies[0]).ok_or_else(strange)?;
        // On a primary that can't give a lease, the key may be that of another client that tries in vain.
        if matches!(reply, Reply::No(_)) && !(script == Script::Take && self.monitors.exist()) {
            return Ok(Some((reply, sent_at)));
        }
        self.note_replicas(&Info::of(&replies[replies.len() - 1]));
        if awaited == 0 && self.replicas_to_await(script) > 0 {
            return Ok(None);
        }
        let is_replicated =
            matches!(replies.get(1), Some(&Value::Integer(count)) if count >= self.replicas as i64);
        // The slot's primary has just sent the client to this node.
        let owner = self.owners.get(&slot).or(self.home.as_ref());
        let is_asking = owner.is_some_and(|owner| owner.address != node.address);
        let counts = is_replicated || is_asking || self.is_still_primary(&node, slot).await?;
        Ok(counts.then_some((reply, sent_at)))
    }

    fn commands(&self, script: Script, locker: &Locker, awaited: usize) -> Vec<Command> {
        let mut commands = vec![locker.command(script, self.needs_one_slot, self.is_voter)];
        if awaited > 0 {
            let wait_ms = self.access.hedge_delay.as_millis().to_string();
            commands.push(command(&["WAIT", &awaited.to_string(), &wait_ms]));
        }
        if self.monitors.exist() {
            commands.push(command(&["INFO", "replication"]));
        }
        commands
    }

    /// Without monitors, a missing replica changes nothing. A job then only gives the replicas a moment to
    /// get its lock before it begins.
    fn replicas_to_await(&self, script: Script) -> usize {
        match script {
            Script::Take if !self.is_voter => self.replicas,
            Script::Keep(_) if self.monitors.exist() => self.replicas,
            _ => 0,
        }
    }

    pub(super) fn note_replicas(&mut self, facts: &Info) {
        self.replicas = self.replicas.max(facts.replicas());
    }

    /// Whether the reply shows for the first time that both keys of a lock must lie in one slot.
    pub(super) fn learns_of_slots(&mut self, reply: &Value) -> bool {
        reply.has_code("CROSSSLOT") && !std::mem::replace(&mut self.needs_one_slot, true)
    }

    /// False if another server has taken the place of `node`. The next question then goes there.
    pub(super) async fn is_still_primary(&mut self, node: &Arc<Node>, slot: u16) -> Result<bool, Trouble> {
        if self.replicas == 0 || !self.monitors.exist() {
            return Ok(true);
        }
        let finding = self.monitors.find(slot).await?;
        if self.follow(&finding, node) {
            return Ok(false);
        }
        // A user who may not ask for the nodes of a cluster gets no primary's id, and has no monitors.
        if finding.is_certain && is_named(node, &finding.view) || finding.view.primary_id.is_empty() {
            self.replicas = finding.view.replicas;
            return Ok(true);
        }
        Err(Trouble::Away(format!(
            "{}: too few sentinels or nodes confirm that this server is still the primary",
            node.address
        )))
    }

    /// Has each question answered by the primary of its slot. One server gets all its questions at once.
    pub(super) async fn ask(&mut self, questions: &[Question]) -> Vec<Outcome> {
        let lost = || {
            Err(Trouble::Away(
                "the servers send the client from one to the next".into(),
            ))
        };
        let mut outcomes: Vec<Outcome> = questions.iter().map(|_| lost()).collect();
        let mut open: Vec<Open> = (0..questions.len()).map(|at| Open { at, asking: None }).collect();
        for _ in 0..HOPS_MAX {
            let Some(first) = open.first() else { break };
            let home = match self.home(questions[first.at].slot).await {
                Ok(home) => home,
                Err(trouble) => return questions.iter().map(|_| Err(trouble.clone())).collect(),
            };
            let mut groups = BTreeMap::<String, Vec<Open>>::new();
            for one in open.drain(..) {
                let node = one.asking.as_ref().or(self.owners.get(&questions[one.at].slot));
                groups
                    .entry(node.unwrap_or(&home).address.clone())
                    .or_default()
                    .push(one);
            }
            for (address, group) in groups {
                let node = self.node(&address);
                open.extend(self.ask_group(&node, questions, group, &mut outcomes).await);
            }
        }
        outcomes
    }

    /// Returns the questions that have to be asked again.
    async fn ask_group(
        &mut self,
        node: &Arc<Node>,
        questions: &[Question],
        group: Vec<Open>,
        outcomes: &mut [Outcome],
    ) -> Vec<Open> {
        let commands: Vec<Command> = group.iter().flat_map(|one| one.commands(questions)).collect();
        let (mut replies, sent_at) = match self.ask_node(node, questions[group[0].at].slot, &commands).await {
            Ok(Some(answer)) => (answer.replies.into_iter(), answer.sent_at),
            Ok(None) => {
                return group
                    .iter()
                    .map(|one| Open {
                        at: one.at,
                        asking: None,
                    })
                    .collect();
            }
            Err(trouble) => {
                group
                    .iter()
                    .for_each(|one| outcomes[one.at] = Err(trouble.clone()));
                return Vec::new();
            }
        };
        let mut again = Vec::new();
        let mut must_pause = false;
        for one in group {
            let Question { slot, commands } = &questions[one.at];
            let skipped = usize::from(one.asking.is_some());
            let replies: Vec<Value> = commands.iter().filter_map(|_| replies.nth(skipped)).collect();
            must_pause |= replies[0].has_code("TRYAGAIN");
            again.extend(self.redirected(one.at, node, *slot, &replies[0]));
            outcomes[one.at] = Ok((Arc::clone(node), Answer { replies, sent_at }));
        }
        if must_pause {
            sleep(SLOT_PAUSE).await;
        }
        again
    }

    /// The question anew, if the reply sends the client elsewhere or tells it to wait.
    fn redirected(&mut self, at: usize, node: &Node, slot: u16, reply: &Value) -> Option<Open> {
        let (code, text) = reply.error()?;
        let place = || named_by(&node.address, text.split(' ').nth(1)?);
        let asking = match code {
            "TRYAGAIN" => None,
            "ASK" => Some(self.node(&place()?)),
            "MOVED" => {
                let owner = self.node(&place()?);
                self.owners.insert(slot, owner);
                self.replicas = 0;
                None
            }
            _ => return None,
        };
        Some(Open { at, asking })
    }

    /// `None` if another server has taken the place of this one.
    async fn ask_node(
        &mut self,
        node: &Arc<Node>,
        slot: u16,
        commands: &[Command],
    ) -> Result<Option<Answer>, Trouble> {
        let answer = tokio::select! {
            biased;
            answer = node.ask(commands) => answer,
            () = self.until_replaced(node, slot) => return Ok(None),
        };
        let answer = answer.and_then(|answer| self.accept(node, slot, answer));
        if matches!(answer, Err(Trouble::Away(_))) && self.is_replaced(node, slot).await {
            return Ok(None);
        }
        answer.map(Some)
    }

    /// Refuses the answer of a server that can't keep this lock, and learns from one that can.
    fn accept(&mut self, node: &Arc<Node>, slot: u16, answer: Answer) -> Result<Answer, Trouble> {
        let facts = node.facts();
        let first = &answer.replies[0];
        let is_elsewhere = ["MOVED", "ASK"].iter().any(|code| first.has_code(code));
        let is_replica = first.has_code("READONLY") || facts.is("slave_read_only", "1");
        if self.is_voter && (is_elsewhere || is_replica) {
            node.disconnect();
            return Err(Trouble::Refused(format!("{}: {NO_VOTER}", node.address)));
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
            self.learn_from(node, slot, &facts);
        }
        if is_new && !is_elsewhere {
            settings::warn_of(node, Risks::WhileUp);
        }
        Ok(answer)
    }

    fn learn_from(&mut self, node: &Node, slot: u16, facts: &Info) {
        self.note_replicas(facts);
        let nodes = facts.get(NODES).filter(|_| !self.is_voter);
        if let Some(view) = nodes.and_then(|nodes| View::of_cluster(&node.address, nodes, slot)) {
            self.replicas = self.replicas.max(view.replicas);
            self.monitors.learn(&view.monitors);
        }
    }

    /// A frozen primary never says that it has been replaced.
    async fn until_replaced(&mut self, node: &Arc<Node>, slot: u16) {
        loop {
            sleep(self.access.hedge_delay * 3 / 2).await;
            if self.is_replaced(node, slot).await {
                return;
            }
        }
    }

    pub(super) async fn is_replaced(&mut self, node: &Arc<Node>, slot: u16) -> bool {
        let finding = self.monitors.find(slot).await;
        finding.is_ok_and(|finding| self.follow(&finding, node))
    }

    /// Turns from `node` to the server that the monitors name, if that is another one. A single monitor that
    /// has missed a failover can't lead the client back.
    fn follow(&mut self, Consensus { view, is_certain }: &Consensus, node: &Arc<Node>) -> bool {
        let is_unreached = self.last.as_ref().is_none_or(|last| !Arc::ptr_eq(last, node));
        let is_believed =
            *is_certain || view.epoch > self.epoch || view.primary_id.is_empty() && is_unreached;
        if is_named(node, view) || !is_believed {
            return false;
        }
        self.owners.retain(|_, owner| !Arc::ptr_eq(owner, node));
        self.nodes.remove(&node.address);
        self.switch_to(view);
        true
    }

    async fn home(&mut self, slot: u16) -> Result<Arc<Node>, Trouble> {
        if let Some(home) = &self.home {
            return Ok(Arc::clone(home));
        }
        let finding = self.monitors.find(slot).await?;
        Ok(self.switch_to(&finding.view))
    }

    fn switch_to(&mut self, view: &View) -> Arc<Node> {
        (self.epoch, self.replicas) = (view.epoch, view.replicas);
        let node = self.node(&view.primary);
        Arc::clone(self.home.insert(node))
    }

    fn node(&mut self, address: &str) -> Arc<Node> {
        let entry = self.nodes.entry(address.to_owned());
        Arc::clone(entry.or_insert_with(|| Node::new(address, &self.access)))
    }

    pub(super) fn warn_of(&self, risks: Risks) {
        if let Some(node) = &self.last {
            settings::warn_of(node, risks);
        }
    }
}

/// A question that has no answer yet.
struct Open {
    at: usize,
    /// The node to which the slot is moving, if the keys are there already.
    asking: Option<Arc<Node>>,
}

impl Open {
    fn commands(&self, questions: &[Question]) -> Vec<Command> {
        let asking = || self.asking.as_ref().map(|_| command(&["ASKING"])).into_iter();
        let commands = questions[self.at].commands.iter();
        commands
            .flat_map(|command| asking().chain([command.clone()]))
            .collect()
    }
}

fn is_named(node: &Node, view: &View) -> bool {
    node.address == view.primary || node.id() == Some(&view.primary_id)
}

/// How often a question is asked again.
const HOPS_MAX: usize = 8;
/// The pause while one key of a lock has moved to another node, and the other has not.
const SLOT_PAUSE: Duration = Duration::from_millis(50);
const NO_VOTER: &str = "this server is a replica or part of a Cluster, but several hosts after redis:// mean Redlock, \
    which needs independent primaries; write redis+cluster://HOST,HOST or redis+sentinel://HOST,HOST/MASTER_NAME, \
    with --name NAME, or name only the primary";
