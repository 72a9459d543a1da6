//! The cost of a backup: write latency while one runs, and the memory of the member and of the CLI at two sizes.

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
/// 25 MiB and 250 MiB.
const SIZES: [usize; 2] = [2560, 25_600];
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
    let (mut figures, mut created) = (Vec::new(), 0);
    for objects in SIZES {
        let (size, first) = (format!("{} MiB", (objects * OBJECT_BYTES) >> 20), created);
        created = smoke::count(objects);
        let object = move |number: usize| {
            let data = json!({"value": "x".repeat(OBJECT_BYTES)});
            post(
                CONFIG_MAPS,
                json!({"metadata": {"name": format!("c{}", first + number)}, "data": data}).to_string(),
            )
        };
        Load::connect(&endpoint, 16).await?.run(created - first, object).await?;
        // The member compacts its log after such a load.
        tokio::time::sleep(smoke::time(TIME)).await;
        figures.extend(cli.memory(&size).await?);
    }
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
    let p50 = Figure::new("Write during backups, p50", during.p50_ms(), Unit::Milliseconds);
    let p99 = Figure::new("Write during backups, p99", during.p99_ms(), Unit::Milliseconds);
    figures.extend([
        p50.baseline("no backup", calm.p50_ms()),
        p99.baseline("no backup", calm.p99_ms()).aim_ratio(2.0),
    ]);
    Ok(figures)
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

/// The duration of a command, and the highest sampled memory in MiB.
struct Cost {
    seconds: f64,
    own: f64,
    member: f64,
}

impl Cli<'_> {
    async fn run(&self, line: &str) -> anyhow::Result<Cost> {
        let mut command = command(&self.bench.isopod, Cores::All);
        command.current_dir(self.directory).env("KUBECONFIG", &self.server.banner.kubeconfig);
        command.arg("backup").args(line.split(' ')).args(["--passphrase-file", "passphrase"]);
        let (started, mut child) = (Instant::now(), command.stderr(Stdio::piped()).spawn()?);
        let (id, mut own, mut member) = (child.id().context("isopod has exited")?, 0.0_f64, 0.0_f64);
        while child.try_wait()?.is_none() {
            own = own.max(process::resident_mib(id).unwrap_or_default());
            member = member.max(self.server.resident_mib()?);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let (seconds, output) = (started.elapsed().as_secs_f64(), child.wait_with_output().await?);
        ensure!(output.status.success(), "isopod backup failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(Cost { seconds, own, member })
    }

    async fn memory(&self, size: &str) -> anyhow::Result<[Figure; 6]> {
        let before = self.server.resident_mib()?;
        let save = self.run("save file").await?;
        let verify = self.run("verify file").await?;
        let restore = self.run("restore file --data-dir restored").await?;
        std::fs::remove_dir_all(self.directory.join("restored"))?;
        let figure = |name: &str, value, unit| Figure::new(format!("{size}: {name}"), value, unit);
        Ok([
            figure("save", save.seconds, Unit::Seconds),
            figure("restore", restore.seconds, Unit::Seconds),
            figure("extra memory of the member", (save.member - before).max(0.0), Unit::Mebibytes),
            figure("memory of `save`", save.own, Unit::Mebibytes),
            figure("memory of `verify`", verify.own, Unit::Mebibytes),
            figure("memory of `restore`", restore.own, Unit::Mebibytes),
        ])
    }
}
