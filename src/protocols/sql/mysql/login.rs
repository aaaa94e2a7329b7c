//! From a new connection to an admitted session: the greeting, TLS, the server's password check, and then the
//! comparison of the token.
//!
//! Even a stale client is logged in first. The server counts logins that are broken off, and would block the
//! gate's host after `max_connect_errors` of them. For the same reason, a question doesn't reach the server.

use super::Mysql;
use super::kill::{ServerRun, ServerSession};
use super::packets::Packets;
use super::password;
use super::proof::Borrowed;
use crate::base::Reason;
use crate::clients::versions::ServerVersion;
use crate::clients::warnings::warn_if_peer_is_old;
use crate::gate::Protocol;
use crate::gate::upstream::Conn;
use crate::protocols::sql::{ClientLink, Database, End, Holder, Link, check_login, proof, room, send_server};
use crate::wire::Malformed;
use crate::wire::conversation::Conversation;
use crate::wire::mysql::{
    ASKS_FOR_PASSWORD, COM_INIT_DB, ERR, Greeting, HEADER, LoginPacket, MysqlConversation, OK, error,
    long_error, switched_nonce,
};
use crate::wire::report::{FENCING, PROOF, QUESTION_ATTRIBUTE};

/// See [`crate::protocols::sql::Dialect::log_in`].
pub async fn log_in(
    holder: &mut Holder<'_, Mysql>,
    mut client: ClientLink,
) -> Option<(Mysql, Link<MysqlConversation>)> {
    let packets = &mut Packets::default();
    let opened = match holder.in_time(greet(holder, packets, &mut client)).await {
        Ok((server, greeting)) => {
            if holder.gate().listener.tls.is_some() {
                client = holder.start_tls(client).await?;
            }
            match server {
                Some(server) => open(holder, packets, (&mut client, server), &greeting).await,
                None => answer_question(holder, packets, &mut client, &greeting)
                    .await
                    .and(Err(End::Over)),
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

/// Greets the client. If the listener has TLS, it also reads the client's request for that. A client that has spoken first
/// only has a question, and gets no connection to the server.
async fn greet(
    holder: &Holder<'_, Mysql>,
    packets: &mut Packets,
    client: &mut ClientLink,
) -> Result<(Option<Conn>, Greeting), End> {
    let (server, greeting) = if client.stream.has_next_byte() {
        // `hold --strict` starts no job while the server is down.
        let probing = <Database<Mysql> as Protocol>::probe(holder.gate());
        probing.await.map_err(|amiss| End::unreachable(amiss.problem))?;
        (None, Greeting::for_question())
    } else {
        let (server, greeting) = connect(holder, packets, client).await?;
        (Some(server), greeting)
    };
    let has_tls = holder.gate().listener.tls.is_some();
    packets.send_client(client, &greeting.to_payload(has_tls)).await?;
    if has_tls && !LoginPacket::asks_for_tls(&packets.read_client(client).await?) {
        return Err(End::new(
            Reason::NotAllowed,
            "this listener needs TLS; turn it on in the client",
        ));
    }
    Ok((server, greeting))
}

/// The server speaks first, so the gate connects before it knows whether the client is a holder.
async fn connect(
    holder: &Holder<'_, Mysql>,
    packets: &mut Packets,
    client: &mut ClientLink,
) -> Result<(Conn, Greeting), End> {
    let mut server = room::connect_for_anyone(holder).await?;
    holder.await_server(&mut server).await?;
    let payload = packets.read_server(&mut server).await?;
    if payload.first() == Some(&ERR) {
        return packets.send_client(client, &payload).await.and(Err(End::Over));
    }
    let greeting = Greeting::parse(&payload).map_err(End::unreachable)?;
    let version = ServerVersion::of_mysql(&String::from_utf8_lossy(greeting.version()));
    warn_if_peer_is_old(version, server.stream());
    if holder.gate().listener.upstream.tls.is_some() && !greeting.offers_tls() {
        return Err(End::unreachable(
            "upstream.tls is set, and the server does not offer TLS",
        ));
    }
    Ok((server, greeting))
}

async fn answer_question(
    holder: &mut Holder<'_, Mysql>,
    packets: &mut Packets,
    client: &mut ClientLink,
    greeting: &Greeting,
) -> Result<(), End> {
    let login = LoginPacket::parse(&holder.in_time(packets.read_client(client)).await?, greeting)?;
    login.check_names()?;
    holder.present(&login.user, &login.database, login.attributes);
    let report = holder.asked_report(QUESTION_ATTRIBUTE);
    let report = report.ok_or(Malformed("the client has not waited for the server's greeting"))?;
    client.send(&long_error(packets.to_client, &report.text())).await
}

async fn open(
    holder: &mut Holder<'_, Mysql>,
    packets: &mut Packets,
    (client, mut server): (&mut ClientLink, Conn),
    greeting: &Greeting,
) -> Result<(Mysql, Conn, MysqlConversation), End> {
    let login = LoginPacket::parse(&holder.in_time(packets.read_client(client)).await?, greeting)?;
    let upstream = &holder.gate().listener.upstream;
    if let Some(tls) = &upstream.tls {
        packets.send_server(&mut server, &login.tls_request()).await?;
        server = holder
            .in_time(async { server.start_tls(tls).await.map_err(End::unreachable) })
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
    let at_server = ServerSession::new(holder, &server, greeting.connection_id);
    Ok((Mysql::new(holder, login, at_server), server, conversation))
}

/// Sends a login to the server, and relays the password check. The client gets the server's OK once the
/// session is admitted. Only the first login of a connection has a `greeting`.
pub async fn authenticate(
    holder: &mut Holder<'_, Mysql>,
    packets: &mut Packets,
    (client, server): (&mut ClientLink, &mut Conn),
    mut login: LoginPacket,
    greeting: Option<&Greeting>,
) -> Result<MysqlConversation, End> {
    let optional_database = login.optional_database();
    if let Some(name) = &optional_database {
        login.database.clone_from(name);
    }
    login.check_names()?;
    holder.present(&login.user, &login.database, login.attributes.clone());
    if optional_database.is_some() {
        login.database.clear();
    }
    // Another gate behind this one would answer too.
    login
        .attributes
        .retain(|(name, _)| name != QUESTION_ATTRIBUTE.as_bytes());
    if let Some(rule) = holder.rule() {
        login.user = rule.user_for_server(holder.login()).into_bytes();
    }
    packets
        .send_server(server, &login.to_payload(server.stream().secured().is_some()))
        .await?;
    if let Some(report) = holder.asked_report(QUESTION_ATTRIBUTE) {
        // The answer comes first, because `connection_control` lets each failed login wait longer than the last.
        let _has_left = client.send(&long_error(packets.to_client, &report.text())).await;
        let _is_answered = holder.in_time(end_password_check(packets, server)).await;
        return Err(End::Over);
    }
    let success = holder
        .in_time(relay_password_check(packets, (client, server), login.nonce()))
        .await?;
    if let Some(name) = &optional_database {
        holder
            .in_time(use_if_it_exists(packets, (client, server), name))
            .await?;
    }
    if holder.asks(QUESTION_ATTRIBUTE, PROOF) && greeting.is_some() {
        let at = &ServerRun::of(holder, server);
        let line = &mut Borrowed {
            server,
            at,
            terms: login.terms(),
            greeting,
            is_free: true,
        };
        let report = Box::pin(proof::try_rights(holder, line, None)).await?;
        return client
            .send(&long_error(packets.to_client, &report))
            .await
            .and(Err(End::Over));
    }
    let admitted = match admit(holder, (client, server), &login, greeting).await {
        Ok(()) => room::take_freed_place(holder, server).await,
        refused => refused,
    };
    if let Err(end) = admitted {
        // Without this, the server would log a broken connection.
        let _best_effort = send_server(server, MysqlConversation::QUIT).await;
        server.stream().forgive();
        return Err(end);
    }
    let fencing = holder
        .asks(QUESTION_ATTRIBUTE, FENCING)
        .then(|| holder.fencing_parameter());
    packets
        .send_client(client, &[&success[..], &fencing.unwrap_or_default()].concat())
        .await?;
    let mut conversation = MysqlConversation::new(login.has_eof_packets());
    conversation.note_login(&success);
    Ok(conversation)
}

/// Chooses the database that `hold` has named for a client without one. That client may be about to create it.
///
/// This comes before the token is compared, so that a user without rights in the database can't raise its mark. The
/// server checks the rights first, and only then says that a database is unknown.
async fn use_if_it_exists(
    packets: &mut Packets,
    (client, server): (&mut ClientLink, &mut Conn),
    name: &[u8],
) -> Result<(), End> {
    /// Error 1049.
    const UNKNOWN_DATABASE: &[u8] = b"\xFF\x19\x04";
    let answer = Packets::ask(server, &[&[COM_INIT_DB], name].concat()).await?;
    if answer.first() == Some(&OK) || answer.starts_with(UNKNOWN_DATABASE) {
        return Ok(());
    }
    let _best_effort = send_server(server, MysqlConversation::QUIT).await;
    server.stream().forgive();
    packets.send_client(client, &answer).await.and(Err(End::Over))
}

/// Answers with an empty password for a client that has only asked a question, and has not spoken first. `hold` before
/// 0.11 does that.
async fn end_password_check(packets: &mut Packets, server: &mut Conn) -> Result<(), End> {
    while !matches!(packets.read_server(server).await?.first(), Some(&(OK | ERR))) {
        packets.send_server(server, &[]).await?;
    }
    server.stream().forgive();
    Ok(())
}

/// Returns the server's OK.
async fn relay_password_check(
    packets: &mut Packets,
    (client, server): (&mut ClientLink, &mut Conn),
    nonce: &[u8],
) -> Result<Vec<u8>, End> {
    let (mut nonce, mut may_answer, mut wants_password) = (nonce.to_vec(), false, false);
    loop {
        // Not every packet of the server needs an answer. Neither branch loses a byte if the other one wins.
        tokio::select! {
            biased;
            payload = packets.read_server(server) => {
                let payload = payload?;
                match payload.first().copied() {
                    Some(OK) => return Ok(payload),
                    Some(ERR) => return packets.send_client(client, &payload).await.and(Err(End::Over)),
                    _ => packets.send_client(client, &payload).await?,
                }
                (may_answer, wants_password) = (true, payload == ASKS_FOR_PASSWORD);
                if let Some(new) = switched_nonce(&payload) {
                    nonce = new.to_vec();
                }
            }
            header = client.read(HEADER), if may_answer => {
                may_answer = false;
                // Number 0 is a command that was sent early. It stays in the inbox until the session is admitted.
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

/// Admits the session. While it waits for older holders, its connection stops their statements.
async fn admit(
    holder: &mut Holder<'_, Mysql>,
    (client, server): (&ClientLink, &mut Conn),
    login: &LoginPacket,
    greeting: Option<&Greeting>,
) -> Result<(), End> {
    check_login(holder, RESERVED)?;
    room::take_free_place(holder, server).await?;
    if server.is_reserved() && !holder.has_token() && !holder.is_per_transaction() {
        return Err(End::new(
            Reason::Overloaded,
            "the last of max_connections are reserved for sessions with a token",
        ));
    }
    let mut line = Borrowed {
        at: &ServerRun::of(holder, server),
        server,
        terms: login.terms(),
        greeting,
        is_free: true,
    };
    if greeting.is_some() {
        proof::identify(holder, &mut line, None).await?;
    }
    // The run is only known now.
    let at = &ServerRun::of(holder, line.server);
    let line = &mut Borrowed { at, ..line };
    match holder.is_per_transaction() {
        true => proof::check_new_cases(holder, line).await,
        false => proof::admit(holder, &client.stream, line).await.map(drop),
    }
}

/// The usual name of the token belongs to the gate, also if no rule reads it.
pub const RESERVED: &str = "fencing_token";
