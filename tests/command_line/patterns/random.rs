//! Random patterns against a slow reference that tries every way to cut a path or a key: what they take, what
//! they capture, and whether `covers` and `may_overlap` are sound.

use fencegate::internals::decide::rules::AnyRule;

use super::{file, http_rules, judge, parse, redis_rules, resource_of_key};
use crate::harness::gate::dice::{Dice, rounds, seed};

#[derive(Clone, Copy, PartialEq, Debug)]
enum Atom {
    Fixed(char),
    /// A capture that never takes this character.
    Without(char),
    /// A capture that takes any characters.
    Any,
}

/// The captures of the first reading, where each capture is as short as it can be.
fn cut(atoms: &[Atom], text: &str) -> Option<Vec<String>> {
    let Some((atom, later)) = atoms.split_first() else {
        return text.is_empty().then(Vec::new);
    };
    if let Atom::Fixed(c) = atom {
        return cut(later, text.strip_prefix(*c)?);
    }
    let ends =
        (1..=text.len()).take_while(|end| !matches!(atom, Atom::Without(c) if text[..*end].contains(*c)));
    ends.into_iter()
        .find_map(|end| Some([vec![text[..end].to_owned()], cut(later, &text[end..])?].concat()))
}

/// All texts of up to `most` of these characters.
fn texts(letters: &str, most: usize) -> Vec<String> {
    let mut all = vec![String::new()];
    let mut next = 0;
    while all[next].len() < most {
        let longer: Vec<String> = letters.chars().map(|c| format!("{}{c}", all[next])).collect();
        all.extend(longer);
        next += 1;
    }
    all
}

/// A pattern with `#` for each capture, with the captures named, and a resource that has all of them.
fn named(shape: &str) -> (String, String) {
    let (mut pattern, mut resource) = (String::new(), String::from("r"));
    for (at, c) in shape.char_indices() {
        match c {
            '#' | '@' => {
                pattern += &format!("{{{}c{at}}}", if c == '@' { "*" } else { "" });
                resource += &format!("/{{c{at}}}");
            }
            c => pattern.push(c),
        }
    }
    (pattern, resource)
}

fn name_of(captures: Vec<String>) -> String {
    [vec!["r".to_owned()], captures].concat().join("/")
}

fn shape(dice: &mut Dice, letters: &[char]) -> String {
    (0..=dice.below(4)).map(|_| dice.pick(letters)).collect()
}

/// `takes[i][t]` says whether rule `i` takes text `t`.
fn assert_sound<R: AnyRule>(rules: &[(String, &R)], takes: &[Vec<bool>]) {
    let mut covered = 0;
    for ((first, a), mine) in rules.iter().zip(takes) {
        for ((second, b), theirs) in rules.iter().zip(takes) {
            let mut both = mine.iter().zip(theirs);
            if a.covers(b) {
                covered += usize::from(first != second);
                assert!(
                    both.all(|(mine, theirs)| *mine || !theirs),
                    "{first} does not cover {second}"
                );
            } else if !a.may_overlap(b) {
                assert!(
                    !both.any(|(mine, theirs)| *mine && *theirs),
                    "{first} meets {second}"
                );
            }
        }
    }
    assert!(covered > rules.len(), "only {covered} pairs cover");
}

#[test]
fn random_paths_are_cut_like_the_reference_and_compared_soundly() {
    let mut dice = Dice::new(seed());
    let is_clean = |path: &String| !path.contains("//") && !path.ends_with('/');
    let paths: Vec<String> = texts("aB/", 6)
        .iter()
        .map(|text| format!("/{text}"))
        .filter(is_clean)
        .collect();
    let (mut configs, mut takes) = (Vec::new(), Vec::new());
    while (configs.len() as u64) < rounds(100, 1000) {
        let shape = format!("/{}", shape(&mut dice, &['a', 'b', 'B', '/', '#', '#', '@']));
        let ((pattern, resource), folds) = (named(&shape), dice.one_in(3));
        let rule = format!("match: {{ path: '{pattern}' }}, resource: '{resource}', fold_case: {folds}");
        let Ok((config, _)) = parse(&file("http", "unmatched: { writes: pass }", &[&rule])) else {
            continue;
        };
        let plain = |text: &str| if folds { text.to_lowercase() } else { text.into() };
        let atom = |c| match c {
            '#' => Atom::Without('/'),
            '@' => Atom::Any,
            c => Atom::Fixed(c),
        };
        let atoms: Vec<Atom> = plain(&shape).chars().map(atom).collect();
        let check = |path: &String| {
            let wanted = match cut(&atoms, &plain(path)).map(name_of) {
                Some(name) if !is_clean(&name) => "ambiguous-path".into(),
                name => name.unwrap_or("pass".into()),
            };
            assert_eq!(
                judge(http_rules(&config), "PUT", path, None),
                wanted,
                "{rule} {path}"
            );
            wanted != "pass"
        };
        takes.push(paths.iter().map(check).collect());
        configs.push((rule, config));
    }
    let rules = configs
        .iter()
        .map(|(rule, config)| (rule.clone(), &http_rules(config).rules[0]));
    assert_sound(&rules.collect::<Vec<_>>(), &takes);
}

/// The captures of a key, by the words of the manual. `shape` has `#` for each capture.
fn cut_key(shape: &str, key: &str) -> Option<Vec<String>> {
    let Some(after) = shape.strip_prefix('#') else {
        return match shape.chars().next() {
            None => key.is_empty().then(Vec::new),
            Some('*') => Some(Vec::new()),
            Some(c) => cut_key(&shape[1..], key.strip_prefix(c)?),
        };
    };
    let text = after.split(['#', '*']).next().unwrap();
    let end = match text.is_empty() || text.starts_with(':') {
        true => Some(key.find(':').unwrap_or(key.len())).filter(|end| *end > 0),
        false if text == after => (1..key.len()).find(|end| key[*end..] == *text),
        false => (1..key.len()).find(|end| key[*end..].starts_with(text)),
    }?;
    Some([vec![key[..end].to_owned()], cut_key(after, &key[end..])?].concat())
}

#[test]
fn random_keys_are_cut_like_the_reference_and_compared_soundly() {
    let mut dice = Dice::new(seed());
    let keys = texts("a_:", 6);
    let (mut configs, mut takes) = (Vec::new(), Vec::new());
    while (configs.len() as u64) < rounds(100, 1000) {
        let shape = shape(&mut dice, &['a', '_', ':', '#', '#']) + dice.pick(&["", "*"]);
        let (pattern, resource) = named(&shape);
        let rule = format!("match: {{ keys: '{pattern}' }}, resource: '{resource}'");
        let Ok((config, _)) = parse(&file("redis", "", &[&rule])) else {
            assert!(shape.contains("##"), "{pattern} is refused");
            continue;
        };
        let check = |key: &String| {
            let wanted = cut_key(&shape, key).map(name_of);
            assert_eq!(
                resource_of_key(redis_rules(&config), key),
                wanted,
                "{pattern} {key}"
            );
            wanted.is_some()
        };
        takes.push(keys.iter().map(check).collect());
        configs.push((pattern, config));
    }
    let rules = configs
        .iter()
        .map(|(rule, config)| (rule.clone(), &redis_rules(config).rules[0]));
    assert_sound(&rules.collect::<Vec<_>>(), &takes);
}
