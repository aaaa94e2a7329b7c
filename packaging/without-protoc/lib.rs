//! Generates the gRPC client of etcd-client without the program `protoc`.
//!
//! etcd-client's build script calls these three functions. The crate that it expects behind them starts `protoc`.
//! Here protox reads the `.proto` files in its place. The generators of prost and tonic are the same.

use std::error::Error;

use prost_build::{Config, ServiceGenerator};
use tonic_build::CodeGenBuilder;
use tonic_build::manual::Method;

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

    /// Writes the messages and clients of these files into `OUT_DIR`.
    ///
    /// # Errors
    /// A file can't be read, parsed or written.
    pub fn compile_protos(self, files: &[&str], folders: &[&str]) -> Result<(), Box<dyn Error>> {
        let described = protox::compile(files, folders)?;
        let mut config = Config::new();
        config
            .disable_comments(["."])
            .service_generator(Box::new(Clients));
        Ok(config.compile_fds(described)?)
    }
}

struct Clients;

impl ServiceGenerator for Clients {
    fn generate(&mut self, described: prost_build::Service, code: &mut String) {
        let methods = described.methods.iter().map(method).collect();
        let client = CodeGenBuilder::new().generate_client(&Service { described, methods }, "");
        code.push_str(&client.to_string());
    }
}

/// tonic's own type has one name for both Rust and the wire. etcd's service `KV` needs two.
struct Service {
    described: prost_build::Service,
    methods: Vec<Method>,
}

impl tonic_build::Service for Service {
    type Comment = String;
    type Method = Method;

    fn name(&self) -> &str {
        &self.described.name
    }

    fn package(&self) -> &str {
        &self.described.package
    }

    fn identifier(&self) -> &str {
        &self.described.proto_name
    }

    fn methods(&self) -> &[Method] {
        &self.methods
    }

    fn comment(&self) -> &[String] {
        &[]
    }
}

/// The client gets a module of its own, below the module of its messages.
fn method(one: &prost_build::Method) -> Method {
    let mut method = Method::builder()
        .name(&one.name)
        .route_name(&one.proto_name)
        .input_type(format!("super::{}", one.input_type))
        .output_type(format!("super::{}", one.output_type))
        .codec_path("tonic_prost::ProstCodec");
    if one.client_streaming {
        method = method.client_streaming();
    }
    if one.server_streaming {
        method = method.server_streaming();
    }
    method.build()
}
