//! Declares the messages and enums of a `.proto` file in Rust. prost's derive macros add the encoding.

use std::fmt::Write;

use heck::{ToSnakeCase, ToUpperCamelCase};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto};

use crate::Outcome;
use crate::names::Scope;

/// One value of a field.
struct Value {
    /// Its type in the attribute `prost`.
    encoding: String,
    rust_type: String,
    is_message: bool,
}

pub(crate) fn declare_all(
    scope: &Scope<'_>,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
) -> Outcome<String> {
    let mut code = String::new();
    for one in messages {
        code += &declare_message(&scope.inside(one.name()), one)?;
    }
    for one in enums {
        code += &declare_enum(one)?;
    }
    Ok(code)
}

/// A struct, and a module of the same name for the types inside it. `scope` is that of the message.
fn declare_message(scope: &Scope<'_>, message: &DescriptorProto) -> Outcome<String> {
    let mut inner = declare_all(scope, &message.nested_type, &message.enum_type)?;
    let mut fields = String::new();
    for field in message.field.iter().filter(|field| field.oneof_index.is_none()) {
        fields += &declare_field(scope, field)?;
    }
    for (index, oneof) in (0..).zip(&message.oneof_decl) {
        let choices: Vec<_> = message
            .field
            .iter()
            .filter(|field| field.oneof_index == Some(index))
            .collect();
        let tags: Vec<_> = choices.iter().map(|field| field.number().to_string()).collect();
        let (name, path, tags) = (oneof.name(), scope.path_of(oneof.name()), tags.join(", "));
        writeln!(
            fields,
            "#[prost(oneof = {path:?}, tags = {tags:?})] pub r#{name}: Option<{path}>,"
        )?;
        inner += &declare_oneof(scope, name, &choices)?;
    }
    let (name, module) = (
        message.name().to_upper_camel_case(),
        message.name().to_snake_case(),
    );
    Ok(format!(
        "#[derive(Clone, PartialEq, ::prost::Message)]\npub struct {name} {{\n{fields}}}\npub mod {module} {{\n{inner}}}\n"
    ))
}

fn declare_field(scope: &Scope<'_>, field: &FieldDescriptorProto) -> Outcome<String> {
    let value = Value::of(scope, field)?;
    let (label, rust_type) = match field.label() {
        Label::Repeated => ("repeated, ", format!("Vec<{}>", value.rust_type)),
        _ if value.is_message => ("optional, ", format!("Option<{}>", value.rust_type)),
        _ => ("", value.rust_type),
    };
    let (encoding, tag, name) = (value.encoding, field.number(), field.name().to_snake_case());
    Ok(format!(
        "#[prost({encoding}, {label}tag = \"{tag}\")] pub r#{name}: {rust_type},\n"
    ))
}

fn declare_oneof(scope: &Scope<'_>, name: &str, choices: &[&FieldDescriptorProto]) -> Outcome<String> {
    let mut variants = String::new();
    for field in choices {
        let Value {
            encoding, rust_type, ..
        } = Value::of(scope, field)?;
        let (tag, name) = (field.number(), field.name().to_upper_camel_case());
        writeln!(
            variants,
            "#[prost({encoding}, tag = \"{tag}\")] {name}({rust_type}),"
        )?;
    }
    let name = name.to_upper_camel_case();
    Ok(format!(
        "#[derive(Clone, PartialEq, ::prost::Oneof)]\npub enum {name} {{\n{variants}}}\n"
    ))
}

fn declare_enum(declared: &EnumDescriptorProto) -> Outcome<String> {
    let mut variants = String::new();
    for value in &declared.value {
        writeln!(
            variants,
            "{} = {},",
            value.name().to_upper_camel_case(),
            value.number()
        )?;
    }
    let name = declared.name().to_upper_camel_case();
    Ok(format!(
        "#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ::prost::Enumeration)]\n\
         #[repr(i32)]\npub enum {name} {{\n{variants}}}\n"
    ))
}

impl Value {
    fn of(scope: &Scope<'_>, field: &FieldDescriptorProto) -> Outcome<Value> {
        if let Some(name) = &field.type_name {
            let declared = scope.resolve(name)?;
            return Ok(match declared.is_enum {
                true => Value::plain(&format!("enumeration = {:?}", declared.path), "i32"),
                false => Value::message(&declared.path),
            });
        }
        Ok(match field.r#type() {
            Type::Bool => Value::plain("bool", "bool"),
            Type::Bytes => Value::plain("bytes = \"vec\"", "Vec<u8>"),
            Type::Int64 => Value::plain("int64", "i64"),
            Type::String => Value::plain("string", "String"),
            Type::Uint32 => Value::plain("uint32", "u32"),
            Type::Uint64 => Value::plain("uint64", "u64"),
            other => return Err(format!("{}: add the type {other:?} to messages.rs", field.name()).into()),
        })
    }

    fn plain(encoding: &str, rust_type: &str) -> Value {
        Value {
            encoding: encoding.to_owned(),
            rust_type: rust_type.to_owned(),
            is_message: false,
        }
    }

    fn message(path: &str) -> Value {
        Value {
            is_message: true,
            ..Value::plain("message", path)
        }
    }
}
