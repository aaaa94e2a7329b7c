//! The cases for the file store: the speed of raises, and the cost of many marks. No peer has durable marks.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::http1::{self, KIB, put};
use crate::options::{Candidate, cache, candidates, is_selected};
use crate::process::{free_port, output};
use crate::proxy::Setup;
use crate::table::{Table, in_turns};
use crate::{configs, cores};

const RAISES: usize = 20_000;
const MARKS: usize = 5_000_000;

pub fn measure(table: &mut Table) {
    let (builds, setup) = (candidates(&[]), Setup::http(http1::serve()));
    if is_selected("raises") {
        let rates = in_turns(&builds, |build| {
            (raises_per_second(setup, build), syncs_per_second())
        });
        table.add("raises", "raises/s", &builds, &rates, |(raises, _)| *raises);
        table.add(
            "raises",
            "serial fdatasyncs/s of the disk",
            &builds,
            &rates,
            |(_, syncs)| *syncs,
        );
        table.add(
            "raises",
            "raises for each serial fdatasync",
            &builds,
            &rates,
            |(raises, syncs)| raises / syncs,
        );
    }
    if is_selected("marks-5m") {
        let store = imported_store(setup, &builds[0], MARKS);
        let costs = in_turns(&builds, |build| restart(setup, build, &store));
        table.add(
            "marks-5m",
            "bytes of memory a mark",
            &builds,
            &costs,
            |(bytes, _)| *bytes,
        );
        table.add(
            "marks-5m",
            "seconds for a restart",
            &builds,
            &costs,
            |(_, seconds)| *seconds,
        );
        let sizes = [vec![bytes_on_disk(&store) / MARKS as f64]];
        table.add(
            "marks-5m",
            "bytes of disk a mark, after an import",
            &builds[..1],
            &sizes,
            |bytes| *bytes,
        );
    }
}

fn bytes_on_disk(folder: &Path) -> f64 {
    let printed = output(
        Command::new("du")
            .args(["--summarize", "--block-size=1"])
            .arg(folder),
    );
    printed.split_whitespace().next().unwrap().parse().unwrap()
}

/// Each request of 128 connections is the first write of a resource, so each is a raise.
fn raises_per_second(setup: Setup, build: &Candidate) -> f64 {
    let gate = setup.start(build);
    let write = |number| put(&resource(number), 34, KIB);
    http1::send(gate.port, 128, "200", (0..1000).map(write));
    let started = Instant::now();
    http1::send(gate.port, 128, "200", (1000..).take(RAISES).map(write));
    let seconds = started.elapsed().as_secs_f64();
    http1::send(gate.port, 1, "412", [put(&resource(RAISES), 33, 0)]);
    RAISES as f64 / seconds
}

/// Overwrites one page and calls fdatasync, again and again, on the disk of the store.
fn syncs_per_second() -> f64 {
    let file = tempfile::NamedTempFile::new_in(cache()).unwrap();
    let sync = || {
        file.as_file().write_all_at(&[7; 4096], 0).unwrap();
        file.as_file().sync_data().unwrap();
    };
    sync();
    let (started, mut syncs) = (Instant::now(), 0.0);
    while started.elapsed() < Duration::from_millis(500) {
        sync();
        syncs += 1.0;
    }
    syncs / started.elapsed().as_secs_f64()
}

/// Starts the gate on all cores after a clean stop. Returns the resident bytes for a mark, and the seconds
/// until the first write has passed.
fn restart(mut setup: Setup, build: &Candidate, store: &Path) -> (f64, f64) {
    setup.cores = cores::count();
    let write = |port, token, status| http1::send(port, 1, status, [put(&resource(MARKS - 1), token, 0)]);
    let empty = setup.start(build);
    write(empty.port, 34, "200");
    let started = Instant::now();
    let gate = Setup {
        store: Some(store),
        ..setup
    }
    .start(build);
    write(gate.port, 33, "412");
    write(gate.port, 34, "200");
    let seconds = started.elapsed().as_secs_f64();
    let kib = gate.process.resident_kib() - empty.process.resident_kib();
    gate.process.stop();
    (kib * 1024.0 / MARKS as f64, seconds)
}

/// The import is slow, so its store stays for later runs. Delete the folder when the store's format changes.
pub fn imported_store(setup: Setup, build: &Candidate, marks: usize) -> PathBuf {
    let folder = cache().join(format!("marks-{marks}"));
    let [config, export, complete] = ["config.yaml", "export", "complete"].map(|name| folder.join(name));
    if !complete.exists() {
        eprintln!("importing {marks} marks into {}", folder.display());
        fs::create_dir_all(&folder).unwrap();
        fs::write(&config, configs::fencegate(setup, free_port(), &folder)).unwrap();
        write_export(&export, marks).unwrap();
        output(
            Command::new(&build.program)
                .args(["store", "import", "-c"])
                .args([&config, &export]),
        );
        fs::remove_file(export).unwrap();
        fs::write(complete, "").unwrap();
    }
    folder
}

fn write_export(path: &Path, marks: usize) -> std::io::Result<()> {
    let mut out = BufWriter::new(File::create(path)?);
    writeln!(
        out,
        r#"{{"is":"export","format":1,"version":"","kind":"file","clean":true,"settle_after_ms":0,"at":""}}"#
    )?;
    for name in (0..marks).map(resource) {
        writeln!(
            out,
            r#"{{"is":"mark","resource":"{name}","token":"34","format":"integer","raised_at_ms":1}}"#
        )?;
    }
    out.flush()?;
    let sum = &output(Command::new("openssl").args(["sha256", "-r"]).arg(path))[..64];
    writeln!(
        out,
        r#"{{"is":"end","marks":{marks},"resets":0,"sha256":"{sum}"}}"#
    )?;
    out.flush()
}

fn resource(number: usize) -> String {
    format!("object-{number:08}")
}
