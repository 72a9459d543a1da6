//! Wraps a core module that uses component interfaces, as wit-bindgen builds for `wasm32-wasip1`, into a component.
//! Plain preview-1 modules are not wrapped: they run on [`crate::wasi::preview1`].
//!
//! The preview-1 adapter reduces exit codes to success or failure, so a module's `proc_exit` import is first redirected
//! to `exit-with-code`, which has the same signature.

use std::borrow::Cow;

use isopod_spec::component::{Outline, WASI_VERSION};
use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME, WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER,
    WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER,
};
use wasm_encoder::reencode::{Reencode as _, RoundtripReencoder};
use wasm_encoder::{ImportSection, RawSection};
use wasmparser::{Parser, Payload};
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::Resolve;

/// Wraps a core module: one with `_start` becomes a command, others export what their embedded world says.
/// The error names what the module lacks.
pub(crate) fn componentize(module: &[u8], outline: &Outline) -> Result<Vec<u8>, String> {
    let adapter = if outline.exports.iter().any(|export| export == "_start") {
        WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER
    } else {
        WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER
    };
    let exits = outline.imports.iter().any(|import| {
        import.module == WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME && import.name.as_deref() == Some(PROC_EXIT)
    });
    let module = if exits { Cow::Owned(with_exit_codes(module)?) } else { Cow::Borrowed(module) };
    ComponentEncoder::default()
        .validate(true)
        .module(&module)
        .and_then(|encoder| encoder.adapter(WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME, adapter))
        .and_then(|mut encoder| encoder.encode())
        .map_err(|error| format!("{error:#}"))
}

const PROC_EXIT: &str = "proc_exit";
const EXIT_WITH_CODE: &str = "exit-with-code";

/// The module with `proc_exit` imported from the component interface, and that interface's type embedded.
fn with_exit_codes(module: &[u8]) -> Result<Vec<u8>, String> {
    let interface = format!("wasi:cli/exit@{WASI_VERSION}");
    let mut bytes = redirect_exit(module, &interface)?;
    let wit = format!(
        "package isopod:exit;
        world codes {{ import {interface}; }}
        package wasi:cli@{WASI_VERSION} {{
            @since(version = 0.2.0)
            interface exit {{
                @since(version = 0.2.0)
                exit: func(status: result);
                @since(version = 0.2.12)
                {EXIT_WITH_CODE}: func(status-code: u8);
            }}
        }}"
    );
    let mut resolve = Resolve::default();
    resolve
        .push_str("exit.wit", &wit)
        .and_then(|package| resolve.select_world(&[package], None))
        .and_then(|world| embed_component_metadata(&mut bytes, &resolve, world, StringEncoding::UTF8))
        .map_err(|error| format!("{error:#}"))?;
    Ok(bytes)
}

/// Copies a module, changing only the `proc_exit` import. Other sections are copied byte for byte, because debug info
/// uses offsets into the code section.
fn redirect_exit(module: &[u8], interface: &str) -> Result<Vec<u8>, String> {
    let mut copy = wasm_encoder::Module::new();
    for payload in Parser::new(0).parse_all(module) {
        match payload.map_err(|error| error.to_string())? {
            Payload::ImportSection(section) => {
                let mut imports = ImportSection::new();
                for import in section.into_imports() {
                    let import = import.map_err(|error| error.to_string())?;
                    let ty = RoundtripReencoder.entity_type(import.ty).map_err(|error| error.to_string())?;
                    match (import.module, import.name) {
                        (WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME, PROC_EXIT) => {
                            imports.import(interface, EXIT_WITH_CODE, ty)
                        }
                        (from, name) => imports.import(from, name, ty),
                    };
                }
                copy.section(&imports);
            }
            other => {
                if let Some((id, range)) = other.as_section() {
                    copy.section(&RawSection { id, data: &module[range] });
                }
            }
        }
    }
    Ok(copy.finish())
}
