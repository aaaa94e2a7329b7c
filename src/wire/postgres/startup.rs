//! Parses and rewrites the first packet of a PostgreSQL connection, which has a length and a code, but no type
//! byte. A startup packet names the user and the database, and its `options` can carry the token. The gate must
//! read these exactly as the server does, so it refuses ambiguous forms.

use crate::wire::MalformedError;
use crate::wire::sql::is_space;

/// What a client wants with its first packet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FirstPacket {
    /// TLS. Another first packet follows.
    Ssl,
    /// Encryption by GSSAPI. Another first packet follows.
    Gss,
    /// The statement of another session is to be cancelled.
    Cancel,
    /// A session.
    Startup(StartupMessage),
}

/// The packet that begins a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StartupMessage {
    version: [u8; 4],
    parameters: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The packet that asks for TLS.
pub(crate) const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// The length of a first packet that begins with these four bytes.
///
/// # Errors
/// The server would not take a packet of this length.
pub(crate) fn first_packet_len(start: &[u8]) -> Result<usize, MalformedError> {
    match start.first_chunk().map(|len| u32::from_be_bytes(*len)) {
        Some(len @ 8..=10_004) => Ok(len as usize),
        _ => Err(UNKNOWN_PROTOCOL),
    }
}

impl FirstPacket {
    /// Reads a whole packet, with its length.
    ///
    /// # Errors
    /// The packet is unknown, or the server could read it in another way.
    pub fn parse(packet: &[u8]) -> Result<FirstPacket, MalformedError> {
        match *packet.get(4..).ok_or(UNKNOWN_PROTOCOL)? {
            [4, 210, 22, 47] => Ok(FirstPacket::Ssl),
            [4, 210, 22, 48] => Ok(FirstPacket::Gss),
            [4, 210, 22, 46, ref key @ ..] if (8..=260).contains(&key.len()) => Ok(FirstPacket::Cancel),
            [0, 3, high, low, ref rest @ ..] => {
                StartupMessage::parse([0, 3, high, low], rest).map(FirstPacket::Startup)
            }
            _ => Err(UNKNOWN_PROTOCOL),
        }
    }

    /// The packet that cancels the statement of a session. `key` is the body of its BackendKeyData.
    #[must_use]
    pub(crate) fn cancel(key: &[u8]) -> Vec<u8> {
        with_length(&[&[4, 210, 22, 46], key].concat())
    }
}

impl StartupMessage {
    fn parse(version: [u8; 4], mut rest: &[u8]) -> Result<StartupMessage, MalformedError> {
        let mut parameters: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        while rest != [0] {
            let mut parts = rest.splitn(3, |byte| *byte == 0);
            let (Some(name @ [_, ..]), Some(value), Some(tail)) = (parts.next(), parts.next(), parts.next())
            else {
                return Err(MalformedError(
                    "the startup packet is not a list of names and values",
                ));
            };
            if is_user_database_or_options(name) && parameters.iter().any(|(known, _)| known == name) {
                return Err(MalformedError(
                    "the startup packet has user, database or options twice",
                ));
            }
            // The server truncates longer names, so one database could have many names.
            if matches!(name, b"user" | b"database") && value.len() > 63 {
                return Err(MalformedError(
                    "the name of the user or the database has more than 63 bytes",
                ));
            }
            parameters.push((name.to_vec(), value.to_vec()));
            rest = tail;
        }
        Ok(StartupMessage { version, parameters })
    }

    /// The user's name.
    #[must_use]
    pub fn user(&self) -> &[u8] {
        self.parameter(b"user")
    }

    /// The database's name. Its default is the user's name.
    #[must_use]
    pub fn database(&self) -> &[u8] {
        match self.parameter(b"database") {
            [] => self.user(),
            database => database,
        }
    }

    /// Whether the session may speak the protocol for replication.
    pub(crate) fn is_for_replication(&self) -> bool {
        !matches!(
            self.parameter(b"replication"),
            b"" | b"false" | b"off" | b"no" | b"0"
        )
    }

    /// The settings of the session: those inside `options`, and those that are sent as separate startup parameters.
    #[must_use]
    pub fn settings(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let options = options(self.parameter(b"options"));
        let own = self
            .parameters
            .iter()
            .filter(|(name, _)| !is_user_database_or_options(name));
        options
            .iter()
            .filter_map(|option| setting(option))
            .chain(own.cloned())
            .collect()
    }

    /// Puts a setting into `options`, in place of all values that the client has given it.
    pub fn set(&mut self, name: &str, value: &str) {
        self.replace(name.as_bytes(), Some(value));
    }

    /// Takes out all values that the client has given a setting.
    pub(crate) fn remove(&mut self, name: &[u8]) {
        self.replace(name, None);
    }

    fn replace(&mut self, name: &[u8], value: Option<&str>) {
        let is_same = |other: &[u8]| other.eq_ignore_ascii_case(name);
        let mut all = options(self.parameter(b"options"));
        // After `--` the server would read no more settings.
        all.retain(|option| option != b"--" && !setting(option).is_some_and(|(other, _)| is_same(&other)));
        if let Some(value) = value {
            all.extend([b"-c".to_vec(), [name, b"=", value.as_bytes()].concat()]);
        }
        let escaped = all.iter().map(|option| {
            let escape = |byte: u8| (is_space(byte) || byte == b'\\').then_some(b'\\');
            let bytes = option
                .iter()
                .flat_map(|&byte| escape(byte).into_iter().chain([byte]));
            bytes.collect::<Vec<u8>>()
        });
        let text = escaped.collect::<Vec<_>>().join(&b' ');
        self.parameters
            .retain(|(other, _)| other != b"options" && !is_same(other));
        self.parameters.push((b"options".to_vec(), text));
    }

    /// The packet, with its length.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut body = self.version.to_vec();
        for (name, value) in &self.parameters {
            body.extend([name, &[0][..], value, &[0]].concat());
        }
        body.push(0);
        with_length(&body)
    }

    fn parameter(&self, name: &[u8]) -> &[u8] {
        let found = self.parameters.iter().find(|(known, _)| known == name);
        found.map_or(&[], |(_, value)| value)
    }
}

/// Splits `options` at white space. A backslash takes the next byte as it is. `-c` is joined with its value, and
/// is split from switches before it, as in `-ec`.
fn options(text: &[u8]) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    let mut word = Vec::new();
    let mut bytes = text.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => word.extend(bytes.next()),
            _ if !is_space(byte) => word.push(byte),
            _ if word != b"-c" => all.push(std::mem::take(&mut word)),
            _ => {}
        }
        if let [b'-', switch, next] = word[..]
            && SWITCHES.contains(&switch)
        {
            all.push(vec![b'-', switch]);
            word = vec![b'-', next];
        }
    }
    all.push(word);
    all.retain(|word| !word.is_empty() && word != b"-c");
    all
}

/// The name and the value in `-cNAME=VALUE` or `--NAME=VALUE`. The server reads a `-` in the name as `_`.
fn setting(option: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let text = option
        .strip_prefix(b"-c")
        .or_else(|| option.strip_prefix(b"--"))?;
    let at = memchr::memchr(b'=', text)?;
    let name = text[..at]
        .iter()
        .map(|&byte| if byte == b'-' { b'_' } else { byte });
    Some((name.collect(), text[at + 1..].to_vec()))
}

fn is_user_database_or_options(name: &[u8]) -> bool {
    matches!(name, b"user" | b"database" | b"options")
}

fn with_length(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// The server's options that take no value.
const SWITCHES: &[u8] = b"bEeFijlnOPsT";
const UNKNOWN_PROTOCOL: MalformedError =
    MalformedError("the client does not speak version 3 of PostgreSQL's protocol");
