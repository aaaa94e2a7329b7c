//! Reads passwords from `~/.pgpass` and `~/.my.cnf`, as the databases' own clients do, so that a URL needn't contain
//! one. No message ever shows a password.

use std::ffi::CStr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::sql::options::VariableLookup;
pub(crate) use crate::endpoint::named_file;

/// The system account of this process. It is looked up because cron and systemd may not set `USER` or `HOME`.
pub(super) struct OsAccount {
    pub(super) name: String,
    home: String,
}

impl OsAccount {
    pub(super) fn own() -> Option<OsAccount> {
        let mut buffer = vec![0; 16 * 1024];
        let mut found = std::ptr::null_mut();
        let mut entry = std::mem::MaybeUninit::<libc::passwd>::uninit();
        // SAFETY: the call writes only to `entry`, `buffer` and `found`. If it sets `found`, that pointer points to
        // `entry`. The strings of `entry` end with a zero and lie in `buffer`.
        unsafe {
            libc::getpwuid_r(
                rustix::process::geteuid().as_raw(),
                entry.as_mut_ptr(),
                buffer.as_mut_ptr(),
                buffer.len(),
                &raw mut found,
            );
            let entry = found.as_ref()?;
            let text = |text| CStr::from_ptr(text).to_string_lossy().into_owned();
            let name = text(entry.pw_name);
            let home = text(entry.pw_dir);
            Some(OsAccount { name, home })
        }
    }
}

/// The default user name, for a login that names no user.
pub(crate) fn own_user() -> Option<String> {
    super::variable("USER").or_else(|| Some(OsAccount::own()?.name))
}

/// Reads a file that only its owner may access. Returns `None` if there is no such file. It also returns `None`, with
/// a warning, if other users can read the file: the databases' own clients ignore such a file too.
pub(crate) fn read_private(path: &Path, warnings: &mut Vec<String>) -> Option<String> {
    let about = std::fs::metadata(path).ok()?;
    if about.permissions().mode() & 0o077 != 0 {
        warnings.push(format!(
            "{} is not used, since others can read it; run: chmod 600 {0}",
            path.display()
        ));
        return None;
    }
    let bytes =
        std::fs::read(path).inspect_err(|error| warnings.push(format!("{}: {error}", path.display())));
    // A comment in another encoding must not hide the other lines.
    Some(String::from_utf8_lossy(&bytes.ok()?).into_owned())
}

/// A file in the user's home directory.
pub(crate) fn home_path(name: &str, variables: VariableLookup<'_>) -> PathBuf {
    let home = variables("HOME").or_else(|| Some(OsAccount::own()?.home));
    PathBuf::from(home.unwrap_or_default()).join(name)
}

/// Looks up the password in a `.pgpass` for `wanted`: host, port, database and user. The lines are
/// `HOST:PORT:DATABASE:USER:PASSWORD`, and `*` matches everything.
pub(crate) fn in_pgpass(text: &str, wanted: [&str; 4]) -> Option<String> {
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(pgpass_fields)
        .find(|fields| {
            let mut pairs = fields.iter().zip(wanted);
            pairs.all(|(field, wanted)| field == "*" || field == wanted)
        })
        .map(|[.., password]| password)
}

/// Splits a line into its five fields. A backslash escapes the next character, and the password may contain colons.
fn pgpass_fields(line: &str) -> Option<[String; 5]> {
    let mut fields: [String; 5] = Default::default();
    let mut at = 0;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            ':' if at < 4 => at += 1,
            '\\' => fields[at].extend(characters.next()),
            other => fields[at].push(other),
        }
    }
    (at == 4).then_some(fields)
}

/// The value of an option in the sections of a `.my.cnf` that all clients read.
pub(crate) fn in_my_cnf(text: &str, wanted: &str) -> Option<String> {
    let mut in_client = false;
    let mut found = None;
    for line in text.lines().map(str::trim_ascii) {
        if let Some(header) = line.strip_prefix('[') {
            let section = header
                .split(']')
                .next()
                .unwrap_or_default()
                .trim()
                .to_ascii_lowercase();
            in_client = ["client", "client-server", "client-mariadb"].contains(&&*section);
        } else if let Some((key, value)) = line.split_once('=')
            && in_client
            && key.trim().replace('_', "-") == wanted
        {
            found = Some(unescaped(unquoted(value.trim_ascii())));
        }
    }
    found
}

/// A value without its quotes, and without a comment after it.
fn unquoted(value: &str) -> &str {
    let is_end = |rest: &str| rest.is_empty() || rest.trim_start().starts_with('#');
    let quoted = ['"', '\''].into_iter().find_map(|quote| {
        let inside = value.strip_prefix(quote)?;
        let mut ends = inside.match_indices(quote).map(|(at, _)| at);
        ends.find(|&at| is_end(&inside[at + 1..])).map(|at| &inside[..at])
    });
    let comment = || value.find(" #").into_iter().chain(value.find("\t#")).min();
    quoted.unwrap_or_else(|| value[..comment().unwrap_or(value.len())].trim_ascii_end())
}

fn unescaped(value: &str) -> String {
    let mut plain = String::new();
    let mut characters = value.chars();
    while let Some(character) = characters.next() {
        match (character == '\\').then(|| characters.next()).flatten() {
            None => plain.push(character),
            Some('s') => plain.push(' '),
            Some('t') => plain.push('\t'),
            Some('n') => plain.push('\n'),
            Some('r') => plain.push('\r'),
            Some('b') => plain.push('\u{8}'),
            Some(same @ ('\\' | '"' | '\'')) => plain.push(same),
            Some(other) => plain.extend(['\\', other]),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::{in_my_cnf, in_pgpass};

    #[test]
    fn the_first_line_that_fits_gives_the_password() {
        let text = "# db:*:*:*:no\ndb:5432:app:you:a\n*:*:app:me:p\\:\\\\q:r\n*:*:*:*:last\nbroken\n";
        let password = |wanted| in_pgpass(text, wanted).unwrap();
        assert_eq!(password(["db", "5432", "app", "you"]), "a");
        assert_eq!(password(["x", "1", "app", "me"]), "p:\\q:r");
        assert_eq!(password(["x", "1", "y", "me"]), "last");
        assert_eq!(in_pgpass("a:1:b:c:d", ["x", "1", "b", "c"]), None);
    }

    #[test]
    fn the_password_comes_from_the_section_client() {
        let text = "[mysqld]\npassword=no\n[client]\nuser = me\npassword = \"p #=q\"\n[mysql]\npassword=no\n";
        assert_eq!(in_my_cnf(text, "password").as_deref(), Some("p #=q"));
        assert_eq!(in_my_cnf(text, "user").as_deref(), Some("me"));
        assert_eq!(in_my_cnf(text, "host"), None);
    }

    #[test]
    fn a_password_may_have_spaces_accents_and_a_comment_after_it() {
        for (written, password) in [
            ("sé same # old", "sé same"),
            ("' sé same ' # it's old", " sé same "),
            (r#""a\"b\\c\sd\e""#, r#"a"b\c d\e"#),
            ("a#b", "a#b"),
        ] {
            let text = format!("[client] # all\r\npassword = {written}\r\n");
            assert_eq!(in_my_cnf(&text, "password").as_deref(), Some(password));
        }
        let found = in_pgpass("*:*:*:*: sé same \r\n", ["h", "1", "d", "u"]);
        assert_eq!(found.as_deref(), Some(" sé same "));
    }
}
