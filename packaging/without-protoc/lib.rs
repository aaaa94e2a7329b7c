//! Generates the gRPC client of etcd-client without the program `protoc`.
//!
//! etcd-client's build script calls these three functions. The crate that it expects behind them starts `protoc`.
//! Here protox-parse reads the `.proto` files in its place. `messages.rs` declares their types for prost's derive macros,
//! and tonic generates the clients. prost-build could do the former, but it and its dependencies take long to compile.

mod clients;
mod messages;
mod names;

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use self::names::{Scope, Types};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// What to generate.
pub struct Builder;

/// Starts the description of what to generate.
#[must_use]
pub fn configure() -> Builder {
    Builder
}

impl Builder {
    /// Says whether servers are wanted too.
    ///
    /// # Panics
    /// If they are.
    #[must_use]
    pub fn build_server(self, wanted: bool) -> Builder {
        assert!(
            !wanted,
            "only clients are generated: turn off etcd-client's feature build-server"
        );
        self
    }

    /// Writes the messages and clients of these files into `OUT_DIR`. Each file is a package. Imports are not read, so
    /// the files must declare all types that they use.
    ///
    /// # Errors
    /// A file can't be read, parsed or written, or it has a kind of field that etcd's files don't have.
    pub fn compile_protos(self, paths: &[&str], _imports: &[&str]) -> Outcome<()> {
        let mut files = Vec::new();
        for path in paths {
            files.push(protox_parse::parse(path, &fs::read_to_string(path)?)?);
        }
        let types = Types::of(&files);
        let folder = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
        for file in &files {
            let scope = Scope::of_package(&types, file.package());
            let mut code = messages::declare_all(&scope, &file.message_type, &file.enum_type)?;
            for service in &file.service {
                code += &clients::generate(&scope, file.package(), service)?;
            }
            fs::write(folder.join(format!("{}.rs", file.package())), code)?;
        }
        Ok(())
    }
}
