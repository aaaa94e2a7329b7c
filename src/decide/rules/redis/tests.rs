//! Redis commands are judged by rules, with the keys that a server's table describes.

use super::*;
use crate::base::{Reason, Token};
use crate::decide::rules::http::tests::ONLY_READS;
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{ClientIdentity, MissingTokenPolicy, RuleMode};

fn pattern(text: &str) -> KeyPattern {
    KeyPattern::parse(text).unwrap()
}

fn rule(keys: Option<&str>, resource: &str) -> RedisRule {
    let keys = keys.map(pattern);
    RedisRule {
        terms: RuleTerms {
            name: resource.into(),
            ..RuleTerms::default()
        },
        fences: [RedisFence {
            resource: KeyTemplate::parse(resource, keys.as_ref()).unwrap(),
            pattern: None,
            format: TokenFormat::Integer,
            max_step: None,
            slot: 0,
        }]
        .into(),
        keys,
        commands: None,
        undeclared_keys: false,
    }
}

fn rules(rules: Vec<RedisRule>) -> RedisRules {
    let mut slot = 0;
    let rules = rules.into_iter().enumerate().map(|(index, mut rule)| {
        rule.terms.index = index;
        for fence in &mut rule.fences {
            fence.slot = slot;
            slot += 1;
        }
        rule
    });
    RedisRules {
        rules: rules.collect(),
        unmatched: ONLY_READS,
        ..RedisRules::default()
    }
}

pub(in crate::decide::rules) fn act<'a>(
    name: &'a str,
    write: bool,
    identity: &'a ConnectionTokens,
) -> RedisRuleInput<'a> {
    RedisRuleInput {
        name,
        write,
        undeclared: name == "eval",
        identity,
        from: ClientIdentity::at([127, 0, 0, 1].into()),
    }
}

/// Judges a command of a connection with this token. Returns the verdict and the names of the claimed
/// resources.
fn judged(
    rules: &RedisRules,
    name: &str,
    keys: &[(&str, bool)],
    token: Option<&str>,
) -> (Verdict, Vec<String>) {
    let mut identity = ConnectionTokens::default();
    if let Some(token) = token {
        identity.apply(
            &rules
                .read_token(RedisTokenCarrier::Fence, token.as_bytes())
                .unwrap(),
        );
    }
    let write = keys.is_empty() || keys.iter().any(|(_, write)| *write);
    let input = act(name, write, &identity);
    let mut scratch = RedisScratch::default();
    let keys = keys.iter().map(|(name, write)| CommandKey {
        name: name.as_bytes(),
        write: *write,
    });
    rules.extract(&input, keys, &mut scratch);
    let names = scratch
        .claims
        .all()
        .map(|claim| claim.resource.to_owned())
        .collect();
    (scratch.claims.verdict(), names)
}

fn reason(verdict: Verdict) -> Option<Reason> {
    match verdict {
        Verdict::Refuse(objection) => Some(objection.reason()),
        Verdict::Pass | Verdict::Observe | Verdict::Compare => None,
    }
}

#[test]
fn a_capture_takes_everything_up_to_the_next_colon() {
    let orders = rules(vec![rule(Some("orders:{id}*"), "orders/{id}")]);
    for (key, name) in [
        ("orders:1", Some("orders/1")),
        ("orders:1:items:7", Some("orders/1")),
        ("orders:a/b{c}", Some("orders/a/b{c}")),
        ("orders:", None),
        ("orders::x", None),
        ("order:1", None),
        ("orders", None),
        ("", None),
    ] {
        let (verdict, names) = judged(&orders, "set", &[(key, true)], Some("3"));
        match name {
            Some(name) => assert_eq!(
                (verdict, &*names),
                (Verdict::Compare, &[name.to_owned()][..]),
                "{key}"
            ),
            None => assert_eq!(reason(verdict), Some(Reason::UnmatchedWrite), "{key}"),
        }
    }
    let exact = pattern("a:{x}:b:{y}");
    let mut captured = Default::default();
    assert!(exact.capture(b"a:1:b:2", &mut captured) && !exact.capture(b"a:1:b:2:c", &mut captured));
    assert!(pattern("{{tag}}:*").capture(b"{tag}:", &mut captured));
    for bad in ["", "a*b", "a{", "a}", "{a}{b}", "{a}:{a}", "{}", "{a b}"] {
        assert!(KeyPattern::parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn a_command_is_refused_if_no_rule_takes_a_key_that_it_writes() {
    let orders = rules(vec![rule(Some("orders:{id}*"), "orders/{id}")]);
    let (verdict, _) = judged(&orders, "mset", &[("orders:1", true), ("x", true)], Some("3"));
    assert_eq!(reason(verdict), Some(Reason::UnmatchedWrite));
    let (verdict, names) = judged(&orders, "copy", &[("x", false), ("orders:1", true)], Some("3"));
    assert_eq!((verdict, names.len()), (Verdict::Compare, 1));
    let (verdict, names) = judged(&orders, "get", &[("orders:1", false)], None);
    assert_eq!(
        (verdict, names.len()),
        (Verdict::Pass, 0),
        "a read without a token"
    );
    let (verdict, names) = judged(&orders, "get", &[("orders:1", false)], Some("3"));
    assert_eq!((verdict, names.len()), (Verdict::Compare, 1));
}

#[test]
fn a_resource_named_twice_counts_once() {
    let orders = rules(vec![rule(Some("orders:{id}*"), "orders/{id}")]);
    let keys = [("orders:1:a", true), ("orders:2", true), ("orders:1:b", true)];
    let (verdict, mut names) = judged(&orders, "mset", &keys, Some("3"));
    names.sort();
    assert_eq!(
        (verdict, names.join(" ")),
        (Verdict::Compare, "orders/1 orders/2".into())
    );
}

#[test]
fn writes_without_a_token_pass_if_the_rule_allows_it() {
    let with = |missing| {
        let mut all = rule(Some("*"), "all");
        all.terms.missing = missing;
        rules(vec![all])
    };
    let (verdict, _) = judged(&with(MissingTokenPolicy::Deny), "set", &[("k", true)], None);
    assert_eq!(reason(verdict), Some(Reason::MissingToken));
    let (verdict, names) = judged(&with(MissingTokenPolicy::Pass), "set", &[("k", true)], None);
    assert_eq!(
        (verdict, names.len()),
        (Verdict::Compare, 1),
        "older than every token"
    );
}

#[test]
fn a_write_without_keys_needs_a_rule_for_its_name() {
    let flush = RedisRule {
        commands: Some([Box::from("flushall"), Box::from("function")].into()),
        ..rule(None, "all")
    };
    let set = rules(vec![rule(Some("*"), "any"), flush]);
    for (name, ok) in [
        ("flushall", true),
        ("function load", true),
        ("swapdb", false),
        ("eval", false),
    ] {
        let (verdict, _) = judged(&set, name, &[], Some("3"));
        assert_eq!(verdict == Verdict::Compare, ok, "{name}");
    }
    let scripts = RedisRule {
        undeclared_keys: true,
        ..rule(None, "scripts")
    };
    let set = rules(vec![scripts]);
    assert_eq!(judged(&set, "eval", &[], Some("3")).1, ["scripts"]);
    assert_eq!(
        reason(judged(&set, "flushall", &[], Some("3")).0),
        Some(Reason::UnmatchedWrite)
    );
    assert_eq!(
        reason(judged(&set, "set", &[("k", true)], Some("3")).0),
        Some(Reason::UnmatchedWrite)
    );
}

#[test]
fn a_denying_rule_leaves_reads_to_the_next_rule() {
    let mut deny = rule(Some("conf:*"), "x");
    deny.terms.action = RuleAction::Deny;
    deny.fences = Box::default();
    let set = rules(vec![deny, rule(Some("*"), "all")]);
    let (verdict, _) = judged(&set, "set", &[("conf:a", true)], Some("3"));
    assert_eq!(reason(verdict), Some(Reason::NotAllowed));
    assert_eq!(judged(&set, "get", &[("conf:a", false)], Some("3")).1, ["all"]);
}

#[test]
fn an_observing_rule_refuses_nothing_and_has_claims_of_its_own() {
    let mut observing = rule(Some("a*"), "a");
    observing.terms.mode = RuleMode::Observe;
    let set = rules(vec![observing, rule(Some("b*"), "b")]);
    let (verdict, _) = judged(&set, "set", &[("a", true)], None);
    assert_eq!(verdict, Verdict::Observe);
    let (verdict, names) = judged(&set, "mset", &[("a", true), ("b", true)], Some("1"));
    assert_eq!((verdict, names.len()), (Verdict::Compare, 2));
}

#[test]
fn the_latest_token_counts_and_a_name_without_a_token_removes_the_one_before() {
    let set = rules(vec![rule(Some("*"), "all")]);
    let mut identity = ConnectionTokens::default();
    let tell = |identity: &mut ConnectionTokens, carrier, text: &str| {
        set.read_token(carrier, text.as_bytes())
            .map(|change| identity.apply(&change))
    };
    tell(&mut identity, RedisTokenCarrier::Name, "app;fencing-token=33").unwrap();
    assert_eq!(
        identity.presents(0),
        PresentedToken::Token(Token(33), RedisTokenCarrier::Name)
    );
    tell(&mut identity, RedisTokenCarrier::Fence, "34").unwrap();
    tell(&mut identity, RedisTokenCarrier::Name, "app").unwrap();
    assert_eq!(
        identity.presents(0),
        PresentedToken::Token(Token(34), RedisTokenCarrier::Fence)
    );
    tell(&mut identity, RedisTokenCarrier::Name, "fencing-token=35,x").unwrap();
    tell(&mut identity, RedisTokenCarrier::User, "fencing-token=36").unwrap();
    assert_eq!(
        identity.presents(0),
        PresentedToken::Token(Token(35), RedisTokenCarrier::Name),
        "a user's name only counts with a pattern"
    );
    tell(&mut identity, RedisTokenCarrier::Name, "app").unwrap();
    assert_eq!(identity.presents(0), PresentedToken::Nothing);
    for bad in [
        "fencing-token=",
        "fencing-token=x",
        "fencing-token=1 fencing-token=2",
        "a-fencing-token=01",
    ] {
        assert_eq!(
            tell(&mut identity, RedisTokenCarrier::Name, bad),
            Err(NoTokenError),
            "{bad}"
        );
    }
    assert!(tell(&mut identity, RedisTokenCarrier::Name, "xfencing-token=1").is_ok());
    assert_eq!(identity.presents(0), PresentedToken::Nothing);
}

fn spec(begin: BeginSearch, find: FindKeys, access: KeyAccess) -> KeySpec {
    KeySpec {
        begin,
        find,
        access,
        incomplete: false,
    }
}

fn range(last: i64, step: i64, limit: i64) -> FindKeys {
    FindKeys::Range { last, step, limit }
}

fn command(name: &str, flags: CommandFlags, specs: Vec<KeySpec>) -> CommandSpec {
    CommandSpec {
        name: name.into(),
        flags,
        specs: specs.into(),
        ..CommandSpec::default()
    }
}

const WRITE: CommandFlags = CommandFlags {
    write: true,
    readonly: false,
    blocking: false,
    movable: false,
};
const READ: CommandFlags = CommandFlags {
    write: false,
    readonly: true,
    ..WRITE
};
const NEITHER: CommandFlags = CommandFlags {
    write: false,
    ..WRITE
};

#[test]
fn a_usual_command_has_its_one_key_in_every_call() {
    use KeyAccess::{None as Nothing, Read, Write};
    let counted = FindKeys::Count {
        count_at: 0,
        first: 1,
        step: 1,
    };
    let begins = [
        BeginSearch::Index(1),
        BeginSearch::Index(2),
        BeginSearch::Index(0),
        BeginSearch::Unknown,
    ];
    let begins = begins
        .into_iter()
        .chain([BeginSearch::Keyword(b"K".as_slice().into(), 1)]);
    let finds = [range(0, 1, 0), range(0, 0, 0), range(1, 1, 0), range(-1, 1, 0)];
    let finds = finds
        .into_iter()
        .chain([range(-1, 1, 2), counted, FindKeys::Unknown]);
    let mut commands = Vec::new();
    for (begin, find) in begins.flat_map(|begin| finds.clone().map(move |find| (begin.clone(), find))) {
        for access in [Read, Write, Nothing] {
            for incomplete in [false, true] {
                let spec = KeySpec {
                    incomplete,
                    ..spec(begin.clone(), find, access)
                };
                commands.push(vec![spec]);
            }
        }
    }
    commands.push(vec![spec(BeginSearch::Index(1), range(0, 1, 0), Write); 2]);
    let mut commands: Vec<CommandSpec> = commands
        .into_iter()
        .flat_map(|specs| [WRITE, READ, NEITHER].map(|flags| command("get", flags, specs.clone())))
        .collect();
    for range in [
        (1, 1, 1),
        (0, 0, 0),
        (1, -1, 1),
        (2, 2, 1),
        (1, 1, 0),
        (-1, -1, 1),
    ] {
        for (name, movable) in [("set", false), ("set", true), ("watch", false), ("eval", false)] {
            let flags = CommandFlags { movable, ..NEITHER };
            commands.push(CommandSpec {
                range,
                ..command(name, flags, vec![])
            });
        }
    }
    let words: [&[u8]; 6] = [b"X", b"2", b"K", b"1", b"K", b"c"];
    let mut usual = 0;
    let mut other = 0;
    for command in commands {
        let Some(one) = command.one_key() else {
            other += 1;
            continue;
        };
        usual += 1;
        assert_eq!(one.write, command.writes(), "{command:?}");
        for count in one.key + 1..=words.len() {
            let access = if one.changes { Write } else { Read };
            let KeyLookup::Keys(keys) = command.find_keys(&words[..count], count) else {
                panic!("{command:?}: its key can't be told");
            };
            let keys = keys
                .iter()
                .map(|(at, access)| (*at, command.writes() && *access == Write));
            assert_eq!(
                keys.collect::<Vec<_>>(),
                [(one.key, access == Write)],
                "{command:?}"
            );
        }
    }
    assert!(usual >= 20 && other >= 400, "{usual} {other}");
}

#[test]
fn similar_names_are_different_commands() {
    let mut table = CommandTable::default();
    let names = ["get", "getset", "get8byte", "get9bytes", "a.very.long.name"];
    names
        .iter()
        .for_each(|name| table.add(command(name, READ, vec![])));
    assert_eq!(table.len(), names.len());
    for name in names {
        let found = table.find(name.to_ascii_uppercase().as_bytes(), None);
        assert_eq!(found.map(|command| &*command.name), Some(name));
    }
    let others: [&[u8]; 8] = [
        b"",
        b"ge",
        b"get\0",
        b"\0get",
        b"get\0\0\0\0\0",
        b"get\0\0\0\0\0\0",
        b"get9bytes\0",
        b"GE\xd4",
    ];
    for other in others {
        assert_eq!(table.find(other, None), None, "{}", other.escape_ascii());
        assert!(!table.knows(other));
    }
}

#[test]
fn command_names_ignore_letter_case() {
    let mut table = CommandTable::default();
    let mut config = command("config", NEITHER, vec![]);
    config
        .subcommands
        .insert(b"set".as_slice().into(), command("config set", NEITHER, vec![]));
    table.add(config);
    table.add(command("get", READ, vec![]));
    let name = |first: &[u8], second: Option<&[u8]>| table.find(first, second).map(|command| &*command.name);
    assert_eq!(name(b"GeT", Some(b"x")), Some("get"));
    assert_eq!(name(b"CONFIG", Some(b"SET")), Some("config set"));
    assert_eq!(name(b"CONFIG", Some(b"NO")), None);
    assert_eq!(name(b"NO", None), None);
    assert!(table.knows(b"Config"));
}

#[test]
fn an_open_pattern_covers_patterns_that_start_with_it() {
    for (first, later, covers) in [
        ("*", "a", true),
        ("ord*", "orders:{id}*", true),
        ("orders:{id}*", "orders:{id}:items", true),
        ("orders:{id}*", "orders:{id}*", true),
        ("orders:{id}:*", "orders:{id}:items:{item}", true),
        ("orders:{id}", "orders:{id}", true),
        ("orders:{id}", "orders:{id}*", false),
        ("orders:1*", "orders:{id}*", false),
        ("orders:{id}*", "orders:1", true),
        ("ord", "orders:{id}*", false),
        ("orders:{id}:*", "orders:{id}*", false),
    ] {
        assert_eq!(pattern(first).covers(&pattern(later)), covers, "{first} {later}");
    }
}

#[test]
fn if_two_rules_name_a_resource_the_smaller_step_counts() {
    let step = |keys, max_step| {
        let mut rule = rule(Some(keys), "all");
        rule.fences[0].max_step = max_step;
        rule
    };
    for steps in [[Some(5), Some(100)], [Some(100), Some(5)], [None, Some(5)]] {
        let rules = rules(vec![step("a:{id}", steps[0]), step("b:{id}", steps[1])]);
        let mut identity = ConnectionTokens::default();
        identity.apply(&rules.read_token(RedisTokenCarrier::Fence, b"34").unwrap());
        let input = act("mset", true, &identity);
        let keys = [&b"a:1"[..], b"b:1"].map(|name| CommandKey { name, write: true });
        let mut scratch = RedisScratch::default();
        rules.extract(&input, keys.into_iter(), &mut scratch);
        assert_eq!(scratch.claims.all().len(), 1);
        let claim = scratch.claims.get(0).unwrap();
        let fence = &rules.rules[claim.rule].fences[claim.fence];
        assert_eq!(fence.max_step, Some(5), "{steps:?}");
    }
}
