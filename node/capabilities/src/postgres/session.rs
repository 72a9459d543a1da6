//! The address of a PostgreSQL server, and one session with it.

use std::io;
use std::sync::Arc;

use isopod_retry::{causes, chain};
use rustls::ClientConfig;
use tokio_postgres::config::Host;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{CancelToken, Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use super::Error;
use crate::context::{Pod, clean_up};
use crate::network::{CONNECT_TIMEOUT, ResponseLimit, Socket, tls_config};
use crate::settings::{self, InvalidSetting};

const DEFAULT_PORT: u16 = 5432;

/// `DISCARD ALL`, without dropping the client library's prepared statements. `BEGIN` avoids a warning in the server's log.
const RESET: &str = "BEGIN; ROLLBACK; CLOSE ALL; SET SESSION AUTHORIZATION DEFAULT; RESET ALL; UNLISTEN *; \
    SELECT pg_advisory_unlock_all(); DISCARD TEMP; DISCARD SEQUENCES";

type Tls = <MakeRustlsConnect as MakeTlsConnect<Socket>>::TlsConnect;

pub(super) struct Target {
    pub(super) host: String,
    pub(super) port: u16,
    config: Config,
    tls: Arc<ClientConfig>,
}

impl Target {
    pub(super) fn parse(address: &str, authority: Option<&str>) -> Result<Self, InvalidSetting> {
        // Certificates are always verified in full, and the parser does not know these modes.
        let address = settings::trim(address).replace("sslmode=verify-full", "sslmode=require");
        let address = address.replace("sslmode=verify-ca", "sslmode=require");
        // The parser's own errors may quote a part of the password.
        let config: Config = address.parse().map_err(|_| InvalidSetting::PostgresAddress)?;
        let ([Host::Tcp(host)], [], Some(_)) =
            (config.get_hosts(), config.get_hostaddrs(), config.get_user())
        else {
            return Err(InvalidSetting::PostgresAddress);
        };
        let (host, port) = (host.clone(), config.get_ports().first().copied().unwrap_or(DEFAULT_PORT));
        Ok(Self { host, port, config, tls: tls_config(authority)? })
    }

    async fn dial(&self, pod: &dyn Pod) -> io::Result<(Socket, Tls)> {
        let socket = Socket::connect(pod, &self.host, self.port, None).await?;
        let mut tls = MakeRustlsConnect::new(ClientConfig::clone(&self.tls));
        let tls = MakeTlsConnect::<Socket>::make_tls_connect(&mut tls, &self.host);
        Ok((socket, tls.map_err(io::Error::other)?))
    }

    pub(super) async fn connect(self, pod: Arc<dyn Pod>) -> Result<Session, Error> {
        let limit = ResponseLimit::default();
        let connecting = async {
            let (socket, tls) = self.dial(&*pod).await?;
            self.config.connect_raw(socket.limited(&limit), tls).await.map_err(io::Error::other)
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        let (client, connection) =
            connected.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| {
                let advice = "; pass the server's certificate authority, or set sslmode=disable";
                let advice = if is_invalid_certificate(&error) { advice } else { "" };
                Error::Connection(format!(
                    "cannot connect to {}:{}: {}{advice}",
                    self.host,
                    self.port,
                    chain(&error)
                ))
            })?;
        let driver = AbortOnDropHandle::new(tokio::spawn(async move { drop(connection.await) }));
        Ok(Session { client, limit, driver, target: Arc::new(self), pod })
    }

    async fn cancel(&self, pod: &dyn Pod, token: CancelToken) -> Option<()> {
        let (socket, tls) = self.dial(pod).await.ok()?;
        token.cancel_query_raw(socket, tls).await.ok()
    }
}

fn is_invalid_certificate(error: &io::Error) -> bool {
    // The `source` of an `io::Error` skips the error that it wraps.
    causes(error)
        .filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref::<rustls::Error>())
        .any(|error| matches!(error, rustls::Error::InvalidCertificate(_)))
}

pub(super) struct Session {
    pub(super) client: Client,
    pub(super) limit: ResponseLimit,
    driver: AbortOnDropHandle<()>,
    target: Arc<Target>,
    pod: Arc<dyn Pod>,
}

/// A statement in progress. Dropping it unfinished closes the session and cancels the statement on the server.
pub(super) struct Running<'a>(Option<&'a Session>);

impl Session {
    pub(super) fn is_open(&self) -> bool {
        !self.client.is_closed()
    }

    pub(super) fn begin_statement(&self) -> Running<'_> {
        self.limit.reset();
        Running(Some(self))
    }

    /// Removes all session state. Returns whether that worked.
    pub(super) async fn reset(&self) -> bool {
        self.limit.reset();
        matches!(tokio::time::timeout(CONNECT_TIMEOUT, self.client.batch_execute(RESET)).await, Ok(Ok(())))
    }
}

impl Running<'_> {
    pub(super) fn finish(mut self) {
        self.0 = None;
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let Some(session) = self.0.filter(|session| session.is_open()) else { return };
        session.driver.abort();
        let (target, pod, token) =
            (session.target.clone(), session.pod.clone(), session.client.cancel_token());
        clean_up(async move {
            let _ = tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(target.cancel(&*pod, token))).await;
        });
    }
}
