//! Runs the turns of a case, and prints the results as a Markdown table.

use std::process::Command;
use std::thread;
use std::time::Duration;

use crate::options::{Candidate, Product, has_word, turns};
use crate::process::output;
use crate::proxy::Proxy;
use crate::{cores, counts};

#[derive(Default)]
pub struct Table {
    columns: Vec<Candidate>,
    rows: Vec<Row>,
}

struct Row {
    case: String,
    unit: String,
    cells: Vec<(Candidate, String)>,
}

impl Table {
    /// Adds a row with the processor time for a unit of work, as a ratio to haproxy's in the same turn.
    /// Without haproxy, the first proxy takes its place. `work` returns the number of its units.
    pub fn compare(&mut self, case: &str, unit: &str, proxies: &[Proxy], work: impl Fn(&Proxy) -> usize) {
        self.add_ratios(
            case,
            unit,
            proxies,
            &in_turns(proxies, |proxy| cost(proxy, &work)),
        );
    }

    /// As [`Table::compare`], but with much less noise: see [`in_slices`]. A stopped proxy must not block the
    /// backend. Another row has the system calls. With the word `instructions`, the only row counts those.
    pub fn compare_in_slices(
        &mut self,
        case: &str,
        unit: &str,
        proxies: &[Proxy],
        work: impl Fn(&Proxy) -> usize + Sync,
    ) {
        let candidates: Vec<_> = proxies.iter().map(|proxy| proxy.candidate.clone()).collect();
        if has_word("instructions") {
            let counts = in_turns(proxies, |proxy| counts::instructions(proxy, &work));
            return self.add(
                case,
                &format!("instructions a {unit}"),
                &candidates,
                &counts,
                |count| *count,
            );
        }
        let turns: Vec<_> = (0..turns())
            .map(|_| in_slices(proxies, |proxy| cost(proxy, &work)))
            .collect();
        let costs_of = |at: usize| turns.iter().map(|turn| turn[at]).collect();
        self.add_ratios(
            case,
            unit,
            proxies,
            &(0..proxies.len()).map(costs_of).collect::<Vec<_>>(),
        );
        // In one more turn, so that counting adds nothing to the times.
        if counts::can_count_system_calls() {
            let count = |proxy| vec![counts::system_calls(proxy, &work)];
            let counts: Vec<_> = proxies.iter().map(count).collect();
            self.add(
                case,
                &format!("system calls a {unit}"),
                &candidates,
                &counts,
                |count| *count,
            );
        }
    }

    fn add_ratios(&mut self, case: &str, unit: &str, proxies: &[Proxy], costs: &[Vec<f64>]) {
        let haproxy = proxies.iter().position(|proxy| proxy.candidate.name == "haproxy");
        let base = &costs[haproxy.unwrap_or(0)];
        let unit = format!("1.00 = {} µs of CPU a {unit}", number(median(base)));
        let ratios = |costs: &Vec<f64>| costs.iter().zip(base).map(|(cost, base)| cost / base).collect();
        let ratios: Vec<Vec<f64>> = costs.iter().map(ratios).collect();
        let candidates: Vec<_> = proxies.iter().map(|proxy| proxy.candidate.clone()).collect();
        self.add(case, &unit, &candidates, &ratios, |ratio| *ratio);
    }

    /// Adds a row with each value as a ratio to the first candidate's in the same turn.
    pub fn add_relative<T>(
        &mut self,
        case: &str,
        what: &str,
        candidates: &[Candidate],
        results: &[Vec<T>],
        value: impl Fn(&T) -> f64,
    ) {
        let ratios = |own: &Vec<T>| {
            let pairs = own.iter().zip(&results[0]);
            pairs.map(|(own, base)| value(own) / value(base)).collect()
        };
        let ratios: Vec<Vec<f64>> = results.iter().map(ratios).collect();
        let unit = format!("{what} ÷ {}", candidates[0].name);
        self.add(case, &unit, candidates, &ratios, |ratio| *ratio);
    }

    /// Adds a row. `results` has the turns of each candidate, and `value` takes the number from a turn.
    pub fn add<T>(
        &mut self,
        case: &str,
        unit: &str,
        candidates: &[Candidate],
        results: &[Vec<T>],
        value: impl Fn(&T) -> f64,
    ) {
        let mut cells = Vec::new();
        eprint!("{case} ({unit})");
        for (candidate, turns) in candidates.iter().zip(results) {
            if !self.columns.contains(candidate) {
                self.columns.push(candidate.clone());
            }
            let text = cell(&turns.iter().map(&value).collect::<Vec<_>>());
            eprint!(", {} {text}", candidate.name);
            cells.push((candidate.clone(), text));
        }
        eprintln!();
        self.rows.push(Row {
            case: case.into(),
            unit: unit.into(),
            cells,
        });
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub fn print(mut self) {
        assert!(
            !self.rows.is_empty(),
            "no case has one of these words in its name"
        );
        self.columns.sort_by_key(|column| column.product as u8);
        let names: Vec<_> = self.columns.iter().map(|column| column.name.as_str()).collect();
        println!("\n| case | unit | {} |", names.join(" | "));
        println!("|{}", " --- |".repeat(names.len() + 2));
        for row in &self.rows {
            print!("| {} | {} |", row.case, row.unit);
            for column in &self.columns {
                let cell = row.cells.iter().find(|(candidate, _)| candidate == column);
                print!(" {} |", cell.map_or("", |(_, text)| text));
            }
            println!();
        }
        self.columns.dedup_by_key(|column| column.program.clone());
        println!(
            "\nMedian (lowest–highest). Turns: {}. Measured on {} with {}, {} cores.\nVersions: {}.",
            turns(),
            output(Command::new("date").args(["-u", "+%F"])).trim(),
            output(Command::new("uname").arg("-srm")).trim(),
            cores::count(),
            self.columns.iter().map(version).collect::<Vec<_>>().join(", "),
        );
    }
}

/// Measures each subject once in each turn. Returns the results of each subject.
pub fn in_turns<S, T>(subjects: &[S], mut measure: impl FnMut(&S) -> T) -> Vec<Vec<T>> {
    let mut results: Vec<_> = subjects.iter().map(|_| Vec::new()).collect();
    for turn in 0..turns() {
        for at in 0..subjects.len() {
            // The order changes with each turn, because a proxy can profit from the caches of the one before.
            let at = (at + turn) % subjects.len();
            results[at].push(measure(&subjects[at]));
        }
    }
    results
}

/// Measures all proxies at the same time, but lets only one of them run at any moment. The speed of a virtual
/// machine changes within a second, and in this way each proxy meets the same changes.
fn in_slices(proxies: &[Proxy], measure: impl Fn(&Proxy) -> f64 + Sync) -> Vec<f64> {
    const SLICE: Duration = Duration::from_millis(50);
    let signal_all = |signal| proxies.iter().for_each(|proxy| proxy.process.signal(signal));
    signal_all(libc::SIGSTOP);
    thread::scope(|scope| {
        let loads: Vec<_> = proxies
            .iter()
            .map(|proxy| scope.spawn(|| measure(proxy)))
            .collect();
        // The clients start meanwhile. Otherwise they would slow the first proxy's load down.
        thread::sleep(2 * SLICE);
        while loads.iter().any(|load| !load.is_finished()) {
            for (proxy, _) in proxies.iter().zip(&loads).filter(|(_, load)| !load.is_finished()) {
                proxy.process.signal(libc::SIGCONT);
                thread::sleep(SLICE);
                proxy.process.signal(libc::SIGSTOP);
            }
        }
        signal_all(libc::SIGCONT);
        loads.into_iter().map(|load| load.join().unwrap()).collect()
    })
}

/// The microseconds of processor time for a unit of work.
fn cost(proxy: &Proxy, work: impl Fn(&Proxy) -> usize) -> f64 {
    let before = proxy.process.cpu();
    let units = work(proxy);
    (proxy.process.cpu() - before) * 1e6 / units as f64
}

pub fn cell(values: &[f64]) -> String {
    if let [value] = values {
        return number(*value);
    }
    let [lowest, highest] =
        [f64::min, f64::max].map(|pick| number(values.iter().copied().fold(values[0], pick)));
    format!("{} ({lowest}–{highest})", number(median(values)))
}

pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[(sorted.len() - 1) / 2].midpoint(sorted[sorted.len() / 2])
}

pub fn number(value: f64) -> String {
    let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
    format!("{value:.decimals$}")
}

fn version(candidate: &Candidate) -> String {
    let option = match candidate.product {
        Product::Haproxy | Product::Nginx => "-v",
        _ => "--version",
    };
    let text = output(Command::new(&candidate.program).arg(option));
    let is_version = |word: &&str| word.contains('.') && word.starts_with(char::is_numeric);
    let version = text.split([' ', '/', '-', '\n']).find(is_version);
    format!("{} {}", candidate.name, version.unwrap_or("unknown"))
}
