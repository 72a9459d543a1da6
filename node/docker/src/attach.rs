//! Connects clients to programs in a container, for `exec` and `attach`.

use std::pin::Pin;
use std::time::Duration;

use bollard::container::{AttachContainerResults, LogOutput};
use bollard::errors::Error as ApiError;
use bollard::exec::{StartExecOptions, StartExecResults};
use bollard::models::ExecConfig;
use bollard::query_parameters::{AttachContainerOptions, ResizeContainerTTYOptions, ResizeExecOptions};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt as _};
use isopod_node_pod::console::{Control, Input, Outcome, Program, Size, StreamOptions};
use isopod_node_pod::logs;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use crate::exec::ExecClient;
use crate::terminal::{self, PIECE_BYTES};
use crate::{Docker, error_message};

/// The key sequence that detaches from a container. The daemon holds back its first key until the next one arrives. The
/// default starts with ctrl-p, which shells use heavily; almost no program uses this one.
const DETACH_KEYS: &str = "ctrl-^,ctrl-_,ctrl-^,ctrl-_";
/// The daemon registers a program's start shortly after it responds, and its exit code shortly after its output ends.
/// Requests are attempted this many times, with delays that add up to a few seconds.
const ATTEMPTS: u32 = 24;

/// The daemon's ID for a program.
enum Name {
    /// An exec instance.
    Exec(String),
    /// The container's main process.
    Container(String),
}

struct Controls {
    docker: Docker,
    name: Name,
}

impl ExecClient {
    /// Runs an additional command in the container, connected to a client.
    pub(crate) async fn begin(&self, request: &StreamOptions) -> Result<Program, String> {
        let client = &self.docker.inner.client;
        let config = ExecConfig {
            attach_stdin: Some(request.stdin),
            attach_stdout: Some(request.stdout),
            attach_stderr: Some(request.stderr),
            tty: Some(request.tty),
            detach_keys: Some(DETACH_KEYS.to_owned()),
            cmd: Some(request.command.clone()),
            ..Default::default()
        };
        let id = client.create_exec(&self.container, config).await.map_err(|error| error_message(&error))?.id;
        if request.tty {
            let path = format!("/exec/{id}/start");
            let started = terminal::connect(&self.docker.inner.socket, &path, r#"{"Tty":true}"#).await;
            return Ok(self.program(started.map_err(|error| error_message(&error))?, Name::Exec(id)));
        }
        let options = StartExecOptions { detach: false, tty: false, output_capacity: Some(PIECE_BYTES) };
        let started = client.start_exec(&id, Some(options)).await.map_err(|error| error_message(&error))?;
        let StartExecResults::Attached { output, input } = started else {
            return Err("the Docker daemon did not attach to the command".to_owned());
        };
        Ok(self.program(AttachContainerResults { output, input }, Name::Exec(id)))
    }

    /// Connects a client to the container's main process.
    pub(crate) async fn attach(&self, request: &StreamOptions) -> Result<Program, String> {
        let attached = self.attached(request).await.map_err(|error| error_message(&error))?;
        Ok(self.program(attached, Name::Container(self.container.clone())))
    }

    async fn attached(&self, request: &StreamOptions) -> Result<AttachContainerResults, ApiError> {
        let (client, id) = (&self.docker.inner.client, &self.container);
        let (stdin, stdout, stderr) = (request.stdin, request.stdout, request.stderr || request.tty);
        // The container's configuration determines whether it has a TTY, regardless of what the client requests.
        let config = client.inspect_container(id, None).await?.config;
        if config.is_some_and(|config| config.tty == Some(true)) {
            let keys = utf8_percent_encode(DETACH_KEYS, NON_ALPHANUMERIC).to_string();
            let query = format!("stream=true&stdin={stdin}&stdout={stdout}&stderr={stderr}");
            let path = format!("/containers/{id}/attach?{query}&detachKeys={keys}");
            return terminal::connect(&self.docker.inner.socket, &path, "").await;
        }
        let options = AttachContainerOptions {
            stream: true,
            stdin,
            stdout,
            stderr,
            detach_keys: Some(DETACH_KEYS.to_owned()),
            ..Default::default()
        };
        client.attach_container(id, Some(options)).await
    }

    fn program(&self, attached: AttachContainerResults, name: Name) -> Program {
        let control = Box::new(Controls { docker: self.docker.clone(), name });
        Program { output: pieces(attached.output), input: Box::new(DaemonInput(attached.input)), control }
    }
}

fn pieces(
    output: impl Stream<Item = Result<LogOutput, ApiError>> + Send + 'static,
) -> BoxStream<'static, Result<(logs::Stream, Bytes), String>> {
    let pieces = output.map(|piece| match piece {
        Ok(LogOutput::StdErr { message }) => Ok((logs::Stream::Stderr, message)),
        Ok(LogOutput::StdOut { message } | LogOutput::StdIn { message } | LogOutput::Console { message }) => {
            Ok((logs::Stream::Stdout, message))
        }
        Err(error) => Err(error_message(&error)),
    });
    pieces.boxed()
}

/// The write half of the connection to the daemon: the program's standard input.
struct DaemonInput(Pin<Box<dyn AsyncWrite + Send>>);

impl Input for DaemonInput {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, ()> {
        async move {
            // A program may close its input and keep running.
            if self.0.write_all(&bytes).await.is_ok() {
                self.0.flush().await.ok();
            }
        }
        .boxed()
    }

    fn end(&mut self) -> BoxFuture<'_, ()> {
        async { drop(self.0.shutdown().await) }.boxed()
    }
}

impl Control for Controls {
    fn resize(&self, Size { width, height }: Size) -> BoxFuture<'_, ()> {
        let (w, h) = (i32::from(width), i32::from(height));
        async move {
            for attempt in 1..=ATTEMPTS {
                let client = &self.docker.inner.client;
                let resized = match &self.name {
                    Name::Exec(id) => client.resize_exec(id, ResizeExecOptions { w, h }).await,
                    Name::Container(id) => {
                        client.resize_container_tty(id, ResizeContainerTTYOptions { w, h }).await
                    }
                };
                match resized {
                    Ok(()) => return,
                    Err(error) => tracing::trace!(%error, "failed to resize terminal; retrying"),
                }
                back_off(attempt).await;
            }
        }
        .boxed()
    }

    fn end(&self) -> BoxFuture<'_, Outcome> {
        async move {
            let Name::Exec(id) = &self.name else { return Outcome::Done };
            for attempt in 1..=ATTEMPTS {
                match self.docker.inner.client.inspect_exec(id).await {
                    Err(error) => return Outcome::Failed(error_message(&error)),
                    Ok(ended) => match ended.exit_code.filter(|_| ended.running != Some(true)) {
                        Some(0) => return Outcome::Done,
                        Some(code) => return Outcome::Exited(code),
                        None => back_off(attempt).await,
                    },
                }
            }
            Outcome::Failed("the Docker daemon did not report the command's exit code".to_owned())
        }
        .boxed()
    }
}

async fn back_off(attempt: u32) {
    tokio::time::sleep(Duration::from_millis(u64::from(attempt) * 10)).await;
}
