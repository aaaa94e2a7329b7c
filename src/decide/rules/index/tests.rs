//! Random lists of rules give the same results with the index as without it, and the index skips most rules.

use super::{IndexField, IndexValue, RuleIndex};
use crate::base::TokenFormat;
use crate::decide::rules::database::{
    DatabaseFence, DatabaseLogin, DatabaseRule, DatabaseRules, LoginField, LoginSource, ResourceNaming,
};
use crate::decide::rules::http::tests::{ONLY_READS, field, in_header, rule, set};
use crate::decide::rules::redis::tests::act;
use crate::decide::rules::redis::{
    CommandKey, ConnectionTokens, KeyPattern, KeyTemplate, RedisFence, RedisRule, RedisRules, RedisScratch,
    RedisTokenCarrier,
};
use crate::decide::rules::{
    AnyRule, ClientIdentity, FenceIndex, FenceSummary, HostPattern, HttpRule, HttpRuleInput, HttpRules,
    NameShape, PathStrictness, RenameEffect, RequestContent, RuleAction, RuleList, RuleMode, RuleScratch,
    RuleTerms, ShapePart, TokenPattern, UnmatchedPolicy, ValuePattern, covered_rules,
};

struct Rng(u64);

impl Rng {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    /// One of the choices, which have a `|` between them.
    fn word(&mut self, choices: &str) -> String {
        let word = self.pick(&choices.split('|').collect::<Vec<_>>());
        word.replace("LONG", &"l".repeat(126))
    }

    fn words(&mut self, most: usize, choices: &str) -> Vec<String> {
        (0..self.below(most + 1)).map(|_| self.word(choices)).collect()
    }
}

/// Gives each `{}` and `{*}` a name of its own.
fn name_captures(pattern: &str) -> String {
    let mut pieces = pattern.split('}');
    let first = pieces.next().unwrap().to_owned();
    pieces
        .enumerate()
        .fold(first, |text, (n, piece)| format!("{text}c{n}}}{piece}"))
}

fn http_rule(rng: &mut Rng) -> HttpRule {
    let mut segments = rng.words(3, "a|A|ab|b|ß|ss|a;x|LONGa|LONGab|{}|{}|a{}|{}b|S{}");
    segments.extend(rng.words(1, "{*}|{*}|a{*}|{*}b"));
    let path = name_captures(&format!("/{}", segments.join("/")));
    let mut rule = rule(&path, &rng.word("one|one|one|two"));
    rule.terms.fold_case = rng.below(3) == 0;
    rule.methods = (rng.below(4) == 0).then(|| ["DELETE".into()].into());
    rule.fences[0].token = in_header(&rng.word("T|T|T|T|T|U"));
    let hosts = rng.words(2, "a.test|B.test.|*.test|*.a.test|a.test:81|[::1]");
    rule.conditions.hosts = hosts
        .iter()
        .map(|host| HostPattern::parse(host).unwrap())
        .collect();
    let mut fields = |name: &str| {
        let values = rng.words(1, "|*|a|A|ab|a*|*b|ß|a b|a,b");
        values
            .iter()
            .map(|value| (name.into(), ValuePattern::parse(value).unwrap()))
            .collect()
    };
    rule.conditions.headers = fields("X-K");
    rule.conditions.query = fields("k");
    rule
}

fn http_rules(seed: u64) -> HttpRules {
    let rng = &mut Rng(seed);
    let mut rules = set((0..rng.pick(&[12, 40, 150])).map(|_| http_rule(rng)).collect());
    rules.paths = rng.pick(&[PathStrictness::Strict, PathStrictness::Lenient]);
    rules
}

/// The index of the rule that takes or refuses a random request, and the result in words.
fn ask(rules: &HttpRules, seed: u64) -> (Option<usize>, String) {
    let rng = &mut Rng(seed);
    let path = rng
        .words(4, "a|a|A|ab|b|%C3%9F|SS|a;x|b;y|LONGa|LONGab|z||a%2Fb")
        .join("/");
    let query =
        rng.word("|?k|?k=a|?k=A|?k=ab|?k=%61|?k=a+b|?k=a%20b|?k=a%20|?k=a,b|?K=a|?k=a&k=b|?k=SS|?k=%");
    let fields = rng.words(3, "X-K:a|x-k: ab|X-K:b|X-K:\"a\"|X-K:z,a|X_K:a|X-K:SS|X-K:a b|X-Host:a.test|X-Host:?|T:1|T:1|U:1|Connection:X-K");
    let fields: Vec<_> = fields
        .iter()
        .map(|field| field.split_once(':').unwrap())
        .map(field)
        .collect();
    let request = HttpRuleInput {
        method: &rng.word("PUT|PUT|DELETE|delete|GET"),
        target: &format!("/{path}{query}"),
        host: &rng.word("a.test|A.TEST.:81|b.test|x.a.test|other|[0::1]|a..test"),
        fields: &fields,
        from: ClientIdentity::at([127, 0, 0, 1].into()),
    };
    let mut scratch = RuleScratch::default();
    let rule = rules.extract(&request, RequestContent::Unread, &mut scratch).rule;
    let verdict = format!("{:?} {:?}", scratch.claims.verdict(), scratch.claims.objection());
    (rule.map(|rule| rule.index), verdict)
}

#[test]
fn http_requests_find_the_same_rule() {
    let mut with_a_rule = 0;
    for seed in 0..24 {
        let plain = http_rules(seed);
        let indexed = http_rules(seed).with_shortcuts();
        for request in seed * 1000..seed * 1000 + 400 {
            let wanted = ask(&plain, request);
            assert_eq!(ask(&indexed, request), wanted, "rules {seed}, request {request}");
            with_a_rule += usize::from(wanted.0.is_some());
        }
    }
    assert!(with_a_rule > 2400, "{with_a_rule}");
}

#[test]
fn each_covered_rule_is_found() {
    for seed in 0..20 {
        let rules = http_rules(seed).rules;
        let cover = |rule: &HttpRule| rules[..rule.index].iter().position(|first| first.covers(rule));
        let wanted: Vec<_> = rules
            .iter()
            .filter_map(|rule| Some((rule.index, cover(rule)?)))
            .collect();
        let found: Vec<_> = covered_rules(&rules)
            .iter()
            .map(|(rule, first)| (rule.index, first.index))
            .collect();
        assert_eq!(found, wanted, "rules {seed}");
    }
}

#[test]
fn a_reload_that_gives_a_request_another_name_is_noticed() {
    let mut renamed = 0;
    for seed in 0..16 {
        let before = http_rules(seed).with_shortcuts();
        let same = http_rules(seed).with_shortcuts();
        assert_eq!(
            (same.renaming(&before), same.is_stricter_than(&before)),
            (RenameEffect::Same, false)
        );
        let mut rules = http_rules(seed).rules.into_vec();
        let rng = &mut Rng(!seed);
        rules.insert(rng.below(6), http_rule(rng));
        rules.remove(rng.below(6));
        let after = HttpRules {
            paths: before.paths,
            ..set(rules)
        }
        .with_shortcuts();
        let name = |rules: &HttpRules, request| match ask(rules, request) {
            (Some(at), result) if result.starts_with("Compare") || result.starts_with("Observe") => {
                Some(rules.rules[at].fences[0].resource.as_str().to_owned())
            }
            _ => None,
        };
        if (0..300).any(|request| {
            name(&before, request)
                .zip(name(&after, request))
                .is_some_and(|(a, b)| a != b)
        }) {
            assert_eq!(after.renaming(&before), RenameEffect::Renamed, "rules {seed}");
            renamed += 1;
        }
    }
    assert!(renamed > 0);
}

#[test]
fn a_comparison_finds_what_a_look_at_all_pairs_finds() {
    let mut seen = [0; 2];
    for seed in 0..40 {
        let before = http_rules(seed);
        let rng = &mut Rng(!seed);
        let mut rules = http_rules(seed).rules.into_vec();
        let len = rules.len();
        rules.swap(rng.below(len), rng.below(len));
        rules.insert(rng.below(len), http_rule(rng));
        let after = set(rules);
        let covers = |own: &[HttpRule], others: &[HttpRule]| -> Vec<usize> {
            let cover = |rule| others.iter().position(|other| other.covers(rule));
            own.iter().map(|rule| cover(rule).unwrap_or(usize::MAX)).collect()
        };
        let of_old = covers(&before.rules, &after.rules);
        let of_new = covers(&after.rules, &before.rules);
        let renames = |old: &HttpRule, new: &HttpRule| {
            new.index <= of_old[old.index]
                && old.index <= of_new[new.index]
                && new.may_overlap(old)
                && new.naming() != old.naming()
                && new.constraints().may_overlap(&old.constraints())
        };
        let wanted = before
            .rules
            .iter()
            .any(|old| after.rules.iter().any(|new| renames(old, new)));
        assert_eq!(
            after.renaming(&before) == RenameEffect::Renamed,
            wanted,
            "rules {seed}"
        );
        seen[usize::from(wanted)] += 1;
    }
    assert!(seen[0] > 0 && seen[1] > 0, "{seen:?}");
}

fn terms(index: usize, rng: &mut Rng) -> RuleTerms {
    RuleTerms {
        index,
        action: rng.pick(&[RuleAction::Fence, RuleAction::Fence, RuleAction::Deny]),
        fold_case: rng.below(3) == 0,
        ..RuleTerms::default()
    }
}

fn redis_rules(seed: u64) -> RedisRules {
    let rng = &mut Rng(seed);
    let rule = |index: usize| {
        let parts = [
            rng.word("a|A|ab|b|é|{}|LONGab"),
            rng.words(2, ":a|:b|:|:{}|:x{}|:{}b").concat(),
            rng.word("|*"),
        ];
        let keys = (rng.below(15) > 0).then(|| KeyPattern::parse(&name_captures(&parts.concat())).unwrap());
        let fence = RedisFence {
            resource: KeyTemplate::parse(&index.to_string(), None).unwrap(),
            pattern: (rng.below(4) == 0).then(|| TokenPattern::parse(r"t(\d+)").unwrap()),
            format: rng.pick(&[TokenFormat::Integer, TokenFormat::Hex]),
            max_step: None,
            slot: index,
        };
        RedisRule {
            terms: terms(index, rng),
            commands: (keys.is_none() || rng.below(4) == 0).then(|| [rng.word("del|flushall").into()].into()),
            undeclared_keys: keys.is_none() && rng.below(2) == 0,
            keys,
            fences: [fence].into(),
        }
    };
    RedisRules {
        rules: (0..60).map(rule).collect(),
        unmatched: ONLY_READS,
        ..RedisRules::default()
    }
}

#[test]
fn redis_commands_find_the_same_rule_and_token() {
    let ask = |rules: &RedisRules, seed: u64| {
        let rng = &mut Rng(seed);
        let mut identity = ConnectionTokens::default();
        let name = rng.word("fencing-token=10|t11|t12,fencing-token=13");
        identity.apply(
            &rules
                .read_token(RedisTokenCarrier::Name, name.as_bytes())
                .unwrap(),
        );
        let name = rng.word("set|del|flushall");
        let write = rng.below(4) > 0;
        let mut act = act(&name, write, &identity);
        act.undeclared = rng.below(2) == 0;
        let key =
            rng.word("a|A|ab|abc|b|é|z|LONGab|LONGa|") + &rng.words(3, ":a|:b|:|:x|:x1|:z|:ab").concat();
        let keys = (rng.below(10) > 0).then_some(CommandKey {
            name: key.as_bytes(),
            write,
        });
        let mut notes = RedisScratch::default();
        rules.extract(&act, keys.into_iter(), &mut notes);
        let claims: Vec<_> = notes
            .claims
            .all()
            .map(|claim| (claim.resource.to_owned(), claim.token))
            .collect();
        (claims, format!("{:?}", notes.claims.verdict()))
    };
    for seed in 0..20 {
        let plain = redis_rules(seed);
        let indexed = redis_rules(seed).with_shortcuts();
        assert!(indexed.rules.iter().all(|rule| rule.fences[0].slot < 4));
        for command in seed * 1000..seed * 1000 + 60 {
            assert_eq!(
                ask(&indexed, command),
                ask(&plain, command),
                "rules {seed}, command {command}"
            );
        }
    }
}

fn database_rules(seed: u64) -> DatabaseRules {
    let rng = &mut Rng(seed);
    let pattern = TokenPattern::parse(r"\.(\d+)").ok();
    let rule = |index: usize| DatabaseRule {
        terms: terms(index, rng),
        databases: [rng.word("a|A|ab|a*|*b|a*b|ß|ss|c|*")].into(),
        harmless_statements: Vec::new(),
        user: rng.word("a|A|ab|a*|*b|É|c|*"),
        read_only_without_token: false,
        fences: [DatabaseFence {
            resource: ResourceNaming::Template("r".into()),
            token: LoginSource {
                field: LoginField::User,
                pattern: pattern.clone(),
            },
            strip: rng.below(4) == 0,
            format: TokenFormat::Integer,
            max_step: None,
        }]
        .into(),
    };
    DatabaseRules {
        rules: (0..40).map(rule).collect(),
        unmatched: UnmatchedPolicy::Deny,
        ..DatabaseRules::default()
    }
}

#[test]
fn logins_find_the_same_rule() {
    for seed in 0..20 {
        let plain = database_rules(seed);
        let indexed = database_rules(seed).with_shortcuts();
        let rng = &mut Rng(seed);
        for _ in 0..100 {
            let login = DatabaseLogin {
                database: rng.word("|a|A|ab|axb|ß|SS|c|z"),
                user: rng.word("a|a.7|A|ab|ab.7|É|é|c|z"),
                ..DatabaseLogin::default()
            };
            let [found, wanted] =
                [&indexed, &plain].map(|rules| rules.rule_of(&login).map(|rule| rule.index));
            assert_eq!(found, wanted, "rules {seed}, {login:?}");
        }
    }
}

#[test]
fn rules_for_other_users_meet_if_only_one_strips_the_token() {
    let mut rules = database_rules(0).rules.into_vec();
    for (rule, (user, strip)) in rules
        .iter_mut()
        .zip([("app", true), ("app.7", false), ("other", true)])
    {
        rule.databases = ["*".into()].into();
        rule.user = user.into();
        rule.fences[0].strip = strip;
    }
    assert!(rules[0].may_overlap(&rules[1]) && !rules[0].may_overlap(&rules[2]));
}

#[test]
fn fences_and_names_find_the_same_namesake() {
    let fence = |rng: &mut Rng| {
        let words = [
            vec![rng.word("a|A|ab|b/|ß|{}|{*}")],
            rng.words(3, "a|/a|/b|/|ss|{}|{*}"),
        ]
        .concat();
        let parts = words.iter().map(|word| match word.as_str() {
            "{}" => ShapePart::Segment,
            "{*}" => ShapePart::Any,
            text => ShapePart::Text(text.into()),
        });
        FenceSummary {
            rule: "r".into(),
            mode: RuleMode::Enforce,
            shape: NameShape::new(&words.concat(), parts),
            format: TokenFormat::Integer,
            max_step: None,
            forget_after: None,
            fold_case: rng.below(3) == 0,
        }
    };
    for seed in 0..20 {
        let rng = &mut Rng(seed);
        let fences: Vec<FenceSummary> = (0..30).map(|_| fence(rng)).collect();
        let namesakes = FenceIndex::of(fences.clone());
        for _ in 0..50 {
            let other = fence(rng);
            let is_like =
                |one: &FenceSummary| one.shape.overlaps(&other.shape, one.fold_case || other.fold_case);
            assert_eq!(
                namesakes.first_overlapping(&other).map(|(at, _)| at),
                fences.iter().position(is_like)
            );
            let name = rng.words(4, "a|A|b|/|/a|ss|ß").concat();
            let wanted = fences
                .iter()
                .find(|one| one.shape.could_name(&name, one.fold_case));
            assert_eq!(
                namesakes.first_naming(&name).map(|one| &one.shape),
                wanted.map(|one| &one.shape)
            );
        }
    }
}

#[test]
fn a_request_is_tried_on_one_of_many_rules_that_differ_in_their_paths() {
    for (pattern, path) in [
        ("/tN/{*key}", "tN/x"),
        ("/{bucket}/tN/{*key}", "b/tN/x"),
        ("/{bucket}/rowR/{x}/columnC/{*key}", "b/rowR/x/columnC/y"),
    ] {
        let fill = |text: &str, n: usize| {
            let text = text.replace('N', &n.to_string());
            text.replace('R', &(n / 30).to_string())
                .replace('C', &(n % 30).to_string())
        };
        let constraints: Vec<_> = (0..900)
            .map(|n| rule(&fill(pattern, n), "r").constraints())
            .collect();
        let index = RuleIndex::new(&constraints);
        let path = fill(path, 899);
        let value_of = |field: &IndexField| match field {
            IndexField::Part(at) => path
                .split('/')
                .nth(*at)
                .map_or(IndexValue::Absent, IndexValue::folded),
            _ => IndexValue::folded(&path),
        };
        let mut head_match = Vec::new();
        index.first(value_of, |at| {
            head_match.push(at);
            false
        });
        assert_eq!(head_match, [899], "{pattern}");
    }
}
