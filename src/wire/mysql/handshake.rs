//! Parses and rewrites the two packets of a MySQL handshake: the server's greeting and the client's login. The gate
//! reads the user, the database and the connection attributes here, which can carry the token. It removes
//! capabilities such as compression from both packets, because with them it could not find the end of a response.

use super::{COM_CHANGE_USER, PayloadReader};
use crate::wire::MalformedError;
use crate::wire::sql::ClientEncoding;

/// The server's first packet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MysqlGreeting {
    /// The number of the session, for `KILL`.
    pub connection_id: u64,
    version: Vec<u8>,
    capabilities: u32,
    payload: Vec<u8>,
    /// Where the lower half of the capabilities is in the payload.
    capabilities_at: usize,
    nonce: Vec<u8>,
}

impl MysqlGreeting {
    /// Reads the payload.
    ///
    /// # Errors
    /// It is not the greeting of a server of version 4.1 or newer.
    pub fn parse(payload: &[u8]) -> Result<MysqlGreeting, MalformedError> {
        let mut rest = PayloadReader(payload);
        if rest.number(1)? != 10 {
            return Err(MalformedError("the server does not speak MySQL's protocol"));
        }
        let version = rest.nul_terminated()?.to_vec();
        let connection_id = rest.number(4)?;
        let nonce = &rest.take(9)?[..8];
        let capabilities_at = payload.len() - rest.0.len();
        let fixed = rest.take(18)?;
        Ok(MysqlGreeting {
            connection_id,
            version,
            capabilities: u32::from_le_bytes([fixed[0], fixed[1], fixed[5], fixed[6]]),
            payload: payload.to_vec(),
            capabilities_at,
            nonce: nonce.iter().chain(rest.0).take(NONCE_LEN).copied().collect(),
        })
    }

    /// The server's version. MariaDB may put another number before it.
    pub(crate) fn version(&self) -> &[u8] {
        &self.version
    }

    /// The random bytes that the server mixes into the password check.
    pub(crate) fn nonce(&self) -> &[u8] {
        &self.nonce
    }

    /// Whether the server offers TLS.
    #[must_use]
    pub fn offers_tls(&self) -> bool {
        self.capabilities & SSL != 0
    }

    /// The payload for the client, with or without the offer of TLS.
    #[must_use]
    pub fn to_payload(&self, tls: bool) -> Vec<u8> {
        let mut payload = self.payload.clone();
        let fixed = &mut payload[self.capabilities_at..];
        [fixed[0], fixed[1], fixed[5], fixed[6]] = known(self.capabilities, tls);
        mask_mariadb_capabilities(&mut fixed[14..18]);
        payload
    }
}

/// A client's response to the greeting, or its `COM_CHANGE_USER`. The gate writes the packet anew, so the
/// server reads the same user and database as the gate.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginPacket {
    /// The user's name.
    pub user: Vec<u8>,
    /// The default database; empty if there is none.
    pub database: Vec<u8>,
    /// The connection attributes.
    pub attributes: Vec<(Vec<u8>, Vec<u8>)>,
    terms: SessionCapabilities,
    /// The client's response to the password challenge, with its length.
    auth_response: Vec<u8>,
    plugin: Vec<u8>,
    /// The character set of a `COM_CHANGE_USER`; `None` in the first login.
    changed_charset: Option<Vec<u8>>,
}

/// The part of the first login that stays valid for the whole session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionCapabilities {
    capabilities: u32,
    /// The largest packet, the character set, and MariaDB's capabilities.
    fixed: [u8; TLS_REQUEST_LEN - 4],
    /// The nonce of the server's greeting.
    nonce: Box<[u8]>,
}

impl LoginPacket {
    /// Whether this payload asks for TLS. The login then follows inside TLS.
    #[must_use]
    pub(crate) fn asks_for_tls(payload: &[u8]) -> bool {
        payload.len() == TLS_REQUEST_LEN
            && PayloadReader(payload)
                .number(4)
                .is_ok_and(|flags| flags as u32 & SSL != 0)
    }

    /// Reads the payload of a response to this greeting.
    ///
    /// # Errors
    /// It is malformed, or needs a capability that the gate has not offered.
    pub fn parse(payload: &[u8], greeting: &MysqlGreeting) -> Result<LoginPacket, MalformedError> {
        let mut rest = PayloadReader(payload);
        let wanted = rest.number(4)? as u32;
        if wanted & PROTOCOL_41 == 0 || wanted & SECURE_CONNECTION == 0 {
            return Err(MalformedError(
                "the client must speak version 4.1 of MySQL's protocol, or a newer one",
            ));
        }
        if wanted & COMPRESSION != 0 {
            return Err(MalformedError(
                "fencegate can't read compressed sessions; turn compression off in the client",
            ));
        }
        // Some clients set these two flags even if the server lacks them, and then don't use them.
        let capabilities = wanted & (greeting.capabilities | !(DEPRECATE_EOF | QUERY_ATTRIBUTES));
        let mut fixed = [0; TLS_REQUEST_LEN - 4];
        fixed.copy_from_slice(rest.take(TLS_REQUEST_LEN - 4)?);
        mask_mariadb_capabilities(&mut fixed[24..]);
        Ok(LoginPacket {
            terms: SessionCapabilities {
                capabilities,
                fixed,
                nonce: greeting.nonce.as_slice().into(),
            },
            user: rest.nul_terminated()?.to_vec(),
            auth_response: auth_response(&mut rest, capabilities & LONG_AUTH_RESPONSE != 0)?,
            database: optional_text(&mut rest, capabilities & WITH_DATABASE != 0)?,
            plugin: optional_text(&mut rest, capabilities & PLUGIN != 0)?,
            attributes: attributes(&mut rest, capabilities & ATTRIBUTES != 0)?,
            changed_charset: None,
        })
    }

    /// Reads the payload of a `COM_CHANGE_USER` in the session that this login has begun.
    ///
    /// # Errors
    /// It is malformed.
    pub fn parse_change(&self, payload: &[u8]) -> Result<LoginPacket, MalformedError> {
        self.terms.parse_change(payload)
    }

    pub fn terms(&self) -> &SessionCapabilities {
        &self.terms
    }

    pub(crate) fn into_session_capabilities(self) -> SessionCapabilities {
        self.terms
    }

    /// Checks that the server reads the names of the user and the database as the gate does.
    ///
    /// # Errors
    /// The server would convert them from another character set, or strip quotes. One database could then have two
    /// names, and the gate would compare the tokens for each name separately.
    pub fn check_names(&self) -> Result<(), MalformedError> {
        let collation = self.collation();
        let is_utf8 = matches!(collation, [33 | 45 | 46 | 83 | 192..=215 | 224..=247 | 255, rest @ ..] if matches!(rest, [] | [0]));
        // swe7 and the character set for file names give some ASCII bytes another meaning.
        let keeps_ascii = !matches!(collation[0], 10 | 17 | 82);
        let is_clear =
            |name: &[u8]| name.is_ascii() && keeps_ascii || is_utf8 && str::from_utf8(name).is_ok();
        if !is_clear(&self.user) || !is_clear(&self.database) {
            return Err(MalformedError(
                "the name of this user or database needs the character set utf8mb4",
            ));
        }
        match self.user.starts_with(b"'")
            || self.database.starts_with(b"#mysql50#")
            || self.database.ends_with(b" ")
        {
            true => Err(MalformedError(
                "the server could read the name of the user or the database in another way",
            )),
            false => Ok(()),
        }
    }

    /// The client's encoding, until a statement changes it.
    pub(super) fn encoding(&self) -> ClientEncoding {
        match self.collation() {
            [_, 1..=255] => ClientEncoding::Ascii,
            [13 | 88 | 95 | 96, ..] => ClientEncoding::ShiftJis,
            [1 | 28 | 84 | 87 | 248..=250, ..] => ClientEncoding::Pairs,
            _ => ClientEncoding::Ascii,
        }
    }

    fn collation(&self) -> &[u8] {
        self.changed_charset.as_deref().unwrap_or(&self.terms.fixed[4..5])
    }

    pub(super) fn has_query_attributes(&self) -> bool {
        self.terms.has_query_attributes()
    }

    /// The random bytes that the server mixes into the password check, unless [`switched_nonce`] replaces them.
    pub(crate) fn nonce(&self) -> &[u8] {
        &self.terms.nonce
    }

    /// Sets the database, if the client has named none.
    pub(crate) fn set_default_database(&mut self, name: &[u8]) {
        if self.database.is_empty() && !name.is_empty() {
            self.terms.capabilities |= WITH_DATABASE;
            self.database = name.into();
        }
    }

    /// Like [`Self::set_default_database`], and tells the gate that the client doesn't need this database to exist.
    pub(crate) fn set_optional_database(&mut self, name: &[u8]) {
        if self.database.is_empty() && !name.is_empty() {
            // Set the database as well, because older gates don't know the attribute.
            self.set_default_database(name);
            self.terms.capabilities |= ATTRIBUTES;
            self.attributes.push((OPTIONAL_DATABASE.into(), name.into()));
        }
    }

    /// The name from [`Self::set_optional_database`], unless the login names another database.
    pub(crate) fn optional_database(&self) -> Option<Vec<u8>> {
        let (_, name) = self.attributes.iter().find(|(key, _)| key == OPTIONAL_DATABASE)?;
        (self.database.is_empty() || self.database == *name).then(|| name.clone())
    }

    /// Sets a connection attribute, in place of all values that the client has given it.
    pub fn set_attribute(&mut self, name: &str, value: &str) {
        self.terms.capabilities |= ATTRIBUTES;
        self.attributes
            .retain(|(other, _)| !other.eq_ignore_ascii_case(name.as_bytes()));
        self.attributes.push((name.into(), value.into()));
    }

    /// Whether the server sends an EOF packet after the columns of a result.
    #[must_use]
    pub(crate) fn has_eof_packets(&self) -> bool {
        self.terms.has_eof_packets()
    }

    /// The payload that asks the server for TLS before this login.
    #[must_use]
    pub(crate) fn tls_request(&self) -> Vec<u8> {
        self.start(true)
    }

    /// The payload for the server. `tls` says whether the connection to it has TLS.
    #[must_use]
    pub fn to_payload(&self, tls: bool) -> Vec<u8> {
        let is_change = self.changed_charset.is_some();
        let mut payload = if is_change {
            vec![COM_CHANGE_USER]
        } else {
            self.start(tls)
        };
        payload.extend([&self.user, &[0][..], &self.auth_response].concat());
        if is_change || self.terms.capabilities & WITH_DATABASE != 0 {
            payload.extend(self.database.iter().chain(&[0]));
        }
        payload.extend(self.changed_charset.iter().flatten());
        if self.terms.capabilities & PLUGIN != 0 {
            payload.extend(self.plugin.iter().chain(&[0]));
        }
        if self.terms.capabilities & ATTRIBUTES != 0 {
            let texts = self.attributes.iter().flat_map(|(name, value)| [name, value]);
            payload.extend(counted(
                &texts.flat_map(|text| counted(text)).collect::<Vec<u8>>(),
            ));
        }
        payload
    }

    fn start(&self, tls: bool) -> Vec<u8> {
        [&known(self.terms.capabilities, tls)[..], &self.terms.fixed].concat()
    }
}

impl SessionCapabilities {
    /// See [`LoginPacket::parse_change`].
    pub(crate) fn parse_change(&self, payload: &[u8]) -> Result<LoginPacket, MalformedError> {
        let mut rest = PayloadReader(payload);
        let _command = rest.take(1)?;
        Ok(LoginPacket {
            terms: self.clone(),
            user: rest.nul_terminated()?.to_vec(),
            auth_response: auth_response(&mut rest, false)?,
            database: rest.nul_terminated()?.to_vec(),
            changed_charset: Some(rest.take(2).unwrap_or(&[self.fixed[4], 0]).to_vec()),
            plugin: optional_text(&mut rest, self.capabilities & PLUGIN != 0)?,
            attributes: attributes(&mut rest, self.capabilities & ATTRIBUTES != 0)?,
        })
    }

    fn has_query_attributes(&self) -> bool {
        self.capabilities & QUERY_ATTRIBUTES != 0
    }

    /// See [`LoginPacket::has_eof_packets`].
    pub(crate) fn has_eof_packets(&self) -> bool {
        self.capabilities & DEPRECATE_EOF == 0
    }

    /// The payload of a query in this session.
    pub fn query(&self, sql: &str) -> Vec<u8> {
        let no_parameters: &[u8] = if self.has_query_attributes() { &[0, 1] } else { &[] };
        [&[super::COM_QUERY], no_parameters, sql.as_bytes()].concat()
    }
}

/// Never shows the response to the password challenge, which can be the password itself.
impl std::fmt::Debug for LoginPacket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "login of {}", self.user.escape_ascii())
    }
}

/// The new nonce, if this payload of the server begins the password check anew.
pub(crate) fn switched_nonce(payload: &[u8]) -> Option<&[u8]> {
    let mut rest = PayloadReader(payload.strip_prefix(&[AUTH_SWITCH])?);
    let _plugin = rest.nul_terminated().ok()?;
    rest.take(NONCE_LEN).ok()
}

fn auth_response(rest: &mut PayloadReader<'_>, may_be_long: bool) -> Result<Vec<u8>, MalformedError> {
    if !may_be_long && rest.0.first().is_some_and(|len| *len > 250) {
        return Err(MalformedError("the proof of the password is too long"));
    }
    rest.length_encoded_string().map(counted)
}

fn optional_text(rest: &mut PayloadReader<'_>, is_announced: bool) -> Result<Vec<u8>, MalformedError> {
    match is_announced && !rest.0.is_empty() {
        true => rest.nul_terminated().map(<[u8]>::to_vec),
        false => Ok(Vec::new()),
    }
}

const OPTIONAL_DATABASE: &[u8] = b"fencing_optional_database";

type ConnectionAttributes = Vec<(Vec<u8>, Vec<u8>)>;

fn attributes(
    rest: &mut PayloadReader<'_>,
    is_announced: bool,
) -> Result<ConnectionAttributes, MalformedError> {
    let mut all = Vec::new();
    let mut block = PayloadReader(if is_announced && !rest.0.is_empty() {
        rest.length_encoded_string()?
    } else {
        &[]
    });
    while !block.0.is_empty() {
        if all.len() == ATTRIBUTES_MAX {
            return Err(MalformedError(
                "the login has more than 1000 connection attributes",
            ));
        }
        all.push((
            block.length_encoded_string()?.to_vec(),
            block.length_encoded_string()?.to_vec(),
        ));
    }
    Ok(all)
}

/// The text with its length before it: MySQL's length-encoded string.
fn counted(text: &[u8]) -> Vec<u8> {
    let len = text.len().to_le_bytes();
    match text.len() {
        ..=250 => [&len[..1], text].concat(),
        251..=0xFFFF => [&[0xFC], &len[..2], text].concat(),
        _ => [&[0xFD], &len[..3], text].concat(),
    }
}

/// The capability flags without those that the gate can't follow. `SSL` is set according to `tls`.
fn known(capabilities: u32, tls: bool) -> [u8; 4] {
    let kept = capabilities & !(COMPRESSION | OPTIONAL_METADATA | EXTENSION | SSL);
    (if tls { kept | SSL } else { kept }).to_le_bytes()
}

/// Keeps bulk operations and extended metadata among MariaDB's four bytes of capabilities.
fn mask_mariadb_capabilities(capabilities: &mut [u8]) {
    capabilities[0] &= 0b1100;
    capabilities[1..].fill(0);
}

/// The first byte of a packet that names another plugin for the password check.
pub(crate) const AUTH_SWITCH: u8 = 0xFE;
/// The first byte of a packet of the server's plugin.
pub(crate) const MORE_DATA: u8 = 1;
/// `caching_sha2_password` sends this if it has not cached the password.
pub(crate) const ASKS_FOR_PASSWORD: [u8; 2] = [MORE_DATA, 4];
/// A client without TLS answers with this, to get the key with which it encrypts the password.
pub(crate) const ASKS_FOR_KEY: [u8; 1] = [2];

pub(super) const NONCE_LEN: usize = 20;
/// The length of the payload with which a client asks for TLS. A login begins with the same fields.
pub(super) const TLS_REQUEST_LEN: usize = 32;
const ATTRIBUTES_MAX: usize = 1000;

pub(super) const WITH_DATABASE: u32 = 1 << 3;
/// zlib and zstd.
const COMPRESSION: u32 = 1 << 5 | 1 << 26;
pub(super) const PROTOCOL_41: u32 = 1 << 9;
const SSL: u32 = 1 << 11;
pub(super) const SECURE_CONNECTION: u32 = 1 << 15;
pub(super) const PLUGIN: u32 = 1 << 19;
pub(super) const ATTRIBUTES: u32 = 1 << 20;
pub(super) const LONG_AUTH_RESPONSE: u32 = 1 << 21;
const DEPRECATE_EOF: u32 = 1 << 24;
const OPTIONAL_METADATA: u32 = 1 << 25;
const QUERY_ATTRIBUTES: u32 = 1 << 27;
/// Reserved in MySQL. Old versions of MariaDB use it for progress reports.
const EXTENSION: u32 = 1 << 29;
