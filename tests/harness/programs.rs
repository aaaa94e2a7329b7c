//! Finds the programs that a base system lacks. If one is missing, the test is [skipped](super::skips).
//!
//! Only absence counts. A program that is there and doesn't work fails its test.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use super::backends::run;
use super::skips::{CANNOT_RUN, end_without, end_without_toolchain, skip_without_conda};

/// Returns its argument: the path of a file, or the name of a program in `PATH`. Without that file, the test ends.
///
/// For one of Debian's servers, it returns [the chosen one](chosen_server), if there is one.
#[track_caller]
pub fn installed(program: &str) -> &str {
    if DEBIAN_SERVERS.contains(&program)
        && let Some(chosen) = chosen_server(program.rsplit('/').next().unwrap())
    {
        return chosen.display().to_string().leak();
    }
    let exists = match program.contains('/') {
        true => Path::new(program).exists(),
        false => in_path(program).is_some(),
    };
    if !exists {
        end_without(program);
    }
    program
}

/// The file with this name in `$FENCEGATE_SERVERS/bin`. It takes the place of the usual version of that server.
pub fn chosen_server(name: &str) -> Option<PathBuf> {
    let folder = PathBuf::from(std::env::var_os("FENCEGATE_SERVERS")?).join("bin");
    assert!(folder.is_dir(), "FENCEGATE_SERVERS must name a folder with bin/");
    Some(folder.join(name)).filter(|file| file.exists())
}

/// Returns the shell script. If it calls one of the usual clients, and that is missing, the test ends.
#[track_caller]
pub fn with_clients(script: &str) -> &str {
    for word in script.split(|sign: char| sign.is_whitespace() || "\"'`();|&".contains(sign)) {
        if CLIENTS.contains(&word.trim_start_matches("/usr/bin/")) {
            installed(word);
        }
    }
    script
}

/// Writes an executable script.
///
/// A shell writes it, because a file can't run while it is open for writing. If this process opened it, a new child
/// process of any test could keep it open until its `exec`.
#[track_caller]
pub fn write_script(file: &Path, text: &str) {
    let write = r#"printf %s "$1" > "$0" && chmod 755 "$0""#;
    run(Command::new("sh").args(["-c", write]).arg(file).arg(text)).assert_success();
}

/// A command that compiles C23 into a shared library.
#[track_caller]
pub fn c_compiler() -> Command {
    let mut probe = Command::new(installed("cc"));
    if run(probe.args(["-std=gnu23", "-E", "-x", "c", "/dev/null"])).code != Some(0) {
        end_without_toolchain("A compiler for C23");
    }
    let mut compiler = Command::new("cc");
    compiler.args(["-std=gnu23", "-shared", "-fPIC"]);
    compiler
}

/// The project's Python, which is `python3` in `PATH`. The libraries that `.ci/setup` takes from PyPI need it.
#[track_caller]
pub fn python() -> String {
    // A shim, as of pyenv, is slow and chooses by the working folder. So this asks once for the real program.
    static PROGRAM: OnceLock<String> = OnceLock::new();
    let mut python = Command::new(installed("python3"));
    python.current_dir(env!("CARGO_MANIFEST_DIR"));
    python.args(["-c", PRINT_PROGRAM_IF_NEW_ENOUGH, PYTHON_MIN]);
    let program = PROGRAM.get_or_init(|| run(&mut python).assert_success().out.trim().into());
    if program.is_empty() {
        end_without(&format!("Python {PYTHON_MIN} or newer at the front of PATH"));
    }
    program.clone()
}

/// Debian's Python, or the one that `FENCEGATE_PYTHON` names, for a script that imports these modules of Debian.
#[track_caller]
pub fn python_with(modules: &[&str]) -> String {
    let python = std::env::var("FENCEGATE_PYTHON").unwrap_or_else(|_| installed("/usr/bin/python3").into());
    let lacks = run(Command::new(&python).args(["-c", PRINT_MISSING]).args(modules));
    if let Some(part) = lacks.assert_success().out.lines().next() {
        end_without(part);
    }
    python
}

/// Whether these files from conda-forge are in `target/tmp`. If not, this says that the test is skipped.
#[track_caller]
pub fn has_from_conda(files: &[&str]) -> bool {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let Some(missing) = files.iter().find(|file| !folder.join(file).exists()) else {
        return true;
    };
    skip_without_conda(missing);
    false
}

/// The shell's words for a client of MariaDB 11.4 or newer. Without one, this says that the test is skipped.
#[track_caller]
pub fn mariadb_11() -> Option<String> {
    installed("mariadb");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/harness/mariadb_11.py");
    let client = format!("'{}' '{script}' '{}'", python(), env!("CARGO_TARGET_TMPDIR"));
    if run(Command::new("sh").args(["-c", &format!("{client} --version")])).code == Some(CANNOT_RUN) {
        skip_without_conda("MariaDB's Connector/C 3.4");
        return None;
    }
    Some(client)
}

/// Whether apt could install it.
pub fn has_package(name: &str) -> bool {
    let shown = Command::new("apt-cache").args(["show", name]).output();
    shown.is_ok_and(|shown| !shown.stdout.is_empty())
}

pub fn in_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .map(|folder| folder.join(name))
        .find(|program| program.is_file())
}

const DEBIAN_SERVERS: [&str; 6] = [
    "/usr/bin/mariadb-install-db",
    "/usr/bin/redis-server",
    "/usr/sbin/mariadbd",
    "/usr/share/java/zookeeper.jar",
    "etcd",
    "etcdctl",
];

const CLIENTS: [&str; 10] = [
    "curl",
    "etcdctl",
    "java",
    "jq",
    "mariadb",
    "node",
    "openssl",
    "psql",
    "python3",
    "redis-cli",
];

const PYTHON_MIN: &str = include_str!("../../.python-version").trim_ascii();

const PRINT_PROGRAM_IF_NEW_ENOUGH: &str = "
import sys
if sys.version_info >= tuple(map(int, sys.argv[1].split('.'))):
    print(sys.executable)
";

const PRINT_MISSING: &str = "
import importlib.util, sys
if sys.version_info < (3, 11):
    print('Python 3.11 or newer')
for module in sys.argv[1:]:
    if not importlib.util.find_spec(module):
        print('The module', module, 'of Python')
";
