//! From a new connection to an admitted session: TLS, the startup packet, the server's password check, and
//! then the comparison of the token. So a client with a wrong password raises no mark.

use super::Postgres;
use super::authentication::Authentication;
use super::cancel::{self, CancelKey};
use super::proof::Borrowed;
use super::set::{self, SessionSettings};
use crate::base::Reason;
use crate::decide::rules::FieldValue;
use crate::decide::rules::database::Label;
use crate::gate::upstream::{Conn, Use};
use crate::protocols::sql::{
    ClientLink, End, Holder, Link, check_login, proof, read_server, room, send_server,
};
use crate::wire::Malformed;
use crate::wire::conversation::Conversation;
use crate::wire::postgres::{
    FirstPacket, Pipeline, PostgresConversation, SSL_REQUEST, Startup, fatal, first_packet_len, message,
};
use crate::wire::report::{PROOF, QUESTION_OPTION};

/// What a client wants before its session.
enum Opening {
    Tls,
    TlsWithServer,
    Session(Startup),
}

type Opened = (Postgres, Conn, PostgresConversation);

/// See [`crate::protocols::sql::Dialect::log_in`].
pub async fn log_in(
    holder: &mut Holder<'_, Postgres>,
    mut client: ClientLink,
) -> Option<(Postgres, Link<PostgresConversation>)> {
    let opened = loop {
        match holder.in_time(negotiate(holder, &mut client)).await {
            Ok(Opening::Tls) => client = holder.start_tls(client).await?,
            Ok(Opening::TlsWithServer) => break pass_through(holder, &client).await,
            Ok(Opening::Session(startup)) => break open(holder, &mut client, startup).await,
            Err(end) => break Err(end),
        }
    };
    client
        .end_login(opened, |refusal| fatal(refusal.reason, &holder.refuse(refusal)))
        .await
}

/// Answers first packets until the client starts TLS or its session.
async fn negotiate(holder: &Holder<'_, Postgres>, client: &mut ClientLink) -> Result<Opening, End> {
    let (listener, rules) = (&holder.gate().listener, &holder.gate().settings.rules);
    let needs_tls = listener.tls.is_some() && client.stream.secured().is_none();
    let passes_tls = listener.tls.is_none()
        && listener.upstream.tls.is_none()
        && rules.reads_only_tlvs()
        && !holder.gate().settings.options.upstream.require_password;
    // Since PostgreSQL 17 a client may start TLS without asking.
    if (needs_tls || passes_tls) && client.stream.begins_with_tls().await {
        return Ok(if needs_tls {
            Opening::Tls
        } else {
            Opening::TlsWithServer
        });
    }
    // GSSAPI, TLS, and then the session.
    for _ in 0..3 {
        let len = first_packet_len(client.read(4).await?)?;
        let bytes = client.read(len).await?.to_vec();
        let packet = FirstPacket::parse(&bytes)?;
        if packet == FirstPacket::Ssl && passes_tls {
            return Ok(Opening::TlsWithServer);
        }
        client.inbox.consume(len);
        match packet {
            FirstPacket::Ssl if needs_tls && !client.stream.is_silent(true) => {
                return Err(Malformed("the client sent unencrypted data after it had asked for TLS").into());
            }
            FirstPacket::Ssl if needs_tls => return client.send(b"S").await.map(|()| Opening::Tls),
            FirstPacket::Ssl | FirstPacket::Gss => client.send(b"N").await?,
            FirstPacket::Cancel => {
                cancel::forward(&bytes, &holder.gate().settled_upstream()).await;
                return Err(End::Over);
            }
            FirstPacket::Startup(_) if needs_tls => {
                return Err(End::new(
                    Reason::NotAllowed,
                    "this listener needs TLS; connect with sslmode=require",
                ));
            }
            FirstPacket::Startup(startup) => return Ok(Opening::Session(startup)),
        }
    }
    Err(Malformed("the client keeps asking for encryption").into())
}

/// Admits a session by its PROXY header alone. The server answers its request for TLS.
async fn pass_through(holder: &mut Holder<'_, Postgres>, client: &ClientLink) -> Result<Opened, End> {
    holder.present(b"", b"", Vec::new());
    holder.admit(&client.stream).await?.settle();
    let session = Postgres {
        cancel_key: None,
        settings: None,
        pooled: None,
        pipeline: Pipeline::default(),
    };
    let wanted = if holder.has_token() {
        Use::FencedWrite
    } else {
        Use::Other
    };
    Ok((
        session,
        holder.connect(wanted).await?,
        PostgresConversation::encrypted(),
    ))
}

async fn open(
    holder: &mut Holder<'_, Postgres>,
    client: &mut ClientLink,
    mut startup: Startup,
) -> Result<Opened, End> {
    holder.present(startup.user(), startup.database(), startup.settings());
    if let Some(report) = holder.asked_report(QUESTION_OPTION) {
        return Err(answer_question(client, &report.text()).await);
    }
    // A missing token may still come by `SET fencegate.token`.
    if let Some(refusal) = holder
        .look()
        .filter(|refusal| refusal.reason != Reason::MissingToken)
    {
        return Err(refusal.into());
    }
    holder.observe_login_without_token();
    check_login(holder, set::RESERVED)?;
    // A pooler in front of the server refuses options that it doesn't know.
    for (name, _) in &holder.login().settings {
        if Label::under(holder.rule(), name).is_some() || name == QUESTION_OPTION.as_bytes() {
            startup.remove(name);
        }
    }
    let mut conversation = PostgresConversation::default();
    if holder.must_only_read() && !holder.is_per_transaction() {
        startup.set("default_transaction_read_only", "on");
        (holder.is_read_only, conversation) = (true, PostgresConversation::read_only());
    }
    let mut server = holder.in_time(connect(holder)).await?;
    send_server(&mut server, &startup.to_bytes()).await?;
    holder.await_server(&mut server).await?;
    let authentication = Authentication::new(holder.gate(), client, &mut server);
    let key = holder.in_time(authentication.run(&mut conversation)).await?;
    let pid = pid(key.as_deref(), &startup);
    if holder.asks(QUESTION_OPTION, PROOF) {
        let line = &mut Borrowed::at_login(&mut server, pid.unwrap_or_default());
        let report = Box::pin(proof::try_rights(holder, line, pid.err())).await?;
        return Err(answer_question(client, &report).await);
    }
    let key = key.map(|key| CancelKey::new(&key, &server, &holder.gate().listener));
    if let Err(end) = admit(holder, client, &mut server, pid).await {
        // Without this, the server would log a broken connection.
        let _best_effort = send_server(&mut server, PostgresConversation::QUIT).await;
        server.close();
        return Err(end);
    }
    let mut last = message(b'Z', b"I");
    if holder.login().said(Label::Holder, holder.rule()) != FieldValue::Nothing {
        last.splice(
            ..0,
            message(b'S', &[holder.fencing_parameter(), vec![0]].concat()),
        );
    }
    client.send(&last).await?;
    let session = Postgres {
        cancel_key: key,
        settings: (!holder.is_per_transaction()).then(|| Box::new(SessionSettings::new(holder))),
        pooled: None,
        pipeline: Pipeline::default(),
    };
    Ok((session, server, conversation))
}

/// The report comes as an error, but doesn't count as a refusal.
async fn answer_question(client: &mut ClientLink, report: &str) -> End {
    let _client_has_left = client.send(&fatal(Reason::NotAllowed, report)).await;
    End::Over
}

/// A session without a token is admitted with its first statement.
async fn admit(
    holder: &mut Holder<'_, Postgres>,
    client: &ClientLink,
    server: &mut Conn,
    pid: Result<u64, &str>,
) -> Result<(), End> {
    let line = &mut Borrowed::at_login(server, pid.unwrap_or_default());
    proof::identify(holder, line, pid.err()).await?;
    if !holder.has_token() {
        return proof::check_new_cases(holder, line).await;
    }
    room::take_free_place(holder, server).await?;
    let line = &mut Borrowed::at_login(server, pid.unwrap_or_default());
    proof::admit(holder, &client.stream, line).await?.settle();
    room::take_freed_place(holder, server).await
}

/// The process id in the session's key, or the reason not to ask the server about it.
fn pid(key: Option<&[u8]>, startup: &Startup) -> Result<u64, &'static str> {
    match key.and_then(<[u8]>::first_chunk).copied().map(u32::from_be_bytes) {
        _ if startup.is_for_replication() => Err("it is a connection for replication"),
        Some(pid @ ..=PID_MAX) => Ok(pid.into()),
        // The question would wait for one of the pooler's connections, and older holders may have them all.
        Some(_) | None => Err(proof::POOLER),
    }
}

async fn connect(holder: &Holder<'_, Postgres>) -> Result<Conn, End> {
    let mut server = match holder.has_token() || holder.is_per_transaction() {
        true => room::connect_for_token(holder).await?,
        false => holder.connect(Use::Other).await?,
    };
    let Some(tls) = &holder.gate().listener.upstream.tls else {
        return Ok(server);
    };
    send_server(&mut server, &SSL_REQUEST).await?;
    holder.await_server(&mut server).await?;
    if read_server(&mut server, 1).await? != b"S" {
        return Err(End::unreachable(
            "upstream.tls is set, and the server does not offer TLS",
        ));
    }
    server.inbox.consume(1);
    server.start_tls(tls).await.map_err(End::unreachable)
}

/// Linux has no larger process id. Poolers send random numbers.
const PID_MAX: u32 = 1 << 22;
