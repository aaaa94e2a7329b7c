//! The login of a PostgreSQL session: TLS, the startup packet, the server's password check, and then the admission of the
//! token. With this order, a client with a wrong password can't raise a resource's highest token.

use super::Postgres;
use super::authentication::AuthenticationRelay;
use super::cancel::{self, CancelKey};
use super::proof::BorrowedPostgresConn;
use super::set::{self, SessionSettings};
use crate::base::Reason;
use crate::decide::rules::RawFieldValue;
use crate::decide::rules::database::LoginLabel;
use crate::gate::upstream::{ConnPurpose, UpstreamConn};
use crate::protocols::sql::{
    ClientServerLink, SqlClientConn, SqlHolder, SqlSessionEnd, check_login, proof, read_server, send_server,
    spare,
};
use crate::wire::MalformedError;
use crate::wire::conversation::SqlConversation;
use crate::wire::postgres::{
    FirstPacket, PostgresConversation, PostgresPipeline, SSL_REQUEST, StartupMessage, fatal,
    first_packet_len, message,
};
use crate::wire::report::{PROOF, QUESTION_OPTION};

/// What a client wants before its session.
enum StartupRequest {
    /// TLS with the gate.
    Tls,
    /// TLS with the server. The gate can't read such a session, and takes its token from the PROXY header.
    TlsWithServer,
    Session(StartupMessage),
}

type OpenedPostgresSession = (Postgres, UpstreamConn, PostgresConversation);

/// See [`crate::protocols::sql::DatabaseDialect::log_in`].
pub(crate) async fn log_in(
    holder: &mut SqlHolder<'_, Postgres>,
    mut client: SqlClientConn,
) -> Option<(Postgres, ClientServerLink<PostgresConversation>)> {
    let opened = loop {
        match holder.in_time(negotiate(holder, &mut client)).await {
            Ok(StartupRequest::Tls) => client = holder.start_tls(client).await?,
            Ok(StartupRequest::TlsWithServer) => break pass_through(holder, &client).await,
            Ok(StartupRequest::Session(startup)) => break open(holder, &mut client, startup).await,
            Err(end) => break Err(end),
        }
    };
    client
        .end_login(opened, |refusal| fatal(refusal.reason, &holder.refuse(refusal)))
        .await
}

/// Answers first packets until the client starts TLS or its session.
async fn negotiate(
    holder: &SqlHolder<'_, Postgres>,
    client: &mut SqlClientConn,
) -> Result<StartupRequest, SqlSessionEnd> {
    let listener = &holder.gate().listener;
    let rules = &holder.gate().settings.rules;
    let needs_tls = listener.tls.is_some() && client.stream.tls_state().is_none();
    let passes_tls = listener.tls.is_none()
        && listener.upstream.tls.is_none()
        && rules.reads_only_tlvs()
        && !holder.gate().settings.options.upstream.require_password;
    // Since PostgreSQL 17 a client may start TLS without asking.
    if (needs_tls || passes_tls) && client.stream.begins_with_tls().await {
        return Ok(if needs_tls {
            StartupRequest::Tls
        } else {
            StartupRequest::TlsWithServer
        });
    }
    // GSSAPI, TLS, and then the session.
    for _ in 0..3 {
        let len = first_packet_len(client.read(4).await?)?;
        let bytes = client.read(len).await?.to_vec();
        let packet = FirstPacket::parse(&bytes)?;
        if packet == FirstPacket::Ssl && passes_tls {
            return Ok(StartupRequest::TlsWithServer);
        }
        client.inbox.consume(len);
        match packet {
            FirstPacket::Ssl if needs_tls && !client.stream.is_silent(true) => {
                return Err(
                    MalformedError("the client sent unencrypted data after it had asked for TLS").into(),
                );
            }
            FirstPacket::Ssl if needs_tls => return client.send(b"S").await.map(|()| StartupRequest::Tls),
            FirstPacket::Ssl | FirstPacket::Gss => client.send(b"N").await?,
            FirstPacket::Cancel => {
                cancel::forward(&bytes, &holder.gate().stable_upstream()).await;
                return Err(SqlSessionEnd::Over);
            }
            FirstPacket::Startup(_) if needs_tls => {
                return Err(SqlSessionEnd::new(
                    Reason::NotAllowed,
                    "this listener needs TLS; connect with sslmode=require",
                ));
            }
            FirstPacket::Startup(startup) => return Ok(StartupRequest::Session(startup)),
        }
    }
    Err(MalformedError("the client keeps asking for encryption").into())
}

/// Admits a session by its PROXY header alone. The server answers its request for TLS.
async fn pass_through(
    holder: &mut SqlHolder<'_, Postgres>,
    client: &SqlClientConn,
) -> Result<OpenedPostgresSession, SqlSessionEnd> {
    holder.present(b"", b"", Vec::new());
    holder.admit(&client.stream).await?.settle();
    let session = Postgres {
        cancel_key: None,
        settings: None,
        pooled: None,
        pipeline: PostgresPipeline::default(),
    };
    let wanted = if holder.has_token() {
        ConnPurpose::FencedWrite
    } else {
        ConnPurpose::Other
    };
    Ok((
        session,
        holder.connect(wanted).await?,
        PostgresConversation::encrypted(),
    ))
}

async fn open(
    holder: &mut SqlHolder<'_, Postgres>,
    client: &mut SqlClientConn,
    mut startup: StartupMessage,
) -> Result<OpenedPostgresSession, SqlSessionEnd> {
    holder.present(startup.user(), startup.database(), startup.settings());
    if let Some(report) = holder.requested_report(QUESTION_OPTION) {
        return Err(answer_report_query(client, &report.text()).await);
    }
    // A missing token may still come by `SET fencegate.token`.
    if let Some(refusal) = holder
        .check_tokens()
        .filter(|refusal| refusal.reason != Reason::MissingToken)
    {
        return Err(refusal.into());
    }
    holder.observe_login_without_token();
    check_login(holder, set::DEFAULT_TOKEN_NAME)?;
    // A pooler in front of the server refuses options that it doesn't know.
    for (name, _) in &holder.login().settings {
        if LoginLabel::named_under_rule(holder.rule(), name).is_some() || name == QUESTION_OPTION.as_bytes() {
            startup.remove(name);
        }
    }
    let mut conversation = PostgresConversation::default();
    if holder.must_only_read() && !holder.is_per_transaction() {
        startup.set("default_transaction_read_only", "on");
        holder.is_read_only = true;
        conversation = PostgresConversation::read_only();
    }
    let mut server = holder.in_time(connect(holder)).await?;
    send_server(&mut server, &startup.to_bytes()).await?;
    holder.await_server(&mut server).await?;
    let authentication = AuthenticationRelay::new(holder.gate(), client, &mut server);
    let key = holder.in_time(authentication.run(&mut conversation)).await?;
    let pid = pid(key.as_deref(), &startup);
    if holder.has_report_query(QUESTION_OPTION, PROOF) {
        let conn = &mut BorrowedPostgresConn::at_login(&mut server, pid.unwrap_or_default());
        let report = Box::pin(proof::try_rights(holder, conn, pid.err())).await?;
        return Err(answer_report_query(client, &report).await);
    }
    let key = key.map(|key| CancelKey::new(&key, &server, &holder.gate().listener));
    if let Err(end) = admit(holder, client, &mut server, pid).await {
        // Without this, the server would log a broken connection.
        let _best_effort = send_server(&mut server, PostgresConversation::QUIT).await;
        server.close();
        return Err(end);
    }
    let mut last = message(b'Z', b"I");
    if holder.login().label_value(LoginLabel::Holder, holder.rule()) != RawFieldValue::Nothing {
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
        pipeline: PostgresPipeline::default(),
    };
    Ok((session, server, conversation))
}

/// Sends the report that the client has asked for. It has the form of an error, but doesn't count as a refusal.
async fn answer_report_query(client: &mut SqlClientConn, report: &str) -> SqlSessionEnd {
    let _client_has_left = client.send(&fatal(Reason::NotAllowed, report)).await;
    SqlSessionEnd::Over
}

/// A session without a token is admitted with its first statement.
async fn admit(
    holder: &mut SqlHolder<'_, Postgres>,
    client: &SqlClientConn,
    server: &mut UpstreamConn,
    pid: Result<u64, &str>,
) -> Result<(), SqlSessionEnd> {
    let conn = &mut BorrowedPostgresConn::at_login(server, pid.unwrap_or_default());
    proof::identify(holder, conn, pid.err()).await?;
    if !holder.has_token() {
        return proof::check_new_orphans(holder, conn).await;
    }
    spare::take_slot_before_admission(holder, server).await?;
    let conn = &mut BorrowedPostgresConn::at_login(server, pid.unwrap_or_default());
    proof::admit(holder, &client.stream, conn).await?.settle();
    spare::take_slot_after_admission(holder, server).await
}

/// The process id in the session's key, or the reason not to ask the server about it.
fn pid(key: Option<&[u8]>, startup: &StartupMessage) -> Result<u64, &'static str> {
    match key.and_then(<[u8]>::first_chunk).copied().map(u32::from_be_bytes) {
        _ if startup.is_for_replication() => Err("it is a connection for replication"),
        Some(pid @ ..=PID_MAX) => Ok(pid.into()),
        // A query would wait for one of the pooler's connections, and older holders may have them all.
        Some(_) | None => Err(proof::BEHIND_POOLER),
    }
}

async fn connect(holder: &SqlHolder<'_, Postgres>) -> Result<UpstreamConn, SqlSessionEnd> {
    let mut server = match holder.has_token() || holder.is_per_transaction() {
        true => spare::connect_for_token(holder).await?,
        false => holder.connect(ConnPurpose::Other).await?,
    };
    let Some(tls) = &holder.gate().listener.upstream.tls else {
        return Ok(server);
    };
    send_server(&mut server, &SSL_REQUEST).await?;
    holder.await_server(&mut server).await?;
    if read_server(&mut server, 1).await? != b"S" {
        return Err(SqlSessionEnd::unreachable(
            "upstream.tls is set, and the server does not offer TLS",
        ));
    }
    server.inbox.consume(1);
    server.start_tls(tls).await.map_err(SqlSessionEnd::unreachable)
}

/// Linux has no larger process id. Poolers send random numbers.
const PID_MAX: u32 = 1 << 22;
