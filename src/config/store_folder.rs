//! Resolves `store.path`: the folder of the *ledger*, in which the gate keeps its *marks* (each resource's highest
//! token). A gate that opens the wrong folder starts without its marks and accepts stale tokens. So this module
//! searches for marks that the path may miss.
//!
//! `~/marks` is in the home folder. But version 0.1.0 took `~` literally, and made a folder of that name in its
//! working folder:
//!
//! | marks are | result |
//! | --- | --- |
//! | only in the home folder | they are used |
//! | only in `./~` | they are used, with a warning |
//! | in another `~` nearby, or in several places | an error, with the command that merges them |
//! | not found | a new ledger in the home folder, with a warning |
//!
//! A path such as `$DATA/marks` is used literally, with a warning that says whether marks are there. If the user then
//! corrects the path's first component, the new path gets a warning too, until the marks are moved.
//!
//! A relative path begins at the working folder. If it misses marks that lie beside the configuration file,
//! `fencegate check` warns, and a gate refuses to create a new ledger.
//!
//! This module reads only the names and sizes of files. It never opens or moves a ledger.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::paths::warning_about;
use super::reader::{ConfigReader, KeyPlaces};
use crate::base::home;

/// Chooses the folder of the marks. `written` is the value of `store.path`, and `places` has the positions of the keys
/// under `store`. `None` means that a problem was reported.
pub(super) fn choose(reader: &mut ConfigReader, places: &KeyPlaces, written: PathBuf) -> Option<PathBuf> {
    if reader.is_for_client {
        return Some(written);
    }
    let config = absolute(&reader.file);
    let (folder, warning) = match home::expand(&written, reader.home.as_deref()) {
        None => (written.clone(), warning_about_folder(&written, &config)),
        Some(at_home) => {
            let starts = likely_working_folders(reader.home.as_deref().map(Path::new), &config);
            let old = ledgers_at_literal_path(&written, at_home.as_deref().ok(), &starts);
            let decided = decide(&written, at_home, &old);
            reader.made(places, "path", decided)?
        }
    };
    reader.warn_at_value(places, "path", warning);
    if folder != written {
        reader.remove_from_shown(places, &["path"]);
        let shown = folder.display().to_string();
        reader.shown.push((places.path("path"), shown.into()));
    }
    Some(folder)
}

/// The warning for a path that is used literally. `config` is the path of the configuration file.
fn warning_about_folder(written: &Path, config: &Path) -> Option<String> {
    let whole = absolute(written);
    let danger = "Without them, old tokens would be accepted";
    match (warning_about(written), may_hold_marks(written)) {
        (Some(warning), true) => Some(format!(
            "{warning}. But there are marks in that folder. {danger}. So stop the gate, correct the path, and run: fencegate \
             store export --folder {} | fencegate store import -c {} -",
            quoted(&whole),
            quoted(config)
        )),
        (Some(warning), false) => Some(format!(
            "{warning}. If a gate has run with this path, it has left marks. {danger}. So before you correct the path, run \
             `fencegate check` in the folder in which that gate was started"
        )),
        (None, true) => warning_about_relative_path(written, config),
        (None, false) => {
            warning_about_new_ledger(&whole).or_else(|| warning_about_relative_path(written, config))
        }
    }
}

/// A message if `folder` has no marks, but marks lie beside the file `config`. A gate must then create no new ledger.
pub(crate) fn missed_marks(folder: &Path, config: &Path) -> Option<String> {
    let beside = marks_beside(folder, config).filter(|_| !may_hold_marks(folder))?;
    Some(format!(
        "the path means {}, which has no marks. But there are marks beside the configuration, and \
         without them old tokens would be accepted. So a gate doesn't start with it; if they are this gate's, write `path: {beside:?}`, \
         and else a whole path with another name",
        quoted(&absolute(folder))
    ))
}

fn warning_about_relative_path(written: &Path, config: &Path) -> Option<String> {
    let whole = absolute(written);
    missed_marks(written, config).or_else(|| match marks_beside(written, config) {
        Some(beside) => Some(format!(
            "there are marks both in {} and beside the configuration. If both are this gate's, it accepts old tokens, so stop \
             it, write `path: {beside:?}`, and run: {}",
            quoted(&whole),
            merge_command(std::slice::from_ref(&whole), &beside)
        )),
        None => (written.is_relative() && is_from_init(written)).then(|| {
            format!("this path depends on the folder in which the gate is started; write the whole path, from here `path: {whole:?}`")
        }),
    })
}

/// Whether the folder's name ends in `.marks`. `fencegate init` uses such names for marks beside the configuration.
fn is_from_init(folder: &Path) -> bool {
    folder.extension().is_some_and(|end| end == "marks")
}

/// Resolves `written` from the configuration's folder instead of the working folder. Returns the result if it is a
/// different folder and has marks. `config` may be a symlink.
fn marks_beside(written: &Path, config: &Path) -> Option<PathBuf> {
    let own = fs::canonicalize(written).ok();
    let files = [absolute(config), fs::canonicalize(config).ok()?];
    // The files that `init` wrote may have been moved together, so the folder's bare name is tried too.
    let moved = written
        .file_name()
        .filter(|_| is_from_init(written))
        .map(Path::new);
    let paths = [written].into_iter().chain(moved);
    let mut folders = paths.flat_map(|path| {
        let files = files.iter();
        files.filter_map(move |file| fs::canonicalize(file.parent()?.join(path)).ok())
    });
    folders.find(|folder| Some(folder) != own.as_ref() && may_hold_marks(folder))
}

/// The warning for a folder without marks, if an earlier, misspelled version of its path has left marks elsewhere.
fn warning_about_new_ledger(whole: &Path) -> Option<String> {
    let old = ledgers_at_misspelled_paths(whole);
    let listed: Vec<String> = old.iter().map(|folder| quoted(folder)).collect();
    (!old.is_empty()).then(|| {
        format!(
            "a gate starts in {} without marks, but there are marks in {}. If they are this gate's, old tokens would be \
             accepted, so stop the gate and run: {}",
            quoted(whole),
            listed.join(" and "),
            merge_command(&old, whole)
        )
    })
}

/// Finds ledgers that a misspelled path has left in the working folder. For the folder `/data/marks`, an example is
/// `./$DATA/marks`: it begins with a name like `$DATA` or `~`, and ends as `folder` does.
fn ledgers_at_misspelled_paths(folder: &Path) -> Vec<PathBuf> {
    let parts: Vec<_> = folder.iter().skip(1).collect();
    let entries = fs::read_dir(".").into_iter().flatten().take(ENTRIES_MAX);
    let names = entries.flatten().map(|entry| PathBuf::from(entry.file_name()));
    let mut stores = Vec::new();
    let is_misspelled = |path: &Path| warning_about(path).is_some() || home::expand(path, None).is_some();
    for name in names.filter(|name| is_misspelled(&name.join("x"))) {
        let ends = (0..=parts.len()).map(|at| name.join(PathBuf::from_iter(&parts[at..])));
        stores.extend(ends.map(|path| absolute(&path)).find(|path| may_hold_marks(path)));
    }
    stores.sort_unstable();
    stores
}

/// Chooses the folder for a path that begins with `~`, by the table at the top of this file. Returns the folder and a
/// warning, or a problem. `old` are the ledgers that were found under the literal path.
fn decide(
    written: &Path,
    at_home: Result<PathBuf, String>,
    old: &[PathBuf],
) -> Result<(PathBuf, Option<String>), String> {
    let is_only_here = old == [absolute(written)];
    let name = written.iter().next().unwrap_or_default().to_string_lossy();
    let listed = old.iter().map(|folder| quoted(folder));
    let listed = listed.collect::<Vec<_>>().join(" and ");
    let found = format!("there are marks in {listed}, below a folder that is named {name}");
    let elsewhere = "They are used, but a start from another folder may miss them, and accept old tokens";
    let at_home = match at_home {
        Ok(at_home) => at_home,
        Err(_) if is_only_here => {
            let warning = format!("{found}. {elsewhere}; write their whole path");
            return Ok((written.to_owned(), Some(warning)));
        }
        Err(why) if old.is_empty() => return Err(why),
        Err(_) => return Err(format!("{found}; write the whole path of this gate's marks")),
    };
    let shown = quoted(&at_home);
    let command = merge_command(old, &at_home);
    match (old.is_empty(), may_hold_marks(&at_home)) {
        (true, true) => Ok((at_home, None)),
        (true, false) => {
            let warning = format!(
                "there are no marks in {shown}, so a gate starts there without marks. If fencegate 0.1.0 has run with this \
                 path, its marks are in a folder named {name} below the folder in which it was started, and without them old \
                 tokens are accepted. Then start from that folder. Only the first start gives this warning. To find the folder, \
                 run: find / -path {} 2>/dev/null",
                quoted(&Path::new("*").join(written).join("marks"))
            );
            Ok((at_home, Some(warning)))
        }
        (false, false) if is_only_here => {
            let warning =
                format!("{found}. {elsewhere}. To move them to {shown}, stop the gate and run: {command}");
            Ok((written.to_owned(), Some(warning)))
        }
        (false, _) => Err(format!(
            "this path means {shown}, but {found}. Without them, old tokens would be accepted. If they belong to another \
             gate, write the whole path of this gate's marks. Otherwise stop the gate and run: {command}"
        )),
    }
}

/// The shell command that imports the old ledgers into the new one, and renames them. An import never lowers a mark.
fn merge_command(old: &[PathBuf], new: &Path) -> String {
    let new = quoted(new);
    let one = |old: &PathBuf| {
        let mut moved = old.with_added_extension("moved");
        // An earlier run of the command may already have left a folder with this name.
        while moved.symlink_metadata().is_ok() {
            moved.add_extension("again");
        }
        let old = quoted(old);
        let moved = quoted(&moved);
        format!(
            "fencegate store export --folder {old} | fencegate store import --folder {new} - && mv -T {old} {moved}"
        )
    };
    old.iter().map(one).collect::<Vec<_>>().join(" && ")
}

/// Finds ledgers under the literal path, below the working folder or below one of `starts`.
fn ledgers_at_literal_path(written: &Path, at_home: Option<&Path>, starts: &[PathBuf]) -> Vec<PathBuf> {
    let identity = |folder: &Path| fs::metadata(folder).ok().map(|about| (about.dev(), about.ino()));
    let here = Some(absolute(written)).filter(|here| may_hold_marks(here));
    // Only this user's files count. Any user can make a folder in /tmp, and that must not keep this gate from starting.
    let user = rustix::process::geteuid().as_raw();
    let is_own = |folder: &PathBuf| fs::metadata(folder.join("marks")).is_ok_and(|about| about.uid() == user);
    let starts = starts.iter();
    let nearby = starts.map(|start| absolute(&start.join(written))).filter(is_own);
    let mut known: Vec<_> = at_home.and_then(identity).map(Some).into_iter().collect();
    let mut stores = Vec::new();
    for folder in here.into_iter().chain(nearby) {
        if !known.contains(&identity(&folder)) {
            known.push(identity(&folder));
            stores.push(folder);
        }
    }
    stores
}

/// The folders in which a gate may have been started: the working folder, the configuration's folder and the home
/// folder, their ancestors and their direct children, and the working folder of the Debian package.
fn likely_working_folders(home: Option<&Path>, config: &Path) -> Vec<PathBuf> {
    let known = [Some(Path::new(".")), config.parent(), home]
        .into_iter()
        .flatten();
    let mut starts = vec![PathBuf::from("/var/lib/fencegate")];
    for folder in known.flat_map(fs::canonicalize) {
        starts.extend(folder.ancestors().map(Path::to_owned));
        // Skip the children of /tmp, which are unrelated to each other, and those of /, which may be mounts that hang.
        let is_private = fs::metadata(&folder).is_ok_and(|about| about.mode() & 0o002 == 0);
        if is_private && folder.parent().is_some() {
            let entries = fs::read_dir(&folder).into_iter().flatten().take(ENTRIES_MAX);
            starts.extend(entries.flatten().map(|entry| entry.path()));
        }
    }
    starts.sort_unstable();
    starts
}

/// The most entries of one folder that are examined.
const ENTRIES_MAX: usize = 1000;

/// Whether a ledger was ever created in the folder: it has the file `marks`, or a file `lock` that is not empty. A
/// folder that exists but can't be read counts too.
fn may_hold_marks(folder: &Path) -> bool {
    ["marks", "lock"]
        .into_iter()
        .any(|name| match fs::metadata(folder.join(name)) {
            Ok(about) => about.is_file() && (name == "marks" || about.len() > 0),
            Err(error) => error.kind() != ErrorKind::NotFound && folder.is_dir(),
        })
}

/// The absolute path, without a slash at its end.
fn absolute(path: &Path) -> PathBuf {
    let whole = std::path::absolute(path).unwrap_or_else(|_| Path::new(".").join(path));
    whole.components().collect()
}

/// The path as one word for a shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}
