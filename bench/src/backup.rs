//! The cost of a backup: the time and memory of the commands, and write latency while one runs.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::json;

use crate::bench::Bench;
use crate::connection::{Connection, get, merge, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::load::Load;
use crate::process::{self, Cores, Server, command, directory};
use crate::smoke;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const OBJECT_BYTES: usize = 10 << 10;
/// 250 MiB in all.
const OBJECTS: usize = 25_600;
const WRITE_INTERVAL: Duration = Duration::from_millis(2);
const TIME: Duration = Duration::from_secs(4);

pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let (server, directory) = (Server::member(bench).await?, directory(&bench.dir)?);
    let endpoint = Endpoint::read(&server.banner.kubeconfig)?;
    let mut connection = Connection::open(&endpoint).await?;
    while connection.expect(get("/readyz")).await.is_err() {
        ensure!(server.started.elapsed().as_secs() < 60, "the API did not become ready");
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
    connection.expect(post(CONFIG_MAPS, json!({"metadata": {"name": "written"}}).to_string())).await?;
    std::fs::write(directory.path().join("passphrase"), "benchmark")?;
    let cli = Cli { bench, server: &server, directory: directory.path() };
    let object = |number: usize| {
        let data = json!({"value": "x".repeat(OBJECT_BYTES)});
        post(CONFIG_MAPS, json!({"metadata": {"name": format!("c{number}")}, "data": data}).to_string())
    };
    Load::connect(&endpoint, 16).await?.run(smoke::count(OBJECTS), object).await?;
    // The member compacts its log after such a load.
    tokio::time::sleep(smoke::time(TIME)).await;
    let (save, restore) = (cli.run("save file").await?, cli.run("restore file --data-dir restored").await?);
    std::fs::remove_dir_all(directory.path().join("restored"))?;
    let calm = writes(&mut connection, async {
        tokio::time::sleep(smoke::time(TIME)).await;
        Ok(())
    });
    let calm = calm.await?;
    let backups = async {
        let started = Instant::now();
        while started.elapsed() < smoke::time(TIME) {
            cli.run("save file").await?;
        }
        Ok(())
    };
    let during = Box::pin(writes(&mut connection, backups)).await?;
    Ok(vec![
        Figure::new("Save", save.seconds, Unit::Seconds),
        Figure::new("Restore", restore.seconds, Unit::Seconds),
        Figure::new("Peak memory of either command", save.mib.max(restore.mib), Unit::Mebibytes),
        Figure::new("Write during backups, p99", during.p99_ms(), Unit::Milliseconds)
            .baseline("no backup", calm.p99_ms()),
    ])
}

/// The latencies of one client's writes while `work` runs.
async fn writes(
    connection: &mut Connection,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Latencies> {
    let (is_done, mut durations) = (std::sync::atomic::AtomicBool::new(false), Vec::new());
    let client = async {
        while !is_done.load(std::sync::atomic::Ordering::Relaxed) {
            let (patch, started) = (json!({"data": {"count": durations.len().to_string()}}), Instant::now());
            connection.expect(merge(&format!("{CONFIG_MAPS}/written"), patch.to_string())).await?;
            durations.push(started.elapsed());
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
        anyhow::Ok(())
    };
    let work = async { work.await.inspect(|()| is_done.store(true, std::sync::atomic::Ordering::Relaxed)) };
    tokio::try_join!(client, work)?;
    Ok(Latencies::new(durations))
}

/// Runs `isopod backup` against a member.
struct Cli<'a> {
    bench: &'a Bench,
    server: &'a Server,
    directory: &'a Path,
}

/// The duration of a command, and its highest sampled memory.
struct Cost {
    seconds: f64,
    mib: f64,
}

impl Cli<'_> {
    async fn run(&self, line: &str) -> anyhow::Result<Cost> {
        let mut command = command(&self.bench.isopod, Cores::All);
        command.current_dir(self.directory).env("KUBECONFIG", &self.server.banner.kubeconfig);
        command.arg("backup").args(line.split(' ')).args(["--passphrase-file", "passphrase"]);
        let (started, mut child) = (Instant::now(), command.stderr(Stdio::piped()).spawn()?);
        let (id, mut mib) = (child.id().context("isopod has exited")?, 0.0_f64);
        while child.try_wait()?.is_none() {
            mib = mib.max(process::resident_mib(id).unwrap_or_default());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let (seconds, output) = (started.elapsed().as_secs_f64(), child.wait_with_output().await?);
        ensure!(output.status.success(), "isopod backup failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(Cost { seconds, mib })
    }
}
