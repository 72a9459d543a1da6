//! The time to compile a JavaScript component, and then an edited build of it, which reuses the first one's functions.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, ensure};
use isopod_node::runtime::{Compiler, Config, Runtime};
use sha2::{Digest as _, Sha256};

use crate::bench::Bench;
use crate::figure::{Figure, Unit};
use crate::process::directory;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// A component
    first: PathBuf,
    /// Another build of it, after an edit
    edited: PathBuf,
}

pub(crate) async fn run(bench: &Bench, args: &Args) -> anyhow::Result<Vec<Figure>> {
    let work = directory(&bench.dir)?;
    // The same settings as on a node.
    let compiler = Compiler {
        program: bench.isopod.clone(),
        verb: "compile-for-node",
        memory: 2 << 30,
        environment: &[("MIMALLOC_ARENA_RESERVE", "0")],
    };
    let runtime = Runtime::new(Config { compiler: Some(compiler), ..Config::new(work.path().join("code")) })?;
    let (first, edited) = (seconds(&runtime, &args.first).await?, seconds(&runtime, &args.edited).await?);
    Ok(vec![
        Figure::new("Compile a JavaScript component", first, Unit::Seconds),
        Figure::new("Compile it after an edit", edited, Unit::Seconds).baseline("first build", first),
    ])
}

async fn seconds(runtime: &Runtime, file: &Path) -> anyhow::Result<f64> {
    let bytes = std::fs::read(file).with_context(|| format!("failed to read {}", file.display()))?;
    let hex: String = Sha256::digest(&bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    let digest = format!("sha256:{hex}");
    ensure!(runtime.cached(&digest).is_none(), "the two builds are identical");
    let start = Instant::now();
    runtime.prepare(&digest, bytes.into()).await?;
    Ok(start.elapsed().as_secs_f64())
}
