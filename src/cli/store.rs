//! `fencegate store`: shows and moves a gate's *marks* (each resource's highest token) while no gate runs on them. They
//! are in the *ledger*, a folder or a prefix in etcd, which the configuration's key `store` names.
//!
//! The ledger also holds the floors (the lowest accepted tokens of resources whose marks were forgotten), the audit
//! trail of resets, and metadata lists. The command line calls these lists *memos*.
//!
//! `inspect` and `export` change nothing. `import` checks the complete export before it writes, and never lowers a
//! mark.

mod etcd;
mod export;
pub(super) mod id;
mod location;
mod plan;
mod show;

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use self::location::LedgerLocation;
use self::plan::ImportPlan;
use super::error::{CliError, print, print_notice};
use super::text::{counted, escape_controls};
use crate::base::clock::wall_ms;
use crate::gate::GateConfig;
use crate::marks::ledger::{LedgerContents, MarksId, MetadataEntries, MetadataList, RunMarker};
use crate::server;

/// The arguments of `fencegate store`.
#[derive(clap::Args)]
pub(super) struct StoreArgs {
    #[command(subcommand)]
    verb: StoreCommand,
    /// Use the marks in this folder instead of the configured ones.
    #[arg(long, global = true, value_name = "FOLDER")]
    folder: Option<PathBuf>,
}

#[derive(clap::Args)]
struct OptionalConfigArg {
    /// The configuration. It isn't needed with --folder.
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
}

#[derive(clap::Subcommand)]
enum StoreCommand {
    /// Show the marks, the floors and the latest resets.
    Inspect {
        #[command(flatten)]
        configured: OptionalConfigArg,
        /// Only marks of resources whose names start with this.
        #[arg(long, default_value = "")]
        prefix: String,
        /// At most this many marks, and this many of the latest resets.
        #[arg(long, default_value_t = 20)]
        limit: usize,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Write all marks, floors, resets and memos to a file, as lines of JSON.
    Export {
        #[command(flatten)]
        configured: OptionalConfigArg,
        /// A new file, or `-` for standard output.
        #[arg(value_name = "FILE", default_value = "-")]
        to: PathBuf,
        /// Leave out the id, the old names of a rename and the newest primaries, so that another gate's marks can take the file in.
        #[arg(long)]
        without_memos: bool,
    },
    /// Read an exported file. Marks only go up.
    Import {
        #[command(flatten)]
        configured: OptionalConfigArg,
        /// The exported file, or `-` for standard input.
        #[arg(value_name = "FILE")]
        from: PathBuf,
        /// Only show what would change.
        #[arg(long)]
        dry_run: bool,
    },
    /// Give existing marks the id of store.id, or else a new one. Gates may run meanwhile.
    Identify {
        #[command(flatten)]
        configured: OptionalConfigArg,
    },
    /// Begin with empty marks that have an id, as after a loss. Stop all holders first. After the next start, new holders
    /// wait as after a crash.
    Create {
        #[command(flatten)]
        configured: OptionalConfigArg,
    },
    /// Confirm that the marks in etcd are valid after it was restored or replaced. Gates that wait for
    /// this go on.
    Adopt {
        #[command(flatten)]
        configured: OptionalConfigArg,
        /// The reason, for the audit trail.
        #[arg(long, value_parser = not_blank)]
        reason: String,
    },
}

fn not_blank(text: &str) -> Result<String, &'static str> {
    match text.trim() {
        "" => Err("it is empty"),
        text => Ok(text.to_owned()),
    }
}

/// All that a ledger holds.
struct LedgerDump {
    contents: LedgerContents,
    metadata_lists: MetadataEntries,
    /// The version of the format that the ledger is written in.
    format: u32,
    /// The instance that owns the marks now, and can still change them.
    owner: Option<String>,
    /// Other facts about the ledger, by their names in the JSON.
    details: Vec<(&'static str, String)>,
}

/// Runs the subcommand on the configured ledger.
pub(super) fn run(arguments: &StoreArgs) -> Result<(), CliError> {
    let (StoreCommand::Inspect { configured, .. }
    | StoreCommand::Export { configured, .. }
    | StoreCommand::Import { configured, .. }
    | StoreCommand::Identify { configured }
    | StoreCommand::Create { configured }
    | StoreCommand::Adopt { configured, .. }) = &arguments.verb;
    let (location, config) = locate(configured.config.as_deref(), arguments.folder.as_deref())?;
    let marks_id = config.as_ref().and_then(GateConfig::marks_id).map(MarksId::new);
    match &arguments.verb {
        StoreCommand::Inspect {
            prefix, limit, json, ..
        } => {
            let dump = location.read_existing()?;
            let shown = show::json(&location, &dump, prefix, *limit);
            print(&if *json {
                shown.to_string()
            } else {
                show::text(&location, &dump, &shown)
            })
        }
        StoreCommand::Export {
            to,
            without_memos: without_metadata_lists,
            ..
        } => export(&location, to, *without_metadata_lists),
        StoreCommand::Import { from, dry_run, .. } => import(&location, marks_id.as_ref(), from, *dry_run),
        StoreCommand::Identify { .. } => print(&id::identify(&location, marks_id.as_ref())?),
        StoreCommand::Create { .. } => {
            let Some((config, file)) = config.zip(configured.config.as_deref()) else {
                return Err(CliError::usage(
                    "name the configuration with --config FILE, because the wait depends on it",
                ));
            };
            match server::missed_marks(&config.store, file) {
                Some(why) => Err(CliError::usage(why)),
                None => print(&id::create(&location, &config)?),
            }
        }
        StoreCommand::Adopt { reason, .. } => print(&location.adopt(reason)?),
    }
}

/// The ledger in `folder`, or else the configured one, and the configuration.
fn locate(
    config: Option<&Path>,
    folder: Option<&Path>,
) -> Result<(LedgerLocation, Option<GateConfig>), CliError> {
    if let Some(folder) = folder {
        let config = config.map(super::load_for_client).transpose()?;
        return Ok((LedgerLocation::File(folder.to_owned()), config));
    }
    let config = config.ok_or_else(|| {
        let for_unit = super::loading::option_for_unit();
        CliError::usage(format!(
            "name the marks with --config FILE or --folder FOLDER\n{for_unit}"
        ))
    })?;
    let (config, warnings) = super::load(config)?;
    for mut warning in warnings.into_iter().filter(super::is_store_path_warning) {
        warning.message.insert_str(0, "warning: ");
        print_notice!("{warning}");
    }
    Ok((LedgerLocation::of(&config)?, Some(config)))
}

fn export(location: &LedgerLocation, to: &Path, without_metadata_lists: bool) -> Result<(), CliError> {
    let dump = location.read_existing()?;
    let mut metadata_lists = dump.metadata_lists;
    // Keep only the id and the metadata that is in effect. A gate writes the other lists anew at its next start.
    metadata_lists.retain(|metadata_list, entries| {
        !without_metadata_lists
            && entries
                .iter()
                .any(|entry| *metadata_list == MetadataList::Id || entry["in_effect"] == true)
    });
    let contents = &dump.contents;
    let floors = &contents.floors;
    let write =
        |out: &mut dyn Write| export::write(out, location.kind(), wall_ms(), &dump.contents, &metadata_lists);
    if to == Path::new("-") {
        let mut out = BufWriter::new(io::stdout().lock());
        let written = write(&mut out).and_then(|()| out.flush());
        written.map_err(|error| CliError::runtime(format!("standard output can't be written: {error}")))?;
    } else {
        let name = to.display();
        // Only a new file: an export that fails must not destroy an earlier one.
        let file = File::create_new(to)
            .map_err(|error| CliError::runtime(format!("{name} can't be made: {error}; name a new file")))?;
        write_durably(file, to, write).map_err(|error| {
            let _incomplete = std::fs::remove_file(to);
            CliError::runtime(format!("{name} can't be written: {error}"))
        })?;
    }
    print_notice!(
        "{location}: exported {}{} and {}; {}",
        counted(contents.marks.len(), "mark"),
        match floors.all().len() {
            0 => String::new(),
            len => format!(", {}", counted(len, "floor")),
        },
        counted(contents.resets.len(), "reset"),
        marker_text(contents.found),
    );
    if let Some(owner) = dump.owner {
        print_notice!(
            "{} owns the marks and can still change them; don't move the marks with this export",
            escape_controls(&owner)
        );
    }
    Ok(())
}

/// Writes the file, and syncs it and its folder. The old ledger may be deleted after the export, so the file's
/// content and its name must survive a crash.
fn write_durably(
    file: File,
    path: &Path,
    write: impl Fn(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut out = BufWriter::new(file);
    write(&mut out)?;
    out.into_inner()?.sync_all()?;
    let path = std::path::absolute(path)?;
    File::open(path.parent().expect("a file is in a folder"))?.sync_all()
}

fn import(
    location: &LedgerLocation,
    marks_id: Option<&MarksId>,
    from: &Path,
    dry_run: bool,
) -> Result<(), CliError> {
    let name = from.display();
    let input: Box<dyn BufRead> = if from == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        let file =
            File::open(from).map_err(|error| CliError::runtime(format!("{name} can't be read: {error}")))?;
        Box::new(BufReader::new(file))
    };
    let export =
        export::read(input).map_err(|(line, error)| CliError::runtime(format!("{name}:{line}: {error}")))?;
    id::check_import(location, marks_id, &export.metadata_lists)?;
    let (plan, done) = if dry_run {
        let dump = location.read()?;
        if let Some(owner) = dump.as_ref().and_then(|dump| dump.owner.as_ref()) {
            print_notice!(
                "{} owns the marks; stop it before the import",
                escape_controls(owner)
            );
        }
        let existing = dump.map(|dump| dump.contents).unwrap_or_default();
        (ImportPlan::new(&existing, &export.contents)?, "would be imported")
    } else {
        (
            location.import(&export.contents, &export.metadata_lists)?,
            "imported",
        )
    };
    let metadata_lists = export
        .metadata_lists
        .keys()
        .flat_map(|metadata_list| ["\nmemo     ", metadata_list.as_str()]);
    print(&format!(
        "{done} into {location}, from an export of kind {}, written at {}:\n{}{}",
        escape_controls(&export.kind),
        escape_controls(&export.at),
        plan.text(),
        metadata_lists.collect::<String>()
    ))
}

/// Describes the ledger's record of the last run: whether it ended cleanly, and what that means for the next start.
fn marker_text(found: RunMarker) -> String {
    let settle_after = found.settle_after;
    if found.clean {
        format!("clean (settle_after {settle_after:?}): the next start doesn't wait")
    } else {
        format!(
            "not clean, settle_after {settle_after:?}: after the next start, new holders wait at least this long"
        )
    }
}
