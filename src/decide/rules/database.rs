//! The rules of a PostgreSQL or MySQL listener. They match a session by its database and user, and find its *claims*
//! in the login. A claim is a resource with the token for it, and each *fence* of a rule describes one claim. The rules
//! never read SQL.

mod compare;
mod fence_list;
mod locks;
mod sharing;
mod source;
mod transaction;
mod uncompared;

use std::ops::Deref;

pub(crate) use self::locks::LoginLabel;
pub(crate) use self::source::{LoginField, LoginSource};
use super::fold::{fold, folded};
use super::glob::fits;
use super::index::{IndexField, IndexValue};
use super::shortcuts::RuleShortcuts;
use super::template_syntax::{TemplatePiece, split};
use super::verdict::{ExtractedClaim, FormerClaim, ObjectionKind, RequestClaims, RuleObjection, Verdict};
use super::{
    ClientIdentity, ClientLocks, FormerRules, ListenerTerms, NameShape, RawFieldValue, RawToken, RuleTerms,
    ShapePart, UnmatchedPolicies, UnmatchedPolicy,
};
use crate::base::{Reason, TokenFormat};

/// The rules of one listener.
#[derive(Debug, Default)]
pub struct DatabaseRules {
    /// The rules, in order. The first rule that matches a login applies to the session.
    pub(crate) rules: Box<[DatabaseRule]>,
    /// What happens to sessions that no rule matches.
    pub(crate) unmatched: UnmatchedPolicy,
    /// The settings that the listeners of all protocols give their rules.
    pub(crate) listener: ListenerTerms,
    /// The rules of earlier configurations that named resources differently.
    pub(crate) former: FormerRules<DatabaseRules>,
    /// Set by [`DatabaseRules::with_shortcuts`].
    pub(crate) shortcuts: RuleShortcuts,
}

/// One rule.
#[derive(Debug)]
pub(crate) struct DatabaseRule {
    /// The settings that the rules of all protocols share.
    pub(crate) terms: RuleTerms,
    /// The patterns for the database's name, in which `*` stands for any characters. Only a rule that denies can have
    /// several.
    pub(crate) databases: Box<[String]>,
    /// The pattern for the user's name, in which `*` stands for any characters.
    pub(crate) user: String,
    /// A session without a token for its resources starts as read-only, and no token is checked for it.
    pub(crate) read_only_without_token: bool,
    /// With `scope: transaction`, the further statements that need no token.
    pub(crate) harmless_statements: Vec<String>,
    /// The fences: at least one, unless the rule denies.
    pub(crate) fences: Box<[DatabaseFence]>,
}

/// One fence of a rule.
#[derive(Clone, Debug)]
pub struct DatabaseFence {
    /// How the resource is named.
    pub(crate) resource: ResourceNaming,
    /// Where the token comes from.
    pub(crate) token: LoginSource,
    /// Whether the token is removed from the user's name before the server gets that name.
    pub(crate) strip: bool,
    /// How the tokens are written.
    pub(crate) format: TokenFormat,
    /// The most by which a token may exceed the resource's highest token; `None` for no limit.
    pub(crate) max_step: Option<u64>,
}

/// How a resource is named.
#[derive(Clone, PartialEq, Debug)]
pub enum ResourceNaming {
    /// By a text in which `{database}` and `{user}` are filled in.
    Template(String),
    /// By the client.
    Client(LoginSource),
}

/// What a client has said about its session.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct DatabaseLogin {
    /// The user's name.
    pub(crate) user: String,
    /// The database's name; empty if there is none.
    pub(crate) database: String,
    /// The startup options or the connection attributes.
    pub(crate) settings: Vec<(Vec<u8>, Vec<u8>)>,
    /// The TLVs of the PROXY header.
    pub(crate) tlvs: Vec<(u8, Vec<u8>)>,
    /// A token that the client has sent after the login. It replaces the token of the rule's first fence.
    pub(crate) renewed: Option<Vec<u8>>,
}

impl DatabaseRules {
    /// The first rule that matches this login.
    #[must_use]
    pub(crate) fn rule_of(&self, login: &DatabaseLogin) -> Option<&DatabaseRule> {
        let value_of = |field: &IndexField| match field {
            IndexField::User => IndexValue::folded(&login.user),
            _ => IndexValue::folded(&login.database),
        };
        self.shortcuts
            .first(&self.rules, value_of, |rule| rule.matches(login).then_some(rule))
    }

    /// Builds the index that makes a long list of rules fast. The rules must not change after this.
    pub(crate) fn with_shortcuts(self) -> DatabaseRules {
        self.shortcuts.make(&self.rules, |rule| {
            let sources = rule.fences.iter().map(|fence| match &fence.resource {
                ResourceNaming::Client(source) => (&fence.token, Some(source)),
                ResourceNaming::Template(_) => (&fence.token, None),
            });
            (rule.mode, sources.collect::<Vec<_>>())
        });
        self
    }

    /// A few rules that stand for the whole list: for each mode, they read all parts of a login that the list reads.
    pub(crate) fn representative_rules(&self) -> impl Iterator<Item = &DatabaseRule> {
        self.shortcuts.samples(&self.rules)
    }

    /// Extracts the claims of a session, and returns its rule. A session with a rule but no claims must be read-only.
    pub(crate) fn extract(
        &self,
        login: &DatabaseLogin,
        from: &ClientIdentity<'_>,
        claims: &mut RequestClaims,
    ) -> Option<&DatabaseRule> {
        let rule = self.extract_claims(login, from, claims);
        if self.listener.only_observes {
            claims.waive();
        }
        rule
    }

    fn extract_claims(
        &self,
        login: &DatabaseLogin,
        from: &ClientIdentity<'_>,
        claims: &mut RequestClaims,
    ) -> Option<&DatabaseRule> {
        claims.clear();
        let Some(rule) = self.rule_of(login) else {
            self.record_unmatched(login, claims);
            return None;
        };
        let locks = rule.locks(login, &self.listener.guards);
        if claims.record_match(rule, true, from, "the rule denies this session") {
            match rule.usable_fence_list(login) {
                Some(list) => {
                    rule.claim_listed(list, from, claims);
                    rule.claim(login, &locks, (true, true), from, claims);
                }
                None => {
                    let write = !(rule.read_only_without_token && rule.passes_as_read(login, &locks, from));
                    rule.claim(login, &locks, (write, rule.skips_unnamed()), from, claims);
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

    fn record_unmatched(&self, login: &DatabaseLogin, claims: &mut RequestClaims) {
        let detail = match login.database.is_empty() {
            true => "no rule matches this login, which names no database",
            false => "no rule matches this database and user",
        };
        // A lock holder that logs in without a database could still write to `database.table`.
        if login.database.is_empty() && self.finds_token(login) {
            claims.add_objection(RuleObjection::new(
                ObjectionKind::Uncertain(Reason::UnmatchedWrite, detail),
                None,
            ));
        }
        claims.record_unmatched(self.unmatched(), true, detail);
    }

    fn unmatched(&self) -> UnmatchedPolicies {
        UnmatchedPolicies {
            reads: self.unmatched,
            writes: self.unmatched,
        }
    }

    /// Whether some enforcing rule would find a token in this login.
    fn finds_token(&self, login: &DatabaseLogin) -> bool {
        let enforces =
            |rule: &&DatabaseRule| rule.mode == super::RuleMode::Enforce || self.listener.only_observes;
        let mut enforcing = self.representative_rules().filter(enforces);
        enforcing.any(|rule| {
            login.label_value(LoginLabel::Tokens, Some(rule)) != RawFieldValue::Nothing
                || rule.tokens(login).any(|token| token != RawToken::Nothing)
        })
    }

    /// Whether some rule needs a PROXY header.
    #[must_use]
    pub(crate) fn reads_tlvs(&self) -> bool {
        let mut fences = self.rules.iter().flat_map(|rule| &rule.fences);
        fences.any(|fence| {
            fence.token.is_tlv() || matches!(&fence.resource, ResourceNaming::Client(by) if by.is_tlv())
        })
    }

    /// Whether the PROXY header alone decides about every session.
    #[must_use]
    pub(crate) fn reads_only_tlvs(&self) -> bool {
        let is_blind = |fence: &DatabaseFence| match &fence.resource {
            ResourceNaming::Template(text) => fence.token.is_tlv() && !text.contains('{'),
            ResourceNaming::Client(by) => fence.token.is_tlv() && by.is_tlv(),
        };
        self.rules.first().is_some_and(|rule| {
            rule.matches_all() && !rule.read_only_without_token && rule.fences.iter().all(is_blind)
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
    pub(crate) fn user_for_server(&self, login: &DatabaseLogin) -> String {
        self.user_without(login, |fence| fence.strip)
    }

    fn user_without(&self, login: &DatabaseLogin, is_removed: impl Fn(&DatabaseFence) -> bool) -> String {
        let fences = self
            .fences
            .iter()
            .filter(|fence| fence.token.field == LoginField::User && is_removed(fence));
        let patterns = fences.filter_map(|fence| fence.token.pattern.as_ref());
        patterns.fold(login.user.clone(), |user, pattern| pattern.remove_from(&user))
    }

    fn matches(&self, login: &DatabaseLogin) -> bool {
        let plain = |name: &str| {
            if self.fold_case {
                folded(name).collect()
            } else {
                name.to_owned()
            }
        };
        let database = plain(&login.database);
        self.databases
            .iter()
            .any(|pattern| fits(&plain(pattern), &database))
            && fits(&self.user, &self.user_for_server(login))
    }

    fn matches_all_databases(&self) -> bool {
        *self.databases == ["*"]
    }

    fn matches_all(&self) -> bool {
        self.matches_all_databases() && self.user == "*"
    }

    fn tokens<'a>(&self, login: &'a DatabaseLogin) -> impl Iterator<Item = RawToken<'a>> {
        self.fences
            .iter()
            .enumerate()
            .map(|(index, fence)| match &login.renewed {
                Some(token) if index == 0 => RawToken::One(token.into()),
                _ => fence.token.find_value(login),
            })
    }

    /// Whether the session would pass as a read without a claim: it has no tokens, or only those of other locks.
    fn passes_as_read(
        &self,
        login: &DatabaseLogin,
        locks: &ClientLocks<'_>,
        from: &ClientIdentity<'_>,
    ) -> bool {
        let mut claims = RequestClaims::default();
        self.claim(login, locks, (false, false), from, &mut claims);
        claims.verdict() == Verdict::Pass
    }

    /// Adds a claim for each fence of the rule. With `skips_unnamed`, a fence is left out if the client has sent
    /// neither a token nor a resource's name for it.
    fn claim(
        &self,
        login: &DatabaseLogin,
        locks: &ClientLocks<'_>,
        (write, skips_unnamed): (bool, bool),
        from: &ClientIdentity<'_>,
        claims: &mut RequestClaims,
    ) {
        for (index, (fence, sent)) in self.fences.iter().zip(self.tokens(login)).enumerate() {
            if skips_unnamed
                && sent == RawToken::Nothing
                && !locks.has_list()
                && fence.lacks_resource_name(login)
            {
                continue;
            }
            let claim = ExtractedClaim {
                rule: self,
                fence: index,
                format: fence.format,
                max_step: fence.max_step,
                token: locks.default_token(&sent, fence.format),
                locks,
                write,
                from,
            };
            claims.claim(&claim, |names| {
                self.resource(fence, login).map(|name| names.push_str(&name))
            });
        }
    }

    /// For a rule from before a reload: the resources and tokens that this rule finds, even if it would refuse the
    /// session. If the client sends a list of tokens, the claims get none, because only the current rule can choose.
    fn readable_claims(&self, login: &DatabaseLogin, locks: &ClientLocks<'_>) -> Vec<FormerClaim> {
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

    fn resource(&self, fence: &DatabaseFence, login: &DatabaseLogin) -> Result<String, ObjectionKind> {
        let mut name = match &fence.resource {
            ResourceNaming::Template(text) => self.fill(text, login)?,
            ResourceNaming::Client(source) => match source.find_value(login) {
                RawToken::Nothing => String::new(),
                RawToken::One(name) => String::from_utf8_lossy(&name).into_owned(),
                RawToken::Odd(_) => {
                    return Err(ObjectionKind::Unreadable(
                        Reason::BadRequest,
                        "the login names its resource twice",
                    ));
                }
            },
        };
        if name.is_empty() {
            return Err(ObjectionKind::Unreadable(
                Reason::MissingToken,
                "the client has named no resource",
            ));
        }
        if self.fold_case {
            fold(&mut name, 0);
        }
        Ok(name)
    }

    fn fill(&self, template: &str, login: &DatabaseLogin) -> Result<String, ObjectionKind> {
        let parts = pieces(template).map(|piece| match piece {
            TemplatePiece::Text(text) => Ok(text.to_owned()),
            // The token is cut out of the user's name. Otherwise each holder would get a resource of its own.
            TemplatePiece::Placeholder("user") => Ok(self.user_without(login, |_| true)),
            TemplatePiece::Placeholder(_) if login.database.is_empty() => Err(ObjectionKind::Unreadable(
                Reason::BadRequest,
                "the rule needs a database, and the login names none",
            )),
            TemplatePiece::Placeholder(_) => Ok(login.database.clone()),
        });
        parts.collect()
    }

    fn shape(&self, resource: &ResourceNaming) -> NameShape {
        let ResourceNaming::Template(text) = resource else {
            return NameShape::new("{named by the client}", [ShapePart::Any]);
        };
        let parts = pieces(text).map(|piece| match piece {
            TemplatePiece::Text(text) => ShapePart::Text(text.into()),
            TemplatePiece::Placeholder("database")
                if let [name] = &*self.databases
                    && !name.contains('*') =>
            {
                ShapePart::Text(name.as_str().into())
            }
            TemplatePiece::Placeholder(_) => ShapePart::Any,
        });
        NameShape::new(text, parts)
    }
}

impl ResourceNaming {
    /// Reads a template.
    ///
    /// # Errors
    /// The text says what is wrong, and how to write the template.
    pub(crate) fn template(text: &str) -> Result<ResourceNaming, String> {
        for piece in split(text)? {
            if let TemplatePiece::Placeholder(name) = piece
                && !matches!(name, "database" | "user")
            {
                return Err(format!(
                    "{{{name}}} is not known here; use {{database}} or {{user}}"
                ));
            }
        }
        Ok(ResourceNaming::Template(text.to_owned()))
    }
}

fn pieces(template: &str) -> impl Iterator<Item = TemplatePiece<'_>> {
    split(template)
        .expect("the configuration has checked the template")
        .into_iter()
}
