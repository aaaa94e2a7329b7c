//! The choices from the command line and the environment.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// A peer, or a build of fencegate. It has one column in the table.
#[derive(Clone, PartialEq)]
pub struct Candidate {
    pub name: String,
    pub product: Product,
    pub program: PathBuf,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Product {
    Fencegate,
    Haproxy,
    Nginx,
    Envoy,
    Pgbouncer,
}

impl Candidate {
    pub fn fences(&self) -> bool {
        self.product == Product::Fencegate || self.name.ends_with("-fence")
    }

    pub fn refuses_stale_tokens(&self) -> bool {
        self.fences() && !self.name.contains("-observing")
    }
}

/// The selected ones of these peers, and then all builds of fencegate.
pub fn candidates(peers: &[&str]) -> Vec<Candidate> {
    let is_cost = has_word("cost") || has_word("instructions");
    let default = if is_cost { &COST_PEERS } else { peers };
    let selected = env::var("FENCEGATE_PEERS").unwrap_or_else(|_| default.join(","));
    let builds = env::var("FENCEGATE_BINARIES")
        .unwrap_or_else(|_| format!("fencegate={}", env!("CARGO_BIN_EXE_fencegate")));
    selected
        .split_terminator(',')
        .map(peer)
        .filter(|peer| peers.contains(&peer.name.as_str()))
        .chain(builds.split(',').map(build))
        .collect()
}

pub fn peer(name: &str) -> Candidate {
    let (product, program) = match name {
        "haproxy" | "haproxy-splice" | "haproxy-fence" => (Product::Haproxy, "/usr/sbin/haproxy".into()),
        "nginx" | "nginx-fence" => (Product::Nginx, "/usr/sbin/nginx".into()),
        "envoy" | "envoy-fence" => (Product::Envoy, cache().join("venv/bin/envoy")),
        "pgbouncer" => (Product::Pgbouncer, "/usr/sbin/pgbouncer".into()),
        _ => panic!(
            "FENCEGATE_PEERS has the unknown peer {name:?}. The names are in {}",
            file!()
        ),
    };
    Candidate {
        name: name.into(),
        product,
        program,
    }
}

fn build(text: &str) -> Candidate {
    let (name, path) = text
        .split_once('=')
        .expect("each build in FENCEGATE_BINARIES is NAME=PATH");
    Candidate {
        name: name.into(),
        product: Product::Fencegate,
        program: path.into(),
    }
}

/// The cases that the words `cost` and `instructions` stand for.
const COST: [&str; 8] = [
    "h1-put-1k-c32",
    "h2-put-1k",
    "h2-tls-put-1k",
    "redis-p1-set",
    "redis-p16-set",
    "postgres-small-1",
    "postgres-small-8",
    "mysql-small-1",
];

const COST_PEERS: [&str; 2] = ["haproxy", "pgbouncer"];

pub fn is_selected(case: &str) -> bool {
    let is_named = words().any(|word| case.contains(&word));
    if has_word("instructions") {
        // It runs only by name, because a build without `captures` can't take part.
        if case == "h1-put-1k-json" {
            return words().any(|word| word.contains("json") && case.contains(&word));
        }
        if case.starts_with("redis-p") && is_named {
            return true;
        }
        return COST.contains(&case) && (is_named || has_word("cost") || words().count() == 1);
    }
    // This case is long, so it only runs by name.
    let is_default = words().next().is_none() && case != "steady";
    is_named || is_default || (has_word("cost") && COST.contains(&case))
}

pub fn has_word(wanted: &str) -> bool {
    words().any(|word| word == wanted)
}

fn words() -> impl Iterator<Item = String> {
    env::args().skip(1).filter(|word| !word.starts_with('-'))
}

pub fn turns() -> usize {
    let default = match (has_word("instructions"), has_word("cost")) {
        (true, _) => 1,
        (false, true) => 7,
        (false, false) => 3,
    };
    number("FENCEGATE_TURNS", default).max(1)
}

pub fn marks() -> usize {
    number("FENCEGATE_MARKS", 1_000_000)
}

pub fn number(variable: &str, default: usize) -> usize {
    env::var(variable).map_or(default, |text| {
        text.parse().unwrap_or_else(|_| panic!("{variable} is a number"))
    })
}

/// A folder under `target/` that stays between runs.
pub fn cache() -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("peers");
    fs::create_dir_all(&folder).unwrap();
    folder
}
