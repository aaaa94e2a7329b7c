//! Answers `FENCE REPORT`, a command of the gate's own. With it, `fencegate hold` and `fencegate verify` ask whether a
//! write would be fenced, and whether the gate could kill the client's session. See `wire/report.rs`.

use std::iter::once;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;

use super::RedisShell;
use crate::config::{UpstreamTarget, UpstreamUrl};
use crate::decide::rules::redis::{CommandKey, ConnectionTokens, RedisScratch};
use crate::gate::report::{PROOF_IS_OFF, proof_status};
use crate::protocols::redis::classify::CommandEffect;
use crate::protocols::redis::proof::try_rights;
use crate::protocols::redis::session::machine::{NotSent, ServerPurpose};
use crate::report::{GateReport, ProofStatus, server_id};
use crate::wire::report::PROOF;

impl RedisShell<'_> {
    /// `arguments` are the words behind `FENCE REPORT`.
    pub(super) async fn answer_report(&mut self, arguments: &[&[u8]]) -> Result<Vec<u8>, NotSent> {
        let report = match arguments {
            [b"WRITE", command, key] => {
                let mut report = self.report_on(&String::from_utf8_lossy(command), key);
                let servers = resolved_server_ids(&self.env.gate.listener.upstream.url);
                report.servers.extend(self.while_relaying(servers).await?);
                report
            }
            [query] if query.eq_ignore_ascii_case(PROOF.as_bytes()) => {
                let mut report = self.report_on("set", b"");
                report.proof = Some(Box::pin(self.try_proof()).await?);
                report
            }
            _ => return Err(NotSent::Error(WRONG_WORDS.into())),
        };
        Ok(format!("+{}\r\n", report.text()).into())
    }

    /// The report on a write by this command to the key `name`.
    fn report_on(&self, command: &str, name: &[u8]) -> GateReport {
        let rules = self.env.rules();
        let nobody = ConnectionTokens::default();
        let act = self
            .env
            .config()
            .rule_input(command, CommandEffect::with_keys(true), &nobody);
        let key = CommandKey { name, write: true };
        let mut scratch = RedisScratch::default();
        rules.extract(&act, once(key), &mut scratch);
        let miss = || rules.near_miss(&act, once(key), &scratch.claims);
        let mut report = self.env.gate.report_on(&scratch.claims, miss);
        if self.machine.profile.needs_login() {
            report.hide_marks();
        }
        report
    }

    /// Tests whether the gate could kill this client's session at the server.
    async fn try_proof(&mut self) -> Result<ProofStatus, NotSent> {
        let gate = self.env.gate;
        if self.machine.profile.needs_login() {
            return Err(self.machine.refuse_without_login());
        }
        if !gate.settings.keys.upstream.proof {
            return Ok(ProofStatus::Unused(PROOF_IS_OFF.into()));
        }
        self.ensure_connected(ServerPurpose::Other).await?;
        self.identify().await?;
        self.machine.check_auth()?;
        let own = match self.record.identity() {
            Ok(own) => own.clone(),
            Err(why) => return Ok(ProofStatus::Fails(why.into())),
        };
        let _shared = self.share_login();
        let trying = try_rights(&gate.listener, gate.route(), &gate.settings, own);
        let works = "the gate knows who the job's connection is, and may send CLIENT KILL";
        Ok(proof_status(self.while_relaying(trying).await?, works, ""))
    }
}

/// An id for each IP address of the server. The command `fencegate hold` compares them with its lock's server,
/// which it may know by another host name.
async fn resolved_server_ids(url: &UpstreamUrl) -> Vec<String> {
    let UpstreamTarget::Tcp { host, port } = &url.target else {
        return Vec::new();
    };
    match timeout(Duration::from_secs(1), lookup_host((&**host, *port))).await {
        Ok(Ok(addresses)) => addresses.map(|address| server_id(&address.to_string())).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

const WRONG_WORDS: &str = "ERR syntax error; FENCE REPORT is for fencegate hold and verify";
