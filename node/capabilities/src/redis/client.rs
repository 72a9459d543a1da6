//! The address of a Redis or Valkey server, and one connection to it.

use std::sync::Arc;
use std::time::Duration;

use ::redis::aio::MultiplexedConnection;
use ::redis::{AsyncConnectionConfig, Cmd, ErrorKind, FromRedisValue, RedisConnectionInfo, RedisError};
use isopod_retry::chain;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use tokio_util::task::AbortOnDropHandle;
use url::Url;

use crate::context::{Pod, result_too_large};
use crate::network::{CONNECT_TIMEOUT, ResponseLimit, Socket, tls_config};
use crate::settings::{self, InvalidSetting, SecretData, invalid_key};

const DEFAULT_PORT: u16 = 6379;

/// The address and credentials of a server.
#[derive(Clone)]
pub struct Server {
    pub(super) host: String,
    pub(super) port: u16,
    tls: Option<Arc<ClientConfig>>,
    login: RedisConnectionInfo,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the server refused the login; check the user name and password")]
    Login,
    #[error("{code} {detail}")]
    Server { code: String, detail: String },
    #[error("unexpected type of reply")]
    Type,
    #[error("{0}")]
    Connection(String),
}

impl From<RedisError> for Failure {
    fn from(error: RedisError) -> Self {
        match (error.kind(), error.code()) {
            (ErrorKind::AuthenticationFailed, _) | (_, Some("NOAUTH" | "WRONGPASS")) => Self::Login,
            (_, Some(code)) => {
                Self::Server { code: code.to_owned(), detail: error.detail().unwrap_or_default().to_owned() }
            }
            (ErrorKind::UnexpectedReturnType, _) => Self::Type,
            _ => Self::Connection(format!("connection failed: {error}")),
        }
    }
}

impl Server {
    /// Reads a Secret with the key `url`, and optionally `username`, `password` and `ca.crt`.
    pub fn from_secret(data: &SecretData) -> Result<Self, String> {
        let mut server = Self::parse(settings::required(data, "url")?)?;
        if let Some(username) = settings::optional(data, "username")? {
            server.login = server.login.set_username(username);
        }
        if let Some(password) = settings::optional(data, "password")? {
            server.login = server.login.set_password(password);
        }
        if let Some(authority) = settings::optional(data, "ca.crt")? {
            let tls = server
                .tls
                .as_mut()
                .ok_or_else(|| invalid_key("ca.crt", "needs a url that starts with rediss://"))?;
            *tls = tls_config(Some(authority))?;
        }
        Ok(server)
    }

    pub(super) fn parse(address: &str) -> Result<Self, InvalidSetting> {
        let invalid = || InvalidSetting::RedisUrl;
        let url = Url::parse(settings::trim(address))
            .ok()
            .filter(|url| url.query().is_none())
            .ok_or_else(invalid)?;
        let tls = match url.scheme() {
            "redis" | "valkey" => None,
            "rediss" | "valkeys" => Some(tls_config(None)?),
            _ => return Err(invalid()),
        };
        let decode = |text| percent_decode_str(text).decode_utf8().map_err(|_| invalid());
        let mut login = RedisConnectionInfo::default().set_skip_set_lib_name();
        if !url.username().is_empty() {
            login = login.set_username(decode(url.username())?);
        }
        if let Some(password) = url.password() {
            login = login.set_password(decode(password)?);
        }
        if let database @ [_, ..] = url.path().trim_matches('/').as_bytes() {
            login = login.set_db(String::from_utf8_lossy(database).parse().map_err(|_| invalid())?);
        }
        let host = url.host_str().ok_or_else(invalid)?.to_owned();
        Ok(Self { host, port: url.port().unwrap_or(DEFAULT_PORT), tls, login })
    }

    pub(super) fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "rediss" } else { "redis" }
    }

    pub(crate) async fn connect(&self, pod: &dyn Pod) -> Result<Client, Failure> {
        let unreachable = |cause: &str| {
            let Self { host, port, .. } = self;
            Failure::Connection(format!("cannot connect to {host}:{port}: {cause}"))
        };
        let connecting = async {
            let socket = Socket::connect(pod, &self.host, self.port, self.tls.clone()).await;
            let limit = ResponseLimit::default();
            let socket = socket.map_err(|error| unreachable(&chain(&error)))?.limited(&limit);
            let config = AsyncConnectionConfig::new().set_response_timeout(None);
            let (connection, driver) =
                MultiplexedConnection::new_with_config(&self.login, socket, config).await?;
            Ok(Client { connection, limit, driver: AbortOnDropHandle::new(tokio::spawn(driver)) })
        };
        tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(connecting))
            .await
            .map_err(|_| unreachable("timed out"))?
    }
}

/// A connection on which commands are pipelined.
pub(crate) struct Client {
    connection: MultiplexedConnection,
    limit: ResponseLimit,
    driver: AbortOnDropHandle<()>,
}

impl Client {
    pub(crate) fn is_open(&self) -> bool {
        !self.driver.is_finished()
    }

    /// Runs a command once: it is never retried. A connection that fails or times out is closed.
    pub(crate) async fn call<T: FromRedisValue>(
        &self,
        command: &Cmd,
        timeout: Duration,
    ) -> Result<T, Failure> {
        let reply =
            match tokio::time::timeout(timeout, command.query_async(&mut self.connection.clone())).await {
                Ok(Err(_)) if self.limit.is_exceeded() => Err(Failure::Connection(result_too_large())),
                Ok(reply) => reply.map_err(Failure::from),
                Err(_) => Err(Failure::Connection(format!("no reply within {} s", timeout.as_secs()))),
            };
        match reply {
            Err(Failure::Connection(_)) => self.driver.abort(),
            _ => self.limit.reset(),
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_overrides_the_url_and_its_errors_show_no_value() {
        let read = |pairs: &[(&str, &str)]| {
            Server::from_secret(&pairs.iter().map(|&(key, value)| (key.into(), value.into())).collect())
        };
        let server =
            read(&[("url", "rediss://app%40shop:old@cache/3"), ("password", "\u{feff}new\r\n")]).unwrap();
        assert_eq!((server.scheme(), &*server.host, server.port), ("rediss", "cache", 6379));
        assert_eq!((server.login.username(), server.login.password()), (Some("app@shop"), Some("new")));
        for (pairs, expected) in [
            (&[("password", "hunter2")][..], "key \"url\" is missing"),
            (&[("url", "http://:hunter2@cache")], "must have the form"),
            (&[("url", "redis://:hunter2@cache/first")], "must have the form"),
            (&[("url", "redis://cache"), ("ca.crt", "hunter2")], "starts with rediss://"),
            (&[("url", "rediss://cache"), ("ca.crt", "hunter2")], "PEM format"),
        ] {
            let error = read(pairs).err().unwrap();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }
}
