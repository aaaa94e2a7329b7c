//! The login of a MySQL session: the greeting, TLS, the server's password check, and then the comparison of the token.
//!
//! Even a client with a stale token is logged in first. The server counts aborted logins, and would block the gate's host
//! after `max_connect_errors` of them. For the same reason, a client that only asks for a report on its fencing (as
//! `fencegate hold` does) doesn't reach the server.

use super::Mysql;
use super::kill::{KillableSession, ServerRun};
use super::packets::PacketSequence;
use super::password;
use super::proof::BorrowedMysqlConn;
use crate::base::Reason;
use crate::clients::versions::ServerVersion;
use crate::clients::warnings::warn_if_peer_is_old;
use crate::gate::Protocol;
use crate::gate::upstream::UpstreamConn;
use crate::protocols::sql::{
    ClientServerLink, SqlClientConn, SqlHolder, SqlProtocol, SqlSessionEnd, check_login, proof, send_server,
    spare,
};
use crate::wire::MalformedError;
use crate::wire::conversation::SqlConversation;
use crate::wire::mysql::{
    ASKS_FOR_PASSWORD, COM_INIT_DB, ERR, HEADER, LoginPacket, MysqlConversation, MysqlGreeting, OK, error,
    long_error, switched_nonce,
};
use crate::wire::report::{FENCING, PROOF, QUESTION_ATTRIBUTE};

/// See [`crate::protocols::sql::DatabaseDialect::log_in`].
pub(crate) async fn log_in(
    holder: &mut SqlHolder<'_, Mysql>,
    mut client: SqlClientConn,
) -> Option<(Mysql, ClientServerLink<MysqlConversation>)> {
    let packets = &mut PacketSequence::default();
    let opened = match holder.in_time(greet(holder, packets, &mut client)).await {
        Ok((server, greeting)) => {
            if holder.gate().listener.tls.is_some() {
                client = holder.start_tls(client).await?;
            }
            match server {
                Some(server) => open(holder, packets, (&mut client, server), &greeting).await,
                None => answer_report_query(holder, packets, &mut client, &greeting)
                    .await
                    .and(Err(SqlSessionEnd::Over)),
            }
        }
        Err(end) => Err(end),
    };
    client
        .end_login(opened, |refusal| {
            let text = holder.refuse(refusal);
            match holder.only_disconnects(refusal.reason) {
                true => Vec::new(),
                false => error(packets.to_client, &text),
            }
        })
        .await
}

/// Greets the client. If the listener has TLS, this also reads the client's request for TLS. A client that sends bytes
/// before the greeting only asks for a report, and gets no connection to the server.
async fn greet(
    holder: &SqlHolder<'_, Mysql>,
    packets: &mut PacketSequence,
    client: &mut SqlClientConn,
) -> Result<(Option<UpstreamConn>, MysqlGreeting), SqlSessionEnd> {
    let (server, greeting) = if client.stream.has_unread_byte() {
        // `fencegate hold --strict` must not start its command while the server is down.
        let probing = <SqlProtocol<Mysql> as Protocol>::probe(holder.gate());
        probing
            .await
            .map_err(|probe_error| SqlSessionEnd::unreachable(probe_error.problem))?;
        (None, MysqlGreeting::for_report_query())
    } else {
        let (server, greeting) = connect(holder, packets, client).await?;
        (Some(server), greeting)
    };
    let has_tls = holder.gate().listener.tls.is_some();
    packets.send_client(client, &greeting.to_payload(has_tls)).await?;
    if has_tls && !LoginPacket::asks_for_tls(&packets.read_client(client).await?) {
        return Err(SqlSessionEnd::new(
            Reason::NotAllowed,
            "this listener needs TLS; turn it on in the client",
        ));
    }
    Ok((server, greeting))
}

/// The server speaks first, so the gate connects before it knows whether the client is a holder.
async fn connect(
    holder: &SqlHolder<'_, Mysql>,
    packets: &mut PacketSequence,
    client: &mut SqlClientConn,
) -> Result<(UpstreamConn, MysqlGreeting), SqlSessionEnd> {
    let mut server = spare::connect_before_login(holder).await?;
    holder.await_server(&mut server).await?;
    let payload = packets.read_server(&mut server).await?;
    if payload.first() == Some(&ERR) {
        return packets
            .send_client(client, &payload)
            .await
            .and(Err(SqlSessionEnd::Over));
    }
    let greeting = MysqlGreeting::parse(&payload).map_err(SqlSessionEnd::unreachable)?;
    let version = ServerVersion::of_mysql(&String::from_utf8_lossy(greeting.version()));
    warn_if_peer_is_old(version, server.stream());
    if holder.gate().listener.upstream.tls.is_some() && !greeting.offers_tls() {
        return Err(SqlSessionEnd::unreachable(
            "upstream.tls is set, and the server does not offer TLS",
        ));
    }
    Ok((server, greeting))
}

async fn answer_report_query(
    holder: &mut SqlHolder<'_, Mysql>,
    packets: &mut PacketSequence,
    client: &mut SqlClientConn,
    greeting: &MysqlGreeting,
) -> Result<(), SqlSessionEnd> {
    let login = LoginPacket::parse(&holder.in_time(packets.read_client(client)).await?, greeting)?;
    login.check_names()?;
    holder.present(&login.user, &login.database, login.attributes);
    let report = holder.requested_report(QUESTION_ATTRIBUTE);
    let report = report.ok_or(MalformedError(
        "the client has not waited for the server's greeting",
    ))?;
    client.send(&long_error(packets.to_client, &report.text())).await
}

async fn open(
    holder: &mut SqlHolder<'_, Mysql>,
    packets: &mut PacketSequence,
    (client, mut server): (&mut SqlClientConn, UpstreamConn),
    greeting: &MysqlGreeting,
) -> Result<(Mysql, UpstreamConn, MysqlConversation), SqlSessionEnd> {
    let login = LoginPacket::parse(&holder.in_time(packets.read_client(client)).await?, greeting)?;
    let upstream = &holder.gate().listener.upstream;
    if let Some(tls) = &upstream.tls {
        packets.send_server(&mut server, &login.tls_request()).await?;
        server = holder
            .in_time(async { server.start_tls(tls).await.map_err(SqlSessionEnd::unreachable) })
            .await?;
    }
    let conversation = authenticate(
        holder,
        packets,
        (client, &mut server),
        login.clone(),
        Some(greeting),
    )
    .await?;
    let at_server = KillableSession::new(holder, &server, greeting.connection_id);
    Ok((Mysql::new(holder, login, at_server), server, conversation))
}

/// Sends a login to the server, and relays the password check. The client gets the server's OK once the
/// session is admitted. Only the first login of a connection has a `greeting`.
pub(crate) async fn authenticate(
    holder: &mut SqlHolder<'_, Mysql>,
    packets: &mut PacketSequence,
    (client, server): (&mut SqlClientConn, &mut UpstreamConn),
    mut login: LoginPacket,
    greeting: Option<&MysqlGreeting>,
) -> Result<MysqlConversation, SqlSessionEnd> {
    let optional_database = login.optional_database();
    if let Some(name) = &optional_database {
        login.database.clone_from(name);
    }
    login.check_names()?;
    holder.present(&login.user, &login.database, login.attributes.clone());
    if optional_database.is_some() {
        login.database.clear();
    }
    // The attribute is removed, because another gate behind this one would send a report too.
    login
        .attributes
        .retain(|(name, _)| name != QUESTION_ATTRIBUTE.as_bytes());
    if let Some(rule) = holder.rule() {
        login.user = rule.user_for_server(holder.login()).into_bytes();
    }
    packets
        .send_server(server, &login.to_payload(server.stream().tls_state().is_some()))
        .await?;
    if let Some(report) = holder.requested_report(QUESTION_ATTRIBUTE) {
        // The report is sent first, because MySQL's plugin `connection_control` delays each failed login longer.
        let _has_left = client.send(&long_error(packets.to_client, &report.text())).await;
        let _is_answered = holder.in_time(end_password_check(packets, server)).await;
        return Err(SqlSessionEnd::Over);
    }
    let success = holder
        .in_time(relay_password_check(packets, (client, server), login.nonce()))
        .await?;
    if let Some(name) = &optional_database {
        holder
            .in_time(use_if_it_exists(packets, (client, server), name))
            .await?;
    }
    if holder.has_report_query(QUESTION_ATTRIBUTE, PROOF) && greeting.is_some() {
        let at = &ServerRun::of(holder, server);
        let conn = &mut BorrowedMysqlConn {
            server,
            at,
            terms: login.terms(),
            greeting,
            is_free: true,
        };
        let report = Box::pin(proof::try_rights(holder, conn, None)).await?;
        return client
            .send(&long_error(packets.to_client, &report))
            .await
            .and(Err(SqlSessionEnd::Over));
    }
    let admitted = match admit(holder, (client, server), &login, greeting).await {
        Ok(()) => spare::take_slot_after_admission(holder, server).await,
        refused => refused,
    };
    if let Err(end) = admitted {
        // Without this, the server would log a broken connection.
        let _best_effort = send_server(server, MysqlConversation::QUIT).await;
        server.stream().close_on_drop();
        return Err(end);
    }
    let fencing = holder
        .has_report_query(QUESTION_ATTRIBUTE, FENCING)
        .then(|| holder.fencing_parameter());
    packets
        .send_client(client, &[&success[..], &fencing.unwrap_or_default()].concat())
        .await?;
    let mut conversation = MysqlConversation::new(login.has_eof_packets());
    conversation.record_login(&success);
    Ok(conversation)
}

/// Selects the database that the command `fencegate hold` has supplied, for a client whose own login names no
/// database. The database may not exist, because the client may be about to create it.
///
/// This comes before the token is compared, so that a user without rights in the database can't raise its highest
/// token. The server checks the rights first, and only then says that a database is unknown.
async fn use_if_it_exists(
    packets: &mut PacketSequence,
    (client, server): (&mut SqlClientConn, &mut UpstreamConn),
    name: &[u8],
) -> Result<(), SqlSessionEnd> {
    /// Error 1049.
    const UNKNOWN_DATABASE: &[u8] = b"\xFF\x19\x04";
    let response = PacketSequence::round_trip(server, &[&[COM_INIT_DB], name].concat()).await?;
    if response.first() == Some(&OK) || response.starts_with(UNKNOWN_DATABASE) {
        return Ok(());
    }
    let _best_effort = send_server(server, MysqlConversation::QUIT).await;
    server.stream().close_on_drop();
    packets
        .send_client(client, &response)
        .await
        .and(Err(SqlSessionEnd::Over))
}

/// Ends the password check with an empty password, for a client that only asks for a report but has not spoken first.
/// That happens if its first byte arrives after the gate has looked for one.
async fn end_password_check(
    packets: &mut PacketSequence,
    server: &mut UpstreamConn,
) -> Result<(), SqlSessionEnd> {
    while !matches!(packets.read_server(server).await?.first(), Some(&(OK | ERR))) {
        packets.send_server(server, &[]).await?;
    }
    server.stream().close_on_drop();
    Ok(())
}

/// Returns the server's OK.
async fn relay_password_check(
    packets: &mut PacketSequence,
    (client, server): (&mut SqlClientConn, &mut UpstreamConn),
    nonce: &[u8],
) -> Result<Vec<u8>, SqlSessionEnd> {
    let mut nonce = nonce.to_vec();
    let mut may_respond = false;
    let mut wants_password = false;
    loop {
        // Not every packet of the server needs a response. Neither branch loses a byte if the other one wins.
        tokio::select! {
            biased;
            payload = packets.read_server(server) => {
                let payload = payload?;
                match payload.first().copied() {
                    Some(OK) => return Ok(payload),
                    Some(ERR) => return packets.send_client(client, &payload).await.and(Err(SqlSessionEnd::Over)),
                    _ => packets.send_client(client, &payload).await?,
                }
                may_respond = true;
                wants_password = payload == ASKS_FOR_PASSWORD;
                if let Some(new) = switched_nonce(&payload) {
                    nonce = new.to_vec();
                }
            }
            header = client.read(HEADER), if may_respond => {
                may_respond = false;
                // Sequence number 0 marks a command that was sent early. It stays in the inbox until the admission.
                if header?[HEADER - 1] != 0 {
                    let mut payload = packets.read_client(client).await?;
                    if wants_password {
                        payload = password::convert(packets, (client, server), payload, &nonce).await?;
                    }
                    packets.send_server(server, &payload).await?;
                }
            }
        }
    }
}

/// Admits the session. While it waits for older holders, the gate uses its connection to stop their statements.
async fn admit(
    holder: &mut SqlHolder<'_, Mysql>,
    (client, server): (&SqlClientConn, &mut UpstreamConn),
    login: &LoginPacket,
    greeting: Option<&MysqlGreeting>,
) -> Result<(), SqlSessionEnd> {
    check_login(holder, DEFAULT_TOKEN_NAME)?;
    spare::take_slot_before_admission(holder, server).await?;
    if server.is_reserved() && !holder.has_token() && !holder.is_per_transaction() {
        return Err(SqlSessionEnd::new(
            Reason::Overloaded,
            "the last of max_connections are reserved for sessions with a token",
        ));
    }
    let mut conn = BorrowedMysqlConn {
        at: &ServerRun::of(holder, server),
        server,
        terms: login.terms(),
        greeting,
        is_free: true,
    };
    if greeting.is_some() {
        proof::identify(holder, &mut conn, None).await?;
    }
    // Build `at` again, because the server's run (its identity since its last start) is known only after `identify`.
    let at = &ServerRun::of(holder, conn.server);
    let conn = &mut BorrowedMysqlConn { at, ..conn };
    match holder.is_per_transaction() {
        true => proof::check_new_orphans(holder, conn).await,
        false => proof::admit(holder, &client.stream, conn).await.map(drop),
    }
}

/// The usual name of the token. It is reserved for the gate, even if no rule reads it.
pub(crate) const DEFAULT_TOKEN_NAME: &str = "fencing_token";
