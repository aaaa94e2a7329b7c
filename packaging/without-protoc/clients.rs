//! Hands a service of a `.proto` file to tonic's generator of clients.

use heck::{ToSnakeCase, ToUpperCamelCase};
use prost_types::{MethodDescriptorProto, ServiceDescriptorProto};
use tonic_build::CodeGenBuilder;
use tonic_build::manual::Method;

use crate::Outcome;
use crate::names::Scope;

/// tonic's own type has one name for both Rust and the wire. etcd's service `KV` needs two.
struct Service<'d> {
    name: String,
    on_wire: &'d str,
    package: &'d str,
    methods: Vec<Method>,
}

pub(crate) fn generate(
    scope: &Scope<'_>,
    package: &str,
    described: &ServiceDescriptorProto,
) -> Outcome<String> {
    let methods = described.method.iter().map(|one| method(scope, one));
    let service = Service {
        name: described.name().to_upper_camel_case(),
        on_wire: described.name(),
        package,
        methods: methods.collect::<Outcome<_>>()?,
    };
    Ok(format!(
        "{}\n",
        CodeGenBuilder::new().generate_client(&service, "")
    ))
}

fn method(scope: &Scope<'_>, described: &MethodDescriptorProto) -> Outcome<Method> {
    let mut method = Method::builder()
        .name(described.name().to_snake_case())
        .route_name(described.name())
        .input_type(&scope.resolve(described.input_type())?.path)
        .output_type(&scope.resolve(described.output_type())?.path)
        .codec_path("tonic_prost::ProstCodec");
    if described.client_streaming() {
        method = method.client_streaming();
    }
    if described.server_streaming() {
        method = method.server_streaming();
    }
    Ok(method.build())
}

impl tonic_build::Service for Service<'_> {
    type Comment = String;
    type Method = Method;

    fn name(&self) -> &str {
        &self.name
    }

    fn package(&self) -> &str {
        self.package
    }

    fn identifier(&self) -> &str {
        self.on_wire
    }

    fn methods(&self) -> &[Method] {
        &self.methods
    }

    fn comment(&self) -> &[String] {
        &[]
    }
}
