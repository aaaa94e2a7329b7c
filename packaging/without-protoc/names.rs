//! Which type a name in a `.proto` file means, and where that type is in Rust.

use std::collections::HashMap;

use heck::{ToSnakeCase, ToUpperCamelCase};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto};

use crate::Outcome;

/// etcd-client includes each package as a module of this one.
const PACKAGES: &str = "crate::rpc::pb";

/// All declared types, by their full names, such as `mvccpb.Event.EventType`.
pub(crate) struct Types(HashMap<String, Declared>);

pub(crate) struct Declared {
    pub(crate) path: String,
    pub(crate) is_enum: bool,
}

/// A package or a message, as the place where a name is used.
pub(crate) struct Scope<'t> {
    types: &'t Types,
    name: String,
}

impl Types {
    pub(crate) fn of(files: &[FileDescriptorProto]) -> Types {
        let mut types = Types(HashMap::new());
        for file in files {
            types.add_all(file.package(), &file.message_type, &file.enum_type);
        }
        types
    }

    fn add_all(&mut self, scope: &str, messages: &[DescriptorProto], enums: &[EnumDescriptorProto]) {
        for one in enums {
            self.add(scope, one.name(), true);
        }
        for one in messages {
            self.add(scope, one.name(), false);
            self.add_all(
                &format!("{scope}.{}", one.name()),
                &one.nested_type,
                &one.enum_type,
            );
        }
    }

    fn add(&mut self, scope: &str, name: &str, is_enum: bool) {
        let path = path_of(scope, name);
        self.0
            .insert(format!("{scope}.{name}"), Declared { path, is_enum });
    }
}

impl<'t> Scope<'t> {
    pub(crate) fn of_package(types: &'t Types, package: &str) -> Scope<'t> {
        let name = package.to_owned();
        Scope { types, name }
    }

    pub(crate) fn inside(&self, message: &str) -> Scope<'t> {
        Scope {
            types: self.types,
            name: format!("{}.{message}", self.name),
        }
    }

    /// The path of a type that is declared right here.
    pub(crate) fn path_of(&self, name: &str) -> String {
        path_of(&self.name, name)
    }

    /// Looks here, then in each scope around this one, and then takes the name as a full one.
    pub(crate) fn resolve(&self, name: &str) -> Outcome<&'t Declared> {
        let outer = self.name.rmatch_indices('.').map(|(dot, _)| &self.name[..dot]);
        let mut scopes = [self.name.as_str()].into_iter().chain(outer);
        let found = scopes.find_map(|scope| self.types.0.get(&format!("{scope}.{name}")));
        let found = found.or_else(|| self.types.0.get(name));
        Ok(found.ok_or_else(|| format!("{}: no file declares the type {name}", self.name))?)
    }
}

fn path_of(scope: &str, name: &str) -> String {
    let modules: Vec<String> = scope.split('.').map(str::to_snake_case).collect();
    format!(
        "{PACKAGES}::{}::{}",
        modules.join("::"),
        name.to_upper_camel_case()
    )
}
