//! Random commands under random rules: the order of the keys never changes the verdict, and a further key
//! never makes a refused command pass.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::{ObjectionKind, RESOURCES_MAX, RequestClaims, Verdict};
use crate::base::{Token, TokenFormat};
use crate::decide::rules::redis::tests::act;
use crate::decide::rules::redis::{
    CommandKey, ConnectionTokens, KeyPattern, KeyTemplate, RedisFence, RedisRule, RedisRules, RedisScratch,
    RedisTokenCarrier,
};
use crate::decide::rules::{
    ClientAllowlist, ListenerTerms, LockMappings, LockNames, MissingTokenPolicy, ReadPolicy, RuleAction,
    RuleMode, RuleTerms, TokenPattern, UnmatchedPolicies, UnmatchedPolicy, take_over,
};

struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % bound
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }

    /// `rare` in one of `n` cases, else `usual`.
    fn seldom<T>(&mut self, n: usize, rare: T, usual: T) -> T {
        if self.below(n) == 0 { rare } else { usual }
    }

    fn shuffle<T>(&mut self, items: &mut [T]) {
        for at in 1..items.len() {
            items.swap(at, self.below(at + 1));
        }
    }
}

static PATTERNS: LazyLock<[TokenPattern; 2]> =
    LazyLock::new(|| ["x=([0-9a-z]+)", "y=([0-9a-z]+)"].map(|text| TokenPattern::parse(text).unwrap()));

/// No lock guards the resource `all`, nor the former names `old/ID`.
static GUARDS: LazyLock<Arc<LockMappings>> = LazyLock::new(|| {
    let entries = [("r/{id}", "l/{id}"), ("s/{id}", "l/0")];
    Arc::new(LockMappings::new(
        entries.map(|(resource, lock)| LockNames::parse(resource, lock).unwrap()),
    ))
});

/// Four rules for the keys `a:ID` to `d:ID`. Their fences often name the same resources.
fn rules(rng: &mut Rng, resources: &[&str]) -> RedisRules {
    let mut slots = 0..;
    let rules = ["a:{id}", "b:{id}", "c:{id}", "d:{id}"].into_iter().enumerate();
    let rules = rules.map(|(index, keys)| {
        let keys = KeyPattern::parse(keys).unwrap();
        let action = rng.seldom(20, RuleAction::Deny, RuleAction::Fence);
        let count = if action == RuleAction::Deny {
            0
        } else {
            1 + rng.below(2)
        };
        let fences = (0..count).map(|_| RedisFence {
            resource: KeyTemplate::parse(rng.pick(resources), Some(&keys)).unwrap(),
            pattern: Some(PATTERNS[rng.pick(&[0, 0, 1])].clone()),
            format: TokenFormat::Integer,
            max_step: rng.pick(&[None, Some(5), Some(50)]),
            slot: slots.next().unwrap(),
        });
        let fences = fences.collect();
        let elsewhere = ClientAllowlist {
            cidr: ["10.0.0.0/8".parse().unwrap()].into(),
            client_cert: None,
        };
        let terms = RuleTerms {
            index,
            action,
            allow: rng.seldom(12, Some(elsewhere), None),
            lends_credentials: rng.below(4) == 0,
            missing: rng.pick(&[
                MissingTokenPolicy::Deny,
                MissingTokenPolicy::Pass,
                MissingTokenPolicy::Pass,
                MissingTokenPolicy::PassUntilFenced,
            ]),
            mode: rng.seldom(4, RuleMode::Observe, RuleMode::Enforce),
            reads: rng.seldom(4, ReadPolicy::Ignore, ReadPolicy::Raise),
            drain_timeout: Duration::from_secs(rng.pick(&[1, 2, 3])),
            ..RuleTerms::default()
        };
        RedisRule {
            terms,
            fences,
            keys: Some(keys),
            commands: None,
            undeclared_keys: false,
        }
    });
    RedisRules {
        rules: rules.collect(),
        unmatched: UnmatchedPolicies {
            reads: rng.seldom(4, UnmatchedPolicy::Deny, UnmatchedPolicy::Pass),
            writes: rng.seldom(4, UnmatchedPolicy::Deny, UnmatchedPolicy::Pass),
        },
        listener: ListenerTerms {
            guards: Arc::clone(&GUARDS),
            only_observes: false,
        },
        ..RedisRules::default()
    }
}

fn claims(rules: &RedisRules, name: &str, keys: &[(String, bool)]) -> RequestClaims {
    let mut identity = ConnectionTokens::default();
    if let Ok(change) = rules.read_token(RedisTokenCarrier::Name, name.as_bytes()) {
        identity.apply(&change);
    }
    let act = act("mset", true, &identity);
    let keys = keys.iter().map(|(name, write)| CommandKey {
        name: name.as_bytes(),
        write: *write,
    });
    let mut notes = RedisScratch::default();
    rules.extract(&act, keys, &mut notes);
    notes.claims
}

/// All that the gate reads of the claims, without the indexes that depend on their order.
fn outcome(claims: &RequestClaims) -> String {
    let told = |objection: super::RuleObjection| {
        let resource = objection.claim.map(|index| claims.get(index).unwrap().resource);
        let detail = claims.detail(objection);
        format!("{:?} {:?} {resource:?} {detail}", objection.kind, objection.rule)
    };
    if let Verdict::Refuse(objection) = claims.verdict() {
        let highest = objection.claim.and_then(|index| claims.highest(index));
        return format!("refuse {} {highest:?}", told(objection));
    }
    let mut merged: Vec<_> = claims.all().map(|claim| format!("{claim:?}")).collect();
    merged.sort();
    let observers: Vec<_> = claims
        .observers()
        .map(|one| (one.rule, one.objection.map(told)))
        .collect();
    let rest = (claims.rule(), claims.drain_timeout(), claims.writes_unmatched());
    format!("{:?} {merged:?} {observers:?} {rest:?}", claims.verdict())
}

fn keys(rng: &mut Rng) -> Vec<(String, bool)> {
    // Long commands use the index of the names.
    let (count, ids) = rng.seldom(8, (60, 20), (4, 2));
    let key = |rng: &mut Rng| {
        format!(
            "{}:{}",
            rng.pick(&["a", "a", "b", "b", "c", "d", "e"]),
            rng.below(ids)
        )
    };
    (0..1 + rng.below(count))
        .map(|_| (key(rng), rng.below(4) != 0))
        .collect()
}

const NAMES: [&str; 12] = [
    "",
    "x=7",
    "y=7",
    "x=7,y=7",
    "x=7,y=8",
    "x=7,y=bad",
    "x=7,y=7,fencing-lock=l/0",
    "x=7,fencing-lock=l/1",
    "fencing-tokens=l/0=7,l/1=8",
    "fencing-tokens=l/0=7,l/1=bad",
    "x=7,y=7,fencing-lock=l/0;fencing-tokens=l/1=8",
    "x=7,y=8,fencing-lock=l/0;fencing-tokens=l/0=7",
];

#[test]
fn the_order_of_the_claims_never_changes_the_verdict() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..150 {
        let rng = &mut Rng(seed);
        let rules = rules(rng, &["r/{id}", "r/{id}", "s/{id}", "all"]);
        if seed % 3 == 0 {
            take_over(
                &rules,
                [&Arc::new(self::rules(rng, &["old/{id}", "r/{id}", "all"]))],
            );
        }
        for _ in 0..20 {
            let name = rng.pick(&NAMES);
            let mut keys = keys(rng);
            let first = outcome(&claims(&rules, name, &keys));
            for _ in 0..4 {
                rng.shuffle(&mut keys);
                assert_eq!(
                    outcome(&claims(&rules, name, &keys)),
                    first,
                    "seed {seed}: {name} {keys:?}"
                );
            }
            let words = first.trim_start_matches("refuse ").split([' ', '(']);
            seen.extend(words.take(1).map(str::to_owned));
        }
    }
    let seen: Vec<_> = seen.into_iter().collect();
    let all =
        "Compare Denied Excluded Malformed MayNotPresent Missing Observe Pass TwoTokens Unmatched WrongLock";
    assert_eq!(seen.join(" "), all, "the cases must reach each verdict");
}

#[test]
fn a_further_key_never_weakens_the_verdict() {
    for seed in 0..150 {
        let rng = &mut Rng(seed);
        let rules = rules(rng, &["r/{id}", "all"]);
        for _ in 0..20 {
            let name = rng.pick(&NAMES);
            let keys = keys(rng);
            let one = claims(&rules, name, &keys[..1]);
            let all = claims(&rules, name, &keys);
            if matches!(all.verdict(), Verdict::Refuse(_)) {
                continue;
            }
            assert!(
                !matches!(one.verdict(), Verdict::Refuse(_)),
                "seed {seed}: {keys:?}"
            );
            for alone in one.enforced() {
                let merged = all
                    .enforced()
                    .find(|claim| claim.resource == alone.resource)
                    .unwrap();
                let is_as_strict = alone.token.is_none_or(|token| merged.token == Some(token))
                    && merged.missing.stricter(alone.missing) == merged.missing
                    && merged.max_step.unwrap_or(u64::MAX) <= alone.max_step.unwrap_or(u64::MAX)
                    && merged.write >= alone.write;
                assert!(is_as_strict, "seed {seed}: {alone:?} became {merged:?}");
            }
        }
    }
}

#[test]
fn a_token_is_never_compared_for_the_resource_of_another_lock() {
    for seed in 0..150 {
        let rng = &mut Rng(seed);
        let rules = rules(rng, &["r/{id}", "s/{id}", "all"]);
        for _ in 0..20 {
            let (name, held) = rng.pick(&[
                ("x=7,y=7,fencing-lock=l/0", [Some(7), None]),
                ("fencing-tokens=l/0=7,l/1=8", [Some(7), Some(8)]),
            ]);
            let claims = claims(&rules, name, &keys(rng));
            for claim in claims.enforced() {
                let own = match GUARDS.name_of(claim.resource).as_deref() {
                    Some("l/0") => held[0],
                    Some("l/1") => held[1],
                    Some(_) => None,
                    None => continue,
                };
                let is_refused = matches!(claims.verdict(), Verdict::Refuse(_));
                assert!(
                    is_refused || own.is_some() && claim.token == own.map(Token),
                    "seed {seed}: {claim:?}"
                );
            }
        }
    }
}

#[test]
fn the_order_of_the_commands_never_changes_the_verdict_on_a_transaction() {
    for seed in 0..150 {
        let rng = &mut Rng(seed);
        let rules = rules(rng, &["r/{id}", "all"]);
        let commands = (0..6).map(|_| claims(&rules, rng.pick(&NAMES), &keys(rng)));
        let mut commands: Vec<_> = commands.filter(|one| one.verdict() == Verdict::Compare).collect();
        let together = |commands: &[RequestClaims]| {
            let mut all = RequestClaims::default();
            commands.iter().for_each(|one| all.absorb(one).unwrap());
            outcome(&all)
        };
        let first = together(&commands);
        for _ in 0..4 {
            rng.shuffle(&mut commands);
            assert_eq!(together(&commands), first, "seed {seed}");
        }
    }
}

#[test]
fn too_many_resources_are_refused_wherever_another_fault_stands() {
    let mut rules = rules(&mut Rng(1), &["r/{id}"]);
    for rule in &mut rules.rules {
        rule.terms = RuleTerms {
            index: rule.index,
            missing: if rule.index == 0 {
                MissingTokenPolicy::Pass
            } else {
                MissingTokenPolicy::Deny
            },
            ..RuleTerms::default()
        };
    }
    let mut keys: Vec<_> = (0..RESOURCES_MAX).map(|id| (format!("a:{id}"), true)).collect();
    assert_eq!(claims(&rules, "", &keys).verdict(), Verdict::Compare);
    keys.push(("b:more".into(), true));
    for _ in 0..2 {
        assert_eq!(
            claims(&rules, "", &keys).objection().unwrap().kind,
            ObjectionKind::TooMany
        );
        keys.reverse();
    }
}
