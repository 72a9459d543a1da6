//! `wasi:logging`: writes `LEVEL context: message` to the container's standard error.

use isopod_node_pod::logs::Stream;
use wasmtime::Result;
use wasmtime::component::Linker;

use self::wasi::logging::logging::{Host, Level};
use crate::wasi::guest::{Guest, HasGuest};

wasmtime::component::bindgen!({ path: "wit/logging.wit", imports: { default: async } });

pub(super) fn add_to_linker(linker: &mut Linker<Guest>) -> Result<()> {
    Imports::add_to_linker::<Guest, HasGuest>(linker, |guest| guest)
}

impl Host for Guest {
    async fn log(&mut self, level: Level, context: String, message: String) {
        let level = match level {
            Level::Trace => "TRACE",
            Level::Debug => "DEBUG",
            Level::Info => "INFO",
            Level::Warn => "WARN",
            Level::Error => "ERROR",
            Level::Critical => "CRITICAL",
        };
        let separator = if context.is_empty() { "" } else { ": " };
        let line = format!("{level} {context}{separator}{}\n", message.trim_end_matches('\n'));
        let logs = &self.grants.logs;
        let (mut writer, mut rest) = (logs.writer(Stream::Stderr), line.as_bytes());
        // As on standard error, a guest that logs faster than the log is written waits.
        while !rest.is_empty() {
            logs.has_room().await;
            rest = &rest[writer.write(rest)..];
        }
    }
}
