//! Compiles the messages without a `protoc`: protox parses, prost generates. Also generates the table
//! of operator calls and their audit actions from the options of each method, and a table of all messages
//! for tests.

use std::fmt::Write as _;
use std::path::Path;

use protox::prost_reflect::{DescriptorPool, ExtensionDescriptor, MethodDescriptor, Value};

const SERVICE: &str = "muster.operator.v1.Operator";
const ACCESS: &str = "muster.operator.v1.access";
const SCOPE: &str = "muster.operator.v1.scope";
const IDEMPOTENCY: &str = "muster.operator.v1.idempotency";
const AUDIT: &str = "muster.operator.v1.audit";

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> Result<()> {
    println!("cargo:rerun-if-changed=proto");
    let files = [
        "muster/gossip/v1/gossip.proto",
        "muster/hello/v1/hello.proto",
        "muster/node/v1/node.proto",
        "muster/operator/v1/operator.proto",
    ];
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).open_files(files)?;
    let pool = compiler.descriptor_pool();
    let mut contract = compiler.file_descriptor_set();
    // Only the options use it.
    contract.file.retain(|file| file.package() != "google.protobuf");
    prost_build::Config::new().include_file("messages.rs").compile_fds(contract)?;
    let out = std::env::var("OUT_DIR")?;
    std::fs::write(Path::new(&out).join("calls.rs"), call_table(&pool)?)?;
    std::fs::write(Path::new(&out).join("call_actions.rs"), call_actions(&pool)?)?;
    Ok(std::fs::write(Path::new(&out).join("reencode.rs"), reencode_table(&pool)?)?)
}

/// Returns a function that decodes and encodes a message of any type, for the tests.
fn reencode_table(pool: &DescriptorPool) -> Result<String> {
    let mut table = String::from("fn reencode(name: &str, bytes: &[u8]) -> Vec<u8> {\n");
    table.push_str("    match name {\n");
    for message in pool.all_messages().filter(|message| !message.is_map_entry()) {
        let package = message.package_name();
        if package.starts_with("muster.") && message.parent_message().is_none() {
            let (path, name) = (package.replace('.', "::"), message.name());
            let full = message.full_name();
            writeln!(table, "        {full:?} => again::<crate::{path}::{name}>(bytes),")?;
        }
    }
    table.push_str("        _ => panic!(\"no message {name}\"),\n    }\n}\n");
    Ok(table)
}

/// Returns the arguments of the macro `calls!`: for each call its name, path, roles, scope and idempotency, and
/// whether its reply is a stream.
fn call_table(pool: &DescriptorPool) -> Result<String> {
    let service = pool.get_service_by_name(SERVICE).ok_or("no service")?;
    let access = pool.get_extension_by_name(ACCESS).ok_or("no option `access`")?;
    let scope = pool.get_extension_by_name(SCOPE).ok_or("no option `scope`")?;
    let idempotency = pool.get_extension_by_name(IDEMPOTENCY).ok_or("no option `idempotency`")?;
    let mut table = String::from("calls! {\n");
    for method in service.methods() {
        let roles = roles(&method, &access)?.join(" ");
        let scope = required_value(&method, &scope)?;
        let idempotency = required_value(&method, &idempotency)?;
        let name = method.name();
        let is_stream = method.is_server_streaming();
        writeln!(
            table,
            "    {name} \"/{SERVICE}/{name}\": {roles}, {scope}, {idempotency}, {is_stream};"
        )?;
    }
    table.push_str("}\n");
    Ok(table)
}

/// Returns the macro `with_call_actions`. It passes its rows to `actions!`, and one more for each option `audit`.
fn call_actions(pool: &DescriptorPool) -> Result<String> {
    let service = pool.get_service_by_name(SERVICE).ok_or("no service")?;
    let audit = pool.get_extension_by_name(AUDIT).ok_or("no option `audit`")?;
    let mut rows = String::new();
    for method in service.methods() {
        let options = method.options();
        let actions = options.get_extension(&audit);
        for action in actions.as_list().unwrap_or_default() {
            let text = |field: &str| {
                let value = action.as_message()?.get_field_by_name(field)?;
                value.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
            };
            let (name, meaning) = text("name").zip(text("meaning")).ok_or_else(|| {
                format!("{}: the option `audit` needs a name and a meaning", method.full_name())
            })?;
            let variant: String = name.split('-').map(camel_case).collect();
            writeln!(rows, "{variant} {name:?} {meaning:?};")?;
        }
    }
    Ok(format!(
        "macro_rules! with_call_actions {{\n\
         ($($row:tt)+) => {{ actions! {{ $($row)+\n{rows}}} }};\n\
         }}\n"
    ))
}

/// Returns the variant of an enum that a call states in `option`. A call without that option does not build.
fn required_value(method: &MethodDescriptor, option: &ExtensionDescriptor) -> Result<String> {
    let number = method.options().get_extension(option).as_enum_number().unwrap_or_default();
    let value = option.kind().as_enum().and_then(|values| values.get_value(number));
    let value = value.filter(|value| value.number() != 0).ok_or_else(|| {
        format!("{}: the option `{}` is missing", method.full_name(), option.name())
    })?;
    // The first word is the name of the enum.
    Ok(value.name().split('_').skip(1).map(camel_case).collect())
}

fn camel_case(word: &str) -> String {
    let word = word.to_lowercase();
    word[..1].to_uppercase() + &word[1..]
}

/// Returns the names of the roles that may make a call, in CamelCase. `admin` is one of them.
fn roles(method: &MethodDescriptor, access: &ExtensionDescriptor) -> Result<Vec<String>> {
    let options = method.options();
    let access = options.get_extension(access);
    let roles = access.as_message().and_then(|access| access.get_field_by_name("roles"));
    let roles = roles.as_deref().and_then(Value::as_list).unwrap_or_default().to_vec();
    let role_enum = method.parent_pool().get_enum_by_name("muster.operator.v1.Access.Role");
    let role_enum = role_enum.ok_or("no enum of roles")?;
    let mut names = Vec::new();
    for role in roles {
        let value = role.as_enum_number().and_then(|number| role_enum.get_value(number));
        let value = value.filter(|value| value.number() != 0).ok_or("unknown role")?;
        names.push(camel_case(value.name().trim_start_matches("ROLE_")));
    }
    if names.iter().any(|name| name == "Admin") {
        Ok(names)
    } else {
        let name = method.full_name();
        Err(format!("{name}: the option `access` must list ROLE_ADMIN and the other roles").into())
    }
}
