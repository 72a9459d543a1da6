//! SQLite databases on a pod's volumes.
//!
//! Statements run on blocking threads, and are interrupted when the caller cancels or they time out.

mod sandbox;
#[cfg(test)]
mod tests;
mod vfs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rusqlite::fallible_iterator::FallibleIterator as _;
pub use rusqlite::types::Value;
use rusqlite::types::ValueRef;
use rusqlite::{Batch, ErrorCode, Statement, params_from_iter};
use tokio::sync::{Mutex, Semaphore};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use self::sandbox::Session;
use crate::context::{Context, MAX_RESULT_BYTES, result_too_large};
use crate::pool::{Pool, Slot};
use crate::volume::VolumePath;

const MAX_CONNECTIONS: usize = 32;
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Instructions of SQLite's virtual machine between two checks for an interruption.
const CHECK_INTERVAL: i32 = 200;

/// Limits concurrent statements across all pods. The node needs the remaining blocking threads for its own file I/O.
static RUNNING: Semaphore = Semaphore::const_new(128);

/// Why a call failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The component has no database of this name.
    #[error(
        "no such database; name it in the pod's annotation isopod.dev/sqlite-databases, as NAME=/PATH on a volume"
    )]
    NoSuchDatabase,
    /// The volume has no space left.
    #[error("database is full; delete data, or enlarge the volume")]
    Full,
    /// The statement is wrong or violates a constraint. Not logged.
    #[error("{0}")]
    Statement(String),
    /// The file cannot be used, or a limit was reached.
    #[error("{0}")]
    Other(String),
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        let advice = match error.sqlite_error_code() {
            Some(ErrorCode::DiskFull) => return Self::Full,
            None | Some(ErrorCode::Unknown | ErrorCode::ConstraintViolation | ErrorCode::TypeMismatch) => {
                return Self::Statement(error.to_string());
            }
            Some(ErrorCode::AuthorizationForStatementDenied) => {
                "; ATTACH, VACUUM INTO and pragmas that change limits or file locations are not allowed"
            }
            Some(ErrorCode::OperationInterrupted) => {
                "; the statement was cancelled or ran for more than 60 s"
            }
            Some(ErrorCode::OutOfMemory) => {
                "; add an index, so that the query sorts or groups less in memory"
            }
            Some(ErrorCode::DatabaseBusy) => {
                "; keep transactions short, and open the file in no other process"
            }
            Some(_) => "",
        };
        Self::Other(format!("{error}{advice}"))
    }
}

/// The result of a statement.
#[derive(Debug, Default, PartialEq)]
pub struct Rows {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// The values of each row.
    pub rows: Vec<Vec<Value>>,
    /// The memory used by the rows.
    pub bytes: usize,
}

/// The databases of one component.
pub struct Databases {
    bound: BTreeMap<String, Result<VolumePath, String>>,
    pool: Pool<Session>,
    context: Arc<Context>,
}

impl Databases {
    pub(crate) fn new(bound: BTreeMap<String, Result<VolumePath, String>>, context: Arc<Context>) -> Self {
        Self { bound, pool: Pool::new(MAX_CONNECTIONS), context }
    }

    /// Opens a connection, and creates the database if it does not exist.
    pub async fn open(&self, name: &str) -> Result<Connection, Error> {
        self.try_open(name).await.inspect_err(|error| report(&self.context, name, error))
    }

    async fn try_open(&self, name: &str) -> Result<Connection, Error> {
        let path = self.bound.get(name).ok_or(Error::NoSuchDatabase)?.clone().map_err(Error::Other)?;
        let (slot, idle) = self.pool.acquire(name).await.map_err(other)?;
        let session = match idle {
            Some(session) => session,
            None => spawn_blocking(move || Session::open(&path)).await.map_err(other)??,
        };
        let lease = Lease { held: Some((slot, session)), last_insert_rowid: 0, changes: 0 };
        Ok(Connection {
            lease: Arc::new(Mutex::new(lease)),
            name: name.to_owned(),
            context: self.context.clone(),
        })
    }
}

/// A connection used exclusively by one guest. Dropping the last clone rolls back an open transaction.
#[derive(Clone)]
pub struct Connection {
    lease: Arc<Mutex<Lease>>,
    name: String,
    context: Arc<Context>,
}

struct Lease {
    held: Option<(Slot<Session>, Session)>,
    last_insert_rowid: i64,
    changes: u64,
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some((slot, session)) = self.held.take().filter(|(_, session)| session.is_clean()) {
            slot.release(session);
        }
    }
}

impl Connection {
    /// Runs the statements in `sql`, each with `parameters`, and returns the rows of the last.
    pub async fn execute(&self, sql: String, parameters: Vec<Value>) -> Result<Rows, Error> {
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let mut lease = self.lease.clone().lock_owned().await;
        let permit = RUNNING.acquire().await.map_err(other)?;
        let execute = move || {
            let _held_until_done = permit;
            lease.execute(&sql, &parameters, cancelled)
        };
        spawn_blocking(execute)
            .await
            .map_err(other)
            .flatten()
            .inspect_err(|error| report(&self.context, &self.name, error))
    }

    /// The row ID of the last row that this connection inserted.
    pub async fn last_insert_rowid(&self) -> i64 {
        self.lease.lock().await.last_insert_rowid
    }

    /// The number of rows that this connection's last `INSERT`, `UPDATE` or `DELETE` changed.
    pub async fn changes(&self) -> u64 {
        self.lease.lock().await.changes
    }
}

impl Lease {
    fn execute(
        &mut self,
        sql: &str,
        parameters: &[Value],
        cancelled: CancellationToken,
    ) -> Result<Rows, Error> {
        let (_, session) = self.held.as_mut().expect("the session is taken only on drop");
        let connection = session.connection_mut();
        let deadline = Instant::now() + STATEMENT_TIMEOUT;
        let must_stop = move || cancelled.is_cancelled() || Instant::now() > deadline;
        connection.progress_handler(CHECK_INTERVAL, Some(must_stop.clone()))?;
        // `Connection::prepare` recurses once for each statement in the text, so a long text would overflow the stack.
        let (mut batch, mut rows) = (Batch::new(connection, sql), Rows::default());
        while let Some(mut statement) = batch.next()? {
            if must_stop() {
                return Err(other("the statements were cancelled or ran for more than 60 s"));
            }
            rows = query(&mut statement, parameters)?;
            if !statement.readonly() {
                (self.last_insert_rowid, self.changes) =
                    (connection.last_insert_rowid(), connection.changes());
            }
        }
        Ok(rows)
    }
}

fn query(statement: &mut Statement<'_>, parameters: &[Value]) -> Result<Rows, Error> {
    let mut result = Rows::default();
    let mut rows = statement.query(params_from_iter(parameters))?;
    while let Some(row) = rows.next()? {
        let mut values = Vec::with_capacity(row.as_ref().column_count());
        result.bytes += size_of::<Vec<Value>>();
        for index in 0..row.as_ref().column_count() {
            let (value, length) = match row.get_ref(index)? {
                ValueRef::Null => (Value::Null, 0),
                ValueRef::Integer(number) => (Value::Integer(number), 0),
                ValueRef::Real(number) => (Value::Real(number), 0),
                ValueRef::Text(text) => (Value::Text(String::from_utf8_lossy(text).into_owned()), text.len()),
                ValueRef::Blob(blob) => (Value::Blob(blob.to_vec()), blob.len()),
            };
            result.bytes += size_of::<Value>() + length;
            if result.bytes > MAX_RESULT_BYTES {
                return Err(Error::Other(result_too_large()));
            }
            values.push(value);
        }
        result.rows.push(values);
    }
    drop(rows);
    result.columns = statement.column_names().map(str::to_owned).collect();
    Ok(result)
}

fn other(error: impl ToString) -> Error {
    Error::Other(error.to_string())
}

fn report(context: &Context, name: &str, error: &Error) {
    if !matches!(error, Error::Statement(_)) {
        context.report(format_args!("SQLite database {name:?}"), error);
    }
}
