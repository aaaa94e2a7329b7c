//! Validates the target of an HTTP/1 request and its `Host` field. If the target is an absolute URL, both must name
//! the same host and port, because the gate and the backend could otherwise use different ones. Nothing is decoded
//! or normalised.

/// A request target in parts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RequestTarget<'b> {
    /// Path and query as they came, or `*`.
    pub(crate) origin: &'b str,
    /// The authority of a target that is a whole URL, with the default port of its scheme.
    pub(crate) authority: Option<(&'b str, &'static str)>,
}

/// Takes a request target apart.
pub(super) fn read_target<'b>(method: &str, target: &'b str) -> Result<RequestTarget<'b>, &'static str> {
    if target == "*" && method != "OPTIONS" {
        return Err("the request target * is for OPTIONS alone");
    }
    if target.starts_with('/') || target == "*" {
        let origin = target;
        let authority = None;
        return Ok(RequestTarget { origin, authority });
    }
    let (rest, default_port) = [("http://", ":80"), ("https://", ":443")]
        .into_iter()
        .find_map(|(scheme, port)| Some((strip_scheme(target, scheme)?, port)))
        .ok_or("the request target is neither a path nor an http or https URL")?;
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let origin = match path {
        // RFC 9112, 3.2.4: the last proxy turns the URL without a path back into the asterisk.
        "" if method == "OPTIONS" => "*",
        "" => "/",
        path if path.starts_with('/') => path,
        _ => return Err("the request target has a query but no path"),
    };
    let authority = Some((authority, default_port));
    Ok(RequestTarget { origin, authority })
}

fn strip_scheme<'b>(target: &'b str, scheme: &str) -> Option<&'b str> {
    let (start, rest) = target.split_at_checked(scheme.len())?;
    start.eq_ignore_ascii_case(scheme).then_some(rest)
}

/// Reads a Host value: a name or an address, and an optional port. User info, a list of hosts and percent-encoding
/// are refused.
pub(super) fn read_host(value: &[u8]) -> Result<&str, &'static str> {
    const BAD: &str = "the Host is not a name or an address with an optional port";
    let text = std::str::from_utf8(value).map_err(|_| BAD)?;
    let (name_is_fine, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (address, port) = rest.split_once(']').ok_or(BAD)?;
            (address.parse::<std::net::Ipv6Addr>().is_ok(), port)
        }
        None => {
            let name_len = value.iter().take_while(|byte| is_name_byte(**byte)).count();
            (name_len > 0, &text[name_len..])
        }
    };
    match name_is_fine && is_optional_port(port) {
        true => Ok(text),
        false => Err(BAD),
    }
}

fn is_name_byte(b: u8) -> bool {
    b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_' | b'~')
}

/// Whether `text` is empty, or a colon and a port number.
fn is_optional_port(text: &str) -> bool {
    text.strip_prefix(':').map_or(text.is_empty(), |digits| {
        digits.len() <= 5 && !digits.starts_with('+') && digits.parse::<u16>().is_ok()
    })
}

/// Whether the `Host` field and the authority of an absolute URL name the same host and port.
pub(super) fn same_authority(host: &str, authority: &str, default_port: &str) -> bool {
    let bare = |text: &'_ str| text.strip_suffix(default_port).map_or(text.len(), str::len);
    host[..bare(host)].eq_ignore_ascii_case(&authority[..bare(authority)])
}
