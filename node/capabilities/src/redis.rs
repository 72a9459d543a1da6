//! Spin's outbound Redis: connections to servers that a component names itself.

mod client;

use std::sync::Arc;
use std::time::Duration;

use ::redis::{Cmd, FromRedisValue, Value};
use tokio::sync::Mutex;

pub use self::client::Server;
pub(crate) use self::client::{Client, Failure};
use crate::context::Context;
use crate::pool::{Pool, Slot};

const MAX_CONNECTIONS: usize = 32;
/// Long enough for blocking commands such as `BLPOP`.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Commands that leave state in a connection, which is then closed instead of pooled.
const STATEFUL: &[&str] = &[
    "ASKING",
    "AUTH",
    "CLIENT",
    "HELLO",
    "MONITOR",
    "MULTI",
    "PSUBSCRIBE",
    "PSYNC",
    "QUIT",
    "READONLY",
    "REPLCONF",
    "RESET",
    "SCRIPT",
    "SELECT",
    "SSUBSCRIBE",
    "SUBSCRIBE",
    "SYNC",
    "WATCH",
];

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address is malformed, or the component may not connect to it.
    #[error("{0}")]
    InvalidAddress(String),
    /// The pool is exhausted.
    #[error("{0}")]
    TooManyConnections(String),
    /// The key or the reply has another type than the call expects.
    #[error("the value has the wrong type")]
    Type,
    /// The server returned an error, or did not respond.
    #[error("{0}")]
    Other(String),
}

/// One element of the flattened reply to [`Connection::execute`].
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// A missing element of an array.
    Nil,
    /// A status other than `OK`.
    Status(String),
    /// A number.
    Integer(i64),
    /// A string.
    Binary(Vec<u8>),
}

/// The connections of one component.
pub struct Servers {
    pool: Pool<Client>,
    context: Arc<Context>,
}

impl Servers {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { pool: Pool::new(MAX_CONNECTIONS), context }
    }

    /// Opens a connection to a `redis://` or `rediss://` URL.
    pub async fn open(&self, address: &str) -> Result<Connection, Error> {
        self.try_open(address).await.inspect_err(|error| self.context.report("Redis", error))
    }

    async fn try_open(&self, address: &str) -> Result<Connection, Error> {
        let server = Server::parse(address).map_err(|error| Error::InvalidAddress(error.into()))?;
        self.context.check_host(server.scheme(), &server.host, server.port).map_err(Error::InvalidAddress)?;
        let (slot, idle) =
            self.pool.acquire(address).await.map_err(|error| Error::TooManyConnections(error.to_string()))?;
        let client = match idle.filter(Client::is_open) {
            Some(client) => client,
            None => {
                server.connect(&*self.context.pod).await.map_err(|error| Error::Other(error.to_string()))?
            }
        };
        Ok(Connection {
            lease: Some((slot, client)),
            is_clean: Mutex::new(true),
            context: self.context.clone(),
        })
    }
}

/// A connection used exclusively by one guest.
pub struct Connection {
    lease: Option<(Slot<Client>, Client)>,
    /// Whether it has no session state and no command in progress. Locked during a command.
    is_clean: Mutex<bool>,
    context: Arc<Context>,
}

impl Connection {
    /// Runs `command` and converts its reply.
    pub async fn call<T: FromRedisValue>(&self, command: &str, arguments: &[Vec<u8>]) -> Result<T, Error> {
        let (_, client) = self.lease.as_ref().expect("the lease is taken only on drop");
        let mut is_clean = self.is_clean.lock().await;
        let was_clean = std::mem::replace(&mut *is_clean, false);
        let reply = client.call(Cmd::new().arg(command).arg(arguments), COMMAND_TIMEOUT).await;
        *is_clean = was_clean && !STATEFUL.iter().any(|stateful| stateful.eq_ignore_ascii_case(command));
        reply.map_err(|failure| match failure {
            Failure::Type => Error::Type,
            Failure::Server { ref code, .. } if code == "WRONGTYPE" => Error::Type,
            failure => {
                self.context.report("Redis", &failure);
                Error::Other(failure.to_string())
            }
        })
    }

    /// Runs any command. As in Spin, nested arrays are flattened.
    pub async fn execute(&self, command: &str, arguments: &[Vec<u8>]) -> Result<Vec<Reply>, Error> {
        let mut replies = Vec::new();
        flatten(self.call(command, arguments).await?, &mut replies)?;
        Ok(replies)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some((slot, client)) = self.lease.take().filter(|_| *self.is_clean.get_mut()) {
            slot.release(client);
        }
    }
}

fn flatten(value: Value, replies: &mut Vec<Reply>) -> Result<(), Error> {
    replies.push(match value {
        Value::Array(values) => return values.into_iter().try_for_each(|value| flatten(value, replies)),
        Value::Nil => Reply::Nil,
        Value::Okay => Reply::Status("OK".to_owned()),
        Value::SimpleString(status) => Reply::Status(status),
        Value::Int(number) => Reply::Integer(number),
        Value::BulkString(bytes) => Reply::Binary(bytes),
        _ => return Err(Error::Type),
    });
    Ok(())
}
