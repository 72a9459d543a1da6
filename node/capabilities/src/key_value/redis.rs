//! A key-value store on Redis or Valkey. Keys and values are stored as they are, so other clients can share them.

use std::sync::Arc;
use std::time::Duration;

use ::redis::{Cmd, FromRedisValue, cmd};
use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Mutex;

use super::{Error, MAX_BATCH_KEYS, Page, Store, Swap};
use crate::context::Pod;
use crate::redis::{Client, Failure, Server};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Sets `KEYS[1]` to `ARGV[1]` if its value is `ARGV[2]`, or without that argument if it is missing. Returns whether it did,
/// and if not, the current value.
const COMPARE_AND_SWAP: &str = "\
    local current = redis.call('GET', KEYS[1]) \
    if current ~= (ARGV[2] or false) then return {0, current} end \
    redis.call('SET', KEYS[1], ARGV[1]) \
    return {1, false}";

/// All instances of a component share one connection, which is opened again after it fails.
pub(super) struct RedisStore {
    server: Server,
    pod: Arc<dyn Pod>,
    client: Mutex<Option<Arc<Client>>>,
}

impl RedisStore {
    pub(super) fn new(server: Server, pod: Arc<dyn Pod>) -> Self {
        Self { server, pod, client: Mutex::default() }
    }

    async fn client(&self) -> Result<Arc<Client>, Failure> {
        let waited = tokio::time::timeout(TIMEOUT, self.client.lock()).await;
        let mut client = waited.map_err(|_| Failure::Connection("timed out connecting".to_owned()))?;
        match client.as_ref().filter(|client| client.is_open()) {
            Some(open) => Ok(open.clone()),
            None => Ok(client.insert(Arc::new(self.server.connect(&*self.pod).await?)).clone()),
        }
    }

    async fn call<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Error> {
        Ok(self.client().await?.call(command, TIMEOUT).await?)
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let text = failure.to_string();
        match failure {
            Failure::Login => Self::Denied(format!("{text} in the store's Secret, then restart the pod")),
            Failure::Server { code, detail } => match code.as_str() {
                "NOPERM" => Self::Denied(text),
                "OOM" => Self::Full(format!("{text} Delete keys, or raise the server's maxmemory")),
                "ERR" if detail.contains("not an integer") || detail.contains("overflow") => {
                    Self::NotACounter
                }
                "ERR" | "WRONGTYPE" => Self::Invalid(text),
                _ => Self::Unavailable(text),
            },
            Failure::Type => Self::Invalid(text),
            Failure::Connection(_) => Self::Unavailable(text),
        }
    }
}

#[async_trait]
impl Store for RedisStore {
    async fn get(&self, key: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.call::<Option<Vec<u8>>>(cmd("GET").arg(key)).await?.map(Bytes::from))
    }

    async fn set(&self, key: &str, value: Bytes) -> Result<(), Error> {
        self.call(cmd("SET").arg(key).arg(&*value)).await
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        self.call(cmd("DEL").arg(key)).await
    }

    async fn exists(&self, key: &str) -> Result<bool, Error> {
        self.call(cmd("EXISTS").arg(key)).await
    }

    async fn list(&self, cursor: Option<&str>) -> Result<Page, Error> {
        let mut scan = cmd("SCAN");
        scan.arg(cursor.unwrap_or("0")).arg("COUNT").arg(MAX_BATCH_KEYS);
        let (next, keys): (String, Vec<Vec<u8>>) = self.call(&scan).await?;
        // Guests cannot address keys that are not UTF-8.
        let keys = keys.into_iter().filter_map(|key| String::from_utf8(key).ok()).collect();
        Ok(Page { keys, next: Some(next).filter(|next| next != "0") })
    }

    async fn get_many(&self, keys: &[String]) -> Result<Vec<Option<Bytes>>, Error> {
        let values: Vec<Option<Vec<u8>>> = self.call(cmd("MGET").arg(keys)).await?;
        Ok(values.into_iter().map(|value| value.map(Bytes::from)).collect())
    }

    async fn set_many(&self, entries: Vec<(String, Bytes)>) -> Result<(), Error> {
        let mut command = cmd("MSET");
        for (key, value) in entries {
            command.arg(key).arg(&*value);
        }
        self.call(&command).await
    }

    async fn delete_many(&self, keys: &[String]) -> Result<(), Error> {
        self.call(cmd("DEL").arg(keys)).await
    }

    async fn increment(&self, key: &str, delta: i64) -> Result<i64, Error> {
        self.call(cmd("INCRBY").arg(key).arg(delta)).await
    }

    async fn compare_and_swap(
        &self,
        key: &str,
        expected: Option<Bytes>,
        value: Bytes,
    ) -> Result<Swap, Error> {
        let mut script = cmd("EVAL");
        script.arg(COMPARE_AND_SWAP).arg(1).arg(key).arg(&*value).arg(expected.as_deref());
        let (is_done, current): (bool, Option<Vec<u8>>) = self.call(&script).await?;
        Ok(if is_done { Swap::Done } else { Swap::Conflict(current.map(Bytes::from)) })
    }
}
