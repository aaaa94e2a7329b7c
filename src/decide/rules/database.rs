//! Rules for the sessions of a database. They read only the login, never SQL.

mod compare;
mod fence_list;
mod locks;
mod sharing;
mod transaction;
mod uncompared;

use std::ops::Deref;

pub(crate) use self::locks::Label;
use super::fold::{fold, folded};
use super::glob::fits;
use super::index::{Field, Seen};
use super::pieces::{Piece, split};
use super::scratch::{Scratch, Unfit};
use super::sent::only;
use super::verdict::{Claims, Extracted, Fault, FormerClaim, Objection, Verdict};
use super::{
    FieldValue, Former, Locks, Policy, RuleTerms, Sender, Sent, Shape, ShapePart, TokenPattern, Unmatched,
};
use crate::base::{Reason, TokenFormat};

/// The rules of one listener.
#[derive(Debug)]
pub struct DatabaseRules {
    /// The rules, in order. The first rule that matches a login takes the session.
    pub rules: Box<[DatabaseRule]>,
    /// What happens to sessions that no rule takes.
    pub unmatched: Policy,
    /// The rules of earlier configurations that gave sessions other names.
    pub former: Former<DatabaseRules>,
}

/// One rule.
#[derive(Debug)]
pub struct DatabaseRule {
    /// What the rules of all protocols have.
    pub terms: RuleTerms,
    /// The databases that the rule takes. A `*` stands for any characters. A rule that denies can have several
    /// patterns, with a NUL between them, which no name has.
    pub database: String,
    /// The users that the rule takes, in the same form.
    pub user: String,
    /// A session without a token for its resources starts as read-only, and is not fenced.
    pub read_only_without_token: bool,
    /// The fences: at least one, unless the rule denies.
    pub fences: Box<[DatabaseFence]>,
}

/// One fence of a rule.
#[derive(Clone, Debug)]
pub struct DatabaseFence {
    /// How the resource is named.
    pub resource: Naming,
    /// Where the token comes from.
    pub token: LoginSource,
    /// The server gets the user's name without the token.
    pub strip: bool,
    /// How the tokens are written.
    pub format: TokenFormat,
    /// The largest step by which a token may raise the mark; `None` for no limit.
    pub max_step: Option<u64>,
}

/// How a resource is named.
#[derive(Clone, PartialEq, Debug)]
pub enum Naming {
    /// By a text in which `{database}` and `{user}` are filled in.
    Template(String),
    /// By the client.
    Client(LoginSource),
}

/// Where a client sends a token or the name of a resource.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LoginSource {
    /// The part of the login.
    pub field: LoginField,
    /// Finds the text in a longer value.
    pub pattern: Option<TokenPattern>,
}

/// A part of a login.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum LoginField {
    /// A startup option of PostgreSQL, or a connection attribute of MySQL.
    Setting(String),
    /// The user's name.
    User,
    /// A TLV of the PROXY header.
    Tlv(u8),
}

/// What a client has said about its session.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Login {
    /// The user's name.
    pub user: String,
    /// The database's name; empty if there is none.
    pub database: String,
    /// The startup options or the connection attributes.
    pub settings: Vec<(Vec<u8>, Vec<u8>)>,
    /// The TLVs of the PROXY header.
    pub tlvs: Vec<(u8, Vec<u8>)>,
    /// A token that came later. It replaces the token of the rule's first fence.
    pub renewed: Option<Vec<u8>>,
}

/// What a session may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Its tokens are compared before each statement.
    Fenced,
    /// It has no token for its resources, and has to be read-only.
    ReadOnly,
    /// No rule takes it, and it passes.
    Unmatched,
}

impl DatabaseRules {
    /// The rule that takes this login.
    #[must_use]
    pub fn rule_of(&self, login: &Login) -> Option<&DatabaseRule> {
        let see = |field: &Field| match field {
            Field::User => Seen::folded(&login.user),
            _ => Seen::folded(&login.database),
        };
        self.former
            .shortcuts
            .first(&self.rules, see, |rule| rule.matches(login).then_some(rule))
    }

    /// Makes a long list of rules fast. The rules must not change after this.
    pub(crate) fn with_shortcuts(self) -> DatabaseRules {
        self.former.shortcuts.make(&self.rules, |rule| {
            let sources = rule.fences.iter().map(|fence| match &fence.resource {
                Naming::Client(source) => (&fence.token, Some(source)),
                Naming::Template(_) => (&fence.token, None),
            });
            (rule.mode, sources.collect::<Vec<_>>())
        });
        self
    }

    /// Rules that together read all the parts of a login that any rule reads, in each mode.
    pub(crate) fn samples(&self) -> impl Iterator<Item = &DatabaseRule> {
        self.former.shortcuts.samples(&self.rules)
    }

    /// Reads the resources and tokens of a session into the scratch.
    ///
    /// # Errors
    /// [`Unfit`] if the session must not run statements, unless its rule only observes.
    pub fn judge(&self, login: &Login, from: &Sender<'_>, scratch: &mut Scratch) -> Result<Access, Unfit> {
        let rule = self.extract(login, from, &mut scratch.claims);
        scratch.fit()?;
        Ok(match (rule, scratch.claims.verdict()) {
            (None, _) => Access::Unmatched,
            (Some(_), Verdict::Pass) => Access::ReadOnly,
            (Some(_), _) => Access::Fenced,
        })
    }

    /// Extracts the claims of a session, and returns its rule. A session that a rule takes and that has no
    /// claims must be read-only.
    pub(crate) fn extract(
        &self,
        login: &Login,
        from: &Sender<'_>,
        claims: &mut Claims,
    ) -> Option<&DatabaseRule> {
        let rule = self.extract_claims(login, from, claims);
        if self.former.only_observes {
            claims.waive();
        }
        rule
    }

    fn extract_claims(&self, login: &Login, from: &Sender<'_>, claims: &mut Claims) -> Option<&DatabaseRule> {
        claims.clear();
        let Some(rule) = self.rule_of(login) else {
            self.meet_no_rule(login, claims);
            return None;
        };
        let locks = rule.locks(login, &self.former.guards);
        if claims.meet(rule, true, from, "the rule denies this session") {
            match self.fence_list(rule, login) {
                Some(list) => {
                    rule.claim_listed(list, from, claims);
                    rule.claim(login, &locks, (true, true), from, claims);
                }
                None => {
                    let write = !(rule.read_only_without_token && rule.lets_read(login, &locks, from));
                    rule.claim(login, &locks, (write, self.skips_unnamed(rule)), from, claims);
                }
            }
        }
        if claims.wants_former_names(rule) {
            let earlier = self.former.iter().filter_map(|rules| rules.rule_of(login));
            for earlier in earlier.filter(|earlier| earlier.enforces()) {
                claims.add_former(rule, true, from, &earlier.readable_claims(login, &locks));
            }
        }
        Some(rule)
    }

    fn meet_no_rule(&self, login: &Login, claims: &mut Claims) {
        let detail = match login.database.is_empty() {
            true => "no rule matches this login, which names no database",
            false => "no rule matches this database and user",
        };
        // A holder without a database could still write to `database.table`.
        if login.database.is_empty() && self.finds_token(login) {
            claims.object(Objection::new(
                Fault::Uncertain(Reason::UnmatchedWrite, detail),
                None,
            ));
        }
        claims.meet_no_rule(self.unmatched(), true, detail);
    }

    fn unmatched(&self) -> Unmatched {
        Unmatched {
            reads: self.unmatched,
            writes: self.unmatched,
        }
    }

    /// Whether some enforcing rule would find a token in this login.
    fn finds_token(&self, login: &Login) -> bool {
        let enforces = |rule: &&DatabaseRule| rule.mode == super::Mode::Enforce || self.former.only_observes;
        let mut enforcing = self.samples().filter(enforces);
        enforcing.any(|rule| {
            login.said(Label::Tokens, Some(rule)) != FieldValue::Nothing
                || rule.tokens(login).any(|token| token != Sent::Nothing)
        })
    }

    /// Whether some rule needs a PROXY header.
    #[must_use]
    pub fn reads_tlvs(&self) -> bool {
        let mut fences = self.rules.iter().flat_map(|rule| &rule.fences);
        fences
            .any(|fence| fence.token.is_tlv() || matches!(&fence.resource, Naming::Client(by) if by.is_tlv()))
    }

    /// Whether the PROXY header alone decides about every session.
    #[must_use]
    pub fn reads_only_tlvs(&self) -> bool {
        let is_blind = |fence: &DatabaseFence| match &fence.resource {
            Naming::Template(text) => fence.token.is_tlv() && !text.contains('{'),
            Naming::Client(by) => fence.token.is_tlv() && by.is_tlv(),
        };
        self.rules.first().is_some_and(|rule| {
            rule.takes_all() && !rule.read_only_without_token && rule.fences.iter().all(is_blind)
        })
    }
}

impl Deref for DatabaseRule {
    type Target = RuleTerms;

    fn deref(&self) -> &RuleTerms {
        &self.terms
    }
}

impl DatabaseRule {
    /// The user's name as the server gets it.
    #[must_use]
    pub fn user_for_server(&self, login: &Login) -> String {
        self.user_without(login, |fence| fence.strip)
    }

    fn user_without(&self, login: &Login, is_removed: impl Fn(&DatabaseFence) -> bool) -> String {
        let fences = self
            .fences
            .iter()
            .filter(|fence| fence.token.field == LoginField::User && is_removed(fence));
        let patterns = fences.filter_map(|fence| fence.token.pattern.as_ref());
        patterns.fold(login.user.clone(), |user, pattern| pattern.remove_from(&user))
    }

    fn matches(&self, login: &Login) -> bool {
        let plain = |name: &str| {
            if self.fold_case {
                folded(name).collect()
            } else {
                name.to_owned()
            }
        };
        let database = plain(&login.database);
        patterns_in(&plain(&self.database)).any(|pattern| fits(pattern, &database))
            && fits(&self.user, &self.user_for_server(login))
    }

    /// The value of [`DatabaseRule::database`] for these patterns.
    pub(crate) fn any_of(patterns: &[String]) -> String {
        patterns.join("\0")
    }

    /// Whether that value has more than one pattern.
    pub(crate) fn has_several(database: &str) -> bool {
        patterns_in(database).nth(1).is_some()
    }

    fn takes_all(&self) -> bool {
        self.database == "*" && self.user == "*"
    }

    fn tokens<'a>(&self, login: &'a Login) -> impl Iterator<Item = Sent<'a>> {
        self.fences
            .iter()
            .enumerate()
            .map(|(index, fence)| match &login.renewed {
                Some(token) if index == 0 => Sent::One(token.into()),
                _ => fence.token.look(login),
            })
    }

    /// Whether the session would pass as a read without a claim: it has no tokens, or only those of other locks.
    fn lets_read(&self, login: &Login, locks: &Locks<'_>, from: &Sender<'_>) -> bool {
        let mut claims = Claims::default();
        self.claim(login, locks, (false, false), from, &mut claims);
        claims.verdict() == Verdict::Pass
    }

    fn claim(
        &self,
        login: &Login,
        locks: &Locks<'_>,
        (write, skips_unnamed): (bool, bool),
        from: &Sender<'_>,
        claims: &mut Claims,
    ) {
        for (index, (fence, sent)) in self.fences.iter().zip(self.tokens(login)).enumerate() {
            if skips_unnamed && sent == Sent::Nothing && !locks.has_list() && fence.lacks_name(login) {
                continue;
            }
            let claim = Extracted {
                rule: self,
                fence: index,
                format: fence.format,
                max_step: fence.max_step,
                token: locks.usual(&sent, fence.format),
                locks,
                write,
                from,
            };
            claims.claim(&claim, |names| {
                self.resource(fence, login).map(|name| names.push_str(&name))
            });
        }
    }

    /// The names and tokens that this rule can read, even if it would refuse the session. Beside a list, only
    /// the present rule can say which token counts.
    fn readable_claims(&self, login: &Login, locks: &Locks<'_>) -> Vec<FormerClaim> {
        let fences = self.fences.iter().zip(self.tokens(login)).enumerate();
        let claims = fences.filter_map(|(index, (fence, sent))| {
            Some(FormerClaim {
                resource: self.resource(fence, login).ok()?,
                token: sent.token(fence.format).filter(|_| !locks.has_list()),
                fence: index,
                format: fence.format,
                max_step: fence.max_step,
            })
        });
        claims.collect()
    }

    fn resource(&self, fence: &DatabaseFence, login: &Login) -> Result<String, Fault> {
        let mut name = match &fence.resource {
            Naming::Template(text) => self.fill(text, login)?,
            Naming::Client(source) => match source.look(login) {
                Sent::Nothing => String::new(),
                Sent::One(name) => String::from_utf8_lossy(&name).into_owned(),
                Sent::Odd(_) => {
                    return Err(Fault::Unreadable(
                        Reason::BadRequest,
                        "the login names its resource twice",
                    ));
                }
            },
        };
        if name.is_empty() {
            return Err(Fault::Unreadable(
                Reason::MissingToken,
                "the client has named no resource",
            ));
        }
        if self.fold_case {
            fold(&mut name, 0);
        }
        Ok(name)
    }

    fn fill(&self, template: &str, login: &Login) -> Result<String, Fault> {
        let parts = pieces(template).map(|piece| match piece {
            Piece::Text(text) => Ok(text.to_owned()),
            // With the token in it, each holder would have a resource of its own.
            Piece::Hole("user") => Ok(self.user_without(login, |_| true)),
            Piece::Hole(_) if login.database.is_empty() => Err(Fault::Unreadable(
                Reason::BadRequest,
                "the rule needs a database, and the login names none",
            )),
            Piece::Hole(_) => Ok(login.database.clone()),
        });
        parts.collect()
    }

    fn shape(&self, resource: &Naming) -> Shape {
        let Naming::Template(text) = resource else {
            return Shape::new("{named by the client}", [ShapePart::Any]);
        };
        let parts = pieces(text).map(|piece| match piece {
            Piece::Text(text) => ShapePart::Text(text.into()),
            Piece::Hole("database") if !self.database.contains('*') => {
                ShapePart::Text(self.database.as_str().into())
            }
            Piece::Hole(_) => ShapePart::Any,
        });
        Shape::new(text, parts)
    }
}

impl Naming {
    /// Reads a template.
    ///
    /// # Errors
    /// What is wrong, and how to write it.
    pub fn template(text: &str) -> Result<Naming, String> {
        for piece in split(text)? {
            if let Piece::Hole(name) = piece
                && !matches!(name, "database" | "user")
            {
                return Err(format!(
                    "{{{name}}} is not known here; use {{database}} or {{user}}"
                ));
            }
        }
        Ok(Naming::Template(text.to_owned()))
    }
}

impl LoginSource {
    fn look<'a>(&self, login: &'a Login) -> Sent<'a> {
        let found = match &self.field {
            LoginField::User => Sent::One(login.user.as_bytes().into()),
            LoginField::Setting(name) => {
                let named = login
                    .settings
                    .iter()
                    .filter(|(other, _)| other.eq_ignore_ascii_case(name.as_bytes()));
                only(named.map(|(_, value)| &value[..]))
            }
            LoginField::Tlv(kind) => only(
                login
                    .tlvs
                    .iter()
                    .filter(|(other, _)| other == kind)
                    .map(|(_, value)| &value[..]),
            ),
        };
        match (&self.pattern, found) {
            (Some(pattern), Sent::One(value)) => pattern.take(value),
            (_, found) => found,
        }
    }

    fn is_whole_setting(&self) -> bool {
        matches!(self.field, LoginField::Setting(_)) && self.pattern.is_none()
    }

    fn is_tlv(&self) -> bool {
        matches!(self.field, LoginField::Tlv(_))
    }
}

fn patterns_in(database: &str) -> impl Iterator<Item = &str> {
    database.split('\0')
}

fn pieces(template: &str) -> impl Iterator<Item = Piece<'_>> {
    split(template)
        .expect("the configuration has checked the template")
        .into_iter()
}
