//! Connections to the PostgreSQL servers that a component names, pooled for that component alone.

mod decode;
mod encode;
mod session;
mod value;

use std::sync::Arc;

use futures::TryStreamExt as _;
use tokio::sync::Mutex;
use tokio_postgres::Statement;
pub use tokio_postgres::error::DbError;

use self::decode::{Raw, ResultBudget};
use self::session::{Session, Target};
pub use self::value::{Column, DataType, Range, Value};
use crate::context::{Context, clean_up, result_too_large};
use crate::pool::{Pool, Slot};

/// Per component. PostgreSQL's default limit is 100 in total.
const MAX_CONNECTIONS: usize = 16;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no connection, or it was lost.
    #[error("{0}")]
    Connection(String),
    /// The parameters do not fit the statement.
    #[error("{0}")]
    Parameter(String),
    /// The server refused the statement. Not logged.
    #[error("{0}")]
    Database(Box<DbError>),
    /// A value of the result cannot be represented.
    #[error("{0}")]
    Conversion(String),
    /// The result exceeds [`crate::MAX_RESULT_BYTES`]. The connection is closed.
    #[error("{}", result_too_large())]
    TooLarge,
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        match error.as_db_error() {
            Some(error) => Self::Database(Box::new(error.clone())),
            None => Self::Connection(isopod_retry::chain(&error)),
        }
    }
}

/// The result of a query.
#[derive(Debug, Default)]
pub struct Rows {
    /// The columns, even if there are no rows.
    pub columns: Vec<Column>,
    /// The values of each row.
    pub rows: Vec<Vec<Value>>,
    /// The memory used by the rows.
    pub bytes: usize,
}

/// The connections of one component.
pub struct Servers {
    pool: Pool<Session>,
    context: Arc<Context>,
}

impl Servers {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { pool: Pool::new(MAX_CONNECTIONS), context }
    }

    /// Opens a connection. `address` is a URL or a list of `key=value`. With TLS the server is verified against `authority`
    /// (PEM), or else against the node's root certificates.
    pub async fn open(&self, address: &str, authority: Option<&str>) -> Result<Connection, Error> {
        self.try_open(address, authority).await.inspect_err(|error| self.context.report("PostgreSQL", error))
    }

    async fn try_open(&self, address: &str, authority: Option<&str>) -> Result<Connection, Error> {
        let key = format!("{address:?} {authority:?}");
        let (slot, idle) =
            self.pool.acquire(&key).await.map_err(|error| Error::Connection(error.to_string()))?;
        let session = match idle.filter(Session::is_open) {
            Some(session) => session,
            None => {
                let target =
                    Target::parse(address, authority).map_err(|error| Error::Connection(error.into()))?;
                self.context.check_host("postgres", &target.host, target.port).map_err(Error::Connection)?;
                Box::pin(target.connect(self.context.pod.clone())).await?
            }
        };
        Ok(Connection {
            lease: Some((slot, session)),
            statement_lock: Mutex::new(()),
            context: self.context.clone(),
        })
    }
}

/// A connection used exclusively by one guest. Dropping it rolls back an open transaction and resets the session.
pub struct Connection {
    lease: Option<(Slot<Session>, Session)>,
    /// Held during a statement.
    statement_lock: Mutex<()>,
    context: Arc<Context>,
}

impl Connection {
    /// Runs a statement, and returns its rows.
    pub async fn query(&self, sql: &str, parameters: &[Value]) -> Result<Rows, Error> {
        self.run(async {
            let statement = self.prepare(sql, parameters).await?;
            let columns = statement.columns().iter().map(Column::of).collect();
            let mut stream = Box::pin(self.session().client.query_raw(&statement, parameters).await?);
            let (mut rows, mut budget) = (Vec::new(), ResultBudget::default());
            while let Some(row) = stream.try_next().await? {
                budget.take(size_of::<Vec<Value>>())?;
                let values = row.columns().iter().enumerate();
                let values = values.map(|(index, column)| {
                    decode::value(column, row.try_get::<_, Raw<'_>>(index)?, &mut budget)
                });
                rows.push(values.collect::<Result<_, Error>>()?);
            }
            Ok(Rows { columns, rows, bytes: budget.used() })
        })
        .await
    }

    /// Runs a statement, and returns the number of rows that it affected.
    pub async fn execute(&self, sql: &str, parameters: &[Value]) -> Result<u64, Error> {
        self.run(async {
            let statement = self.prepare(sql, parameters).await?;
            Ok(self.session().client.execute_raw(&statement, parameters).await?)
        })
        .await
    }

    fn session(&self) -> &Session {
        &self.lease.as_ref().expect("the lease is taken only on drop").1
    }

    async fn prepare(&self, sql: &str, parameters: &[Value]) -> Result<Statement, Error> {
        let statement = self.session().client.prepare(sql).await?;
        match (statement.params().len(), parameters.len()) {
            (wanted, given) if wanted == given => Ok(statement),
            (wanted, given) => {
                Err(Error::Parameter(format!("statement takes {wanted} parameters, got {given}")))
            }
        }
    }

    /// Runs `work`. If it is dropped or stops in the middle of a response, the statement is cancelled and the session closed.
    async fn run<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let (_guard, session) = (self.statement_lock.lock().await, self.session());
        let statement = session.begin_statement();
        let result = match work.await {
            Err(Error::Connection(_)) if session.limit.is_exceeded() => Err(Error::TooLarge),
            result => result,
        };
        match &result {
            Err(error @ (Error::Connection(_) | Error::TooLarge)) => self.context.report("PostgreSQL", error),
            _ => statement.finish(),
        }
        result
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let Some((slot, session)) = self.lease.take() else { return };
        clean_up(async move {
            if session.reset().await {
                slot.release(session);
            }
        });
    }
}
