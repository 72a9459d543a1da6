//! A SQLite connection that is safe to hand untrusted SQL: it touches one database, and its memory is bounded.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rusqlite::config::DbConfig;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::{Connection, ErrorCode, MAIN_DB, OpenFlags};
use tokio::runtime::Handle;

use super::{Error, other, vfs};
use crate::volume::{self, Missing, VolumePath};

/// How long a statement waits for another connection's write lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
/// The most that `PRAGMA busy_timeout` may set, since that wait cannot be interrupted.
const MAX_BUSY_MILLIS: u32 = 30_000;
const MAX_VALUE_BYTES: i32 = 16 << 20;
/// Temporary tables stay in memory, up to 64 MiB.
const SETUP: &str =
    "PRAGMA temp_store = MEMORY; PRAGMA temp.max_page_count = 16384; PRAGMA cell_size_check = ON";

/// Pragmas that may take an argument, and leave no state in the connection.
const STATELESS_PRAGMAS: &[&str] = &[
    "application_id",
    "foreign_key_check",
    "foreign_key_list",
    "incremental_vacuum",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "optimize",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
    "wal_checkpoint",
];
/// Pragmas that may change a setting of the connection.
const SESSION_PRAGMAS: &[&str] = &[
    "analysis_limit",
    "auto_vacuum",
    "automatic_index",
    "case_sensitive_like",
    "defer_foreign_keys",
    "encoding",
    "foreign_keys",
    "ignore_check_constraints",
    "journal_mode",
    "journal_size_limit",
    "legacy_alter_table",
    "query_only",
    "recursive_triggers",
    "secure_delete",
    "synchronous",
    "trusted_schema",
    "wal_autocheckpoint",
];

pub(super) struct Session {
    /// The connection, and the directory that its path refers to by descriptor. They are dropped in this order.
    open: Option<(Connection, OwnedFd)>,
    has_state: Arc<AtomicBool>,
}

impl Session {
    /// Blocks on the disk.
    pub(super) fn open(path: &VolumePath) -> Result<Self, Error> {
        let (directory, file) = volume::split(&path.relative);
        let directory = path.open_directory(directory, Missing::Create).map_err(other)?;
        // With the dot, the directory's name is not itself a link when SQLite opens it to sync it.
        let name = format!("/proc/self/fd/{}/./{file}", directory.as_raw_fd());
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
            | OpenFlags::SQLITE_OPEN_CREATE
            | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let unusable =
            || other(format!("cannot open {file:?}: it must be a writable file and not a symbolic link"));
        let mut connection =
            Connection::open_with_flags_and_vfs(name, flags, vfs::name()).map_err(|_| unusable())?;
        // A read-only connection would map the index of the write-ahead log from a file.
        if connection.is_readonly(MAIN_DB)? {
            return Err(unusable());
        }
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;
        // One for VACUUM.
        connection.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 1)?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        connection.execute_batch(SETUP)?;
        // In WAL mode readers do not wait for a writer. If the database is busy, the other connection or a later one
        // switches the mode.
        match connection.execute_batch("PRAGMA journal_mode = WAL") {
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => {}
            result => result?,
        }
        let has_state = Arc::new(AtomicBool::new(false));
        let flag = has_state.clone();
        connection.authorizer(Some(move |context: AuthContext<'_>| authorize(context, &flag)))?;
        Ok(Self { open: Some((connection, directory)), has_state })
    }

    pub(super) fn connection_mut(&mut self) -> &mut Connection {
        &mut self.open.as_mut().expect("the connection is taken only on drop").0
    }

    /// Whether another guest may use it: it has no transaction, temporary object or changed setting.
    pub(super) fn is_clean(&self) -> bool {
        let is_idle = self.open.as_ref().is_some_and(|(connection, _)| connection.is_autocommit());
        is_idle && !self.has_state.load(Ordering::Relaxed)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Closing may roll back or checkpoint.
        let open = self.open.take();
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(move || drop(open));
        }
    }
}

fn authorize(context: AuthContext<'_>, has_state: &AtomicBool) -> Authorization {
    let is_in = |names: &[&str], name: &str| names.iter().any(|known| known.eq_ignore_ascii_case(name));
    let leaves_state = match context.action {
        // VACUUM attaches a database without a name, which stays in memory.
        AuthAction::Attach { filename: "" } => true,
        // A file name that is not a literal arrives as an unknown action.
        AuthAction::Attach { .. } | AuthAction::Unknown { .. } => return Authorization::Deny,
        // The first takes a pointer as its argument.
        AuthAction::Function { function_name }
            if is_in(&["fts3_tokenizer", "load_extension"], function_name) =>
        {
            return Authorization::Deny;
        }
        AuthAction::Pragma { pragma_name: name, pragma_value: Some(value) }
            if !is_in(STATELESS_PRAGMAS, name) =>
        {
            let is_short_wait = is_in(&["busy_timeout"], name)
                && value.parse().is_ok_and(|millis: u32| millis <= MAX_BUSY_MILLIS);
            if !is_short_wait && !is_in(SESSION_PRAGMAS, name) {
                return Authorization::Deny;
            }
            true
        }
        _ => context.database_name == Some("temp"),
    };
    has_state.fetch_or(leaves_state, Ordering::Relaxed);
    Authorization::Allow
}
