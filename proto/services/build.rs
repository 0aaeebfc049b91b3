//! Generates clients and servers of the three services; their messages are those of
//! `muster-messages`. Also generates macros with the calls of the operator API.

use std::fmt::Write as _;
use std::path::Path;

use protox::prost_reflect::prost_types::FileDescriptorSet;
use protox::prost_reflect::{MethodDescriptor, ServiceDescriptor};

const OPERATOR: &str = "muster.operator.v1.Operator";
const FORWARDED: &str = "muster.operator.v1.forwarded";
const NODE_HANDLER: &str = "muster.operator.v1.node_handler";
const DRY_RUN_IF: &str = "muster.operator.v1.dry_run_if";
const DRY_RUN_WITHOUT: &str = "muster.operator.v1.dry_run_without";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=../messages/proto");
    let files = [
        "muster/hello/v1/hello.proto",
        "muster/node/v1/node.proto",
        "muster/operator/v1/operator.proto",
    ];
    let mut compiler = protox::Compiler::new(["../messages/proto"])?;
    compiler.include_imports(true).open_files(files)?;
    let operator = compiler.descriptor_pool().get_service_by_name(OPERATOR).ok_or("no service")?;
    let calls = Path::new(&std::env::var("OUT_DIR")?).join("operator_calls.rs");
    let macros = [
        operator_calls(&operator)?,
        client_calls(&operator)?,
        calls_with(&operator, &[FORWARDED], "for_each_forwarded_call")?,
        calls_with(&operator, &[FORWARDED, NODE_HANDLER], "for_each_node_call")?,
    ];
    std::fs::write(calls, macros.concat())?;
    let mut described = protox::Compiler::new(["../messages/proto"])?;
    described.include_imports(true).include_source_info(true).open_file(files[2])?;
    let descriptors = Path::new(&std::env::var("OUT_DIR")?).join("operator.bin");
    std::fs::write(descriptors, described.encode_file_descriptor_set())?;
    let mut contract = compiler.file_descriptor_set();
    // Only the options use it.
    contract.file.retain(|file| file.package() != "google.protobuf");
    let (operator, members): (Vec<_>, Vec<_>) =
        contract.file.into_iter().partition(|file| OPERATOR.starts_with(file.package()));
    let builder = || {
        tonic_prost_build::configure()
            .build_transport(false)
            .extern_path(".muster.hello.v1", "::muster_messages::hello")
            .extern_path(".muster.node.v1", "::muster_messages::node")
            .extern_path(".muster.operator.v1", "::muster_messages::operator")
    };
    let members = FileDescriptorSet { file: members };
    builder().include_file("member_services.rs").compile_fds(members)?;
    // A scripted operator API in a test implements only the calls that it needs.
    let operator = FileDescriptorSet { file: operator };
    let builder = builder().generate_default_stubs(true);
    builder.include_file("operator_service.rs").compile_fds(operator)?;
    Ok(())
}

/// Returns the macro `for_each_operator_call`. It passes each call to another macro: its name, its
/// method, the type of its request and the type of its reply.
fn operator_calls(service: &ServiceDescriptor) -> Result<String, std::fmt::Error> {
    let mut text = String::from(
        "/// Passes every call of the operator API to the macro `$callback`: call, method, request, reply.\n\
         #[macro_export]\n\
         macro_rules! for_each_operator_call {\n    ($callback:ident) => {\n        $callback! {\n",
    );
    for method in service.methods() {
        let (input, output) = (method.input(), method.output());
        let message = |name: &str| format!("::muster_messages::operator::{name}");
        let reply = message(output.name());
        let reply = if method.is_server_streaming() {
            format!("$crate::BoxStream<{reply}>")
        } else {
            reply
        };
        let (name, request) = (method.name(), message(input.name()));
        writeln!(text, "            {name} {} {request}, {reply};", snake_case(name))?;
    }
    text.push_str("        }\n    };\n}\n");
    Ok(text)
}

/// Returns the macro `for_each_client_call`. Its rows are those of `for_each_operator_call` with a client's type
/// of stream, and with a function that returns true for a dry run.
fn client_calls(service: &ServiceDescriptor) -> Result<String, std::fmt::Error> {
    let mut rows = String::new();
    for method in service.methods() {
        let name = method.name();
        let request = format!("::muster_messages::operator::{}", method.input().name());
        let mut reply = format!("::muster_messages::operator::{}", method.output().name());
        if method.is_server_streaming() {
            reply = format!("::tonic::Streaming<{reply}>");
        }
        let is_dry_run = if let Some(field) = text_option(&method, DRY_RUN_IF) {
            format!("|request| request.{field}")
        } else if let Some(field) = text_option(&method, DRY_RUN_WITHOUT) {
            format!("|request| request.{field}.is_empty()")
        } else {
            "|_| false".to_owned()
        };
        writeln!(rows, "{name} {} {request}, {reply}, {is_dry_run};", snake_case(name))?;
    }
    Ok(format!(
        "/// Passes every call to the macro `$callback`: call, method, request, reply, test for a dry run.\n\
         #[macro_export]\n\
         macro_rules! for_each_client_call {{\n\
         ($callback:ident) => {{ $callback! {{\n{rows}}} }};\n\
         }}\n"
    ))
}

fn text_option(method: &MethodDescriptor, name: &str) -> Option<String> {
    let options = method.options();
    let (_, value) = options.extensions().find(|(option, _)| option.full_name() == name)?;
    value.as_str().map(str::to_owned)
}

/// Returns the macro `macro_name`, for the calls with one of `options`. The type of a reply is that of one
/// message. Only a forwarded call has types: a node's part of another call may have other messages.
fn calls_with(
    service: &ServiceDescriptor,
    options: &[&str],
    macro_name: &str,
) -> Result<String, Box<dyn std::error::Error>> {
    let (mut unary, mut streamed) = (String::new(), String::new());
    for method in service.methods() {
        let stated = method.options();
        let has = |wanted: &str| {
            stated.extensions().any(|(option, value)| {
                option.full_name() == wanted && value.as_bool() == Some(true)
            })
        };
        if options.iter().copied().any(has) {
            let rows = if method.is_server_streaming() { &mut streamed } else { &mut unary };
            let [request, reply] = [method.input(), method.output()].map(|message| {
                if has(FORWARDED) {
                    format!("::muster_messages::operator::{}", message.name())
                } else {
                    "_".to_owned()
                }
            });
            let name = method.name();
            writeln!(rows, "{name} {} {request}, {reply};", snake_case(name))?;
        }
    }
    Ok(format!(
        "/// Passes some calls to the macro `$callback`: call, method, request, reply.\n\
         #[macro_export]\n\
         macro_rules! {macro_name} {{\n\
         ($callback:ident) => {{ $callback! {{ unary {{\n{unary}}} streamed {{\n{streamed}}} }} }};\n\
         }}\n"
    ))
}

fn snake_case(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.extend(letter.to_lowercase());
    }
    text
}
