//! Queuing, cancelling and limiting the compiler subprocess, with shell scripts in its place.

use super::*;
use crate::compile::queue::SMALL_BYTES;

/// Hangs on a large artifact, after writing its process id to the file `pid`. Fails on a small one.
const HANGS_IF_LARGE: &str = r#"[ "$(wc -c)" -gt 100 ] || exit 3; echo $$ >"${0%/*}/pid"; exec sleep 1000"#;

fn node_with_compiler(script: &str, compile_time: Duration) -> (Node, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("compiler");
    std::fs::write(&path, script).unwrap();
    let verb = path.display().to_string().leak();
    let compiler = Some(Compiler { program: "/bin/sh".into(), verb, memory: 0, environment: &[] });
    let change = |config: &mut Config| {
        (config.compiler, config.compile_parallel, config.compile_time) = (compiler, 1, compile_time);
    };
    (Node::with(change), directory)
}

async fn prepare(runtime: Runtime, size: usize) -> PrepareError {
    let bytes = Bytes::from(vec![0; size]);
    runtime.prepare(digest::Digest::of(&bytes).as_str(), bytes).await.unwrap_err()
}

async fn eventually<T>(check: impl Fn() -> Option<T>) -> T {
    let found = async {
        loop {
            match check() {
                Some(found) => return found,
                None => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    tokio::time::timeout(DEADLINE, found).await.expect("it happens")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_artifact_passes_large_ones_and_a_compiler_ends_when_nobody_waits() {
    let (node, directory) = node_with_compiler(HANGS_IF_LARGE, DEADLINE);
    let pid = || std::fs::read_to_string(directory.path().join("pid")).ok()?.trim().parse::<u32>().ok();
    let first = tokio::spawn(prepare(node.runtime.clone(), SMALL_BYTES + 1));
    let first_pid = eventually(pid).await;
    let second = tokio::spawn(prepare(node.runtime.clone(), SMALL_BYTES + 2));

    let small = tokio::time::timeout(DEADLINE, prepare(node.runtime.clone(), 1)).await.expect("it passes");
    assert!(small.to_string().contains("exit status: 3"), "{small}");
    assert_eq!(pid(), Some(first_pid), "the second waits");

    first.abort();
    eventually(|| pid().filter(|pid| *pid != first_pid)).await;
    assert!(!Path::new(&format!("/proc/{first_pid}")).exists());
    second.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_is_on_cpu_time() {
    let limit = Duration::from_secs(1);
    let (waits, _directory) = node_with_compiler("sleep 2; exit 3", limit);
    assert!(matches!(prepare(waits.runtime.clone(), 1).await, PrepareError::CompilerFailed { .. }));
    let (reports_limit, _directory) = node_with_compiler("cat >/dev/null; ulimit -St >&2; exit 3", limit);
    assert!(prepare(reports_limit.runtime.clone(), 1).await.to_string().ends_with("exit status: 3, 1"));
    let (computes, _directory) = node_with_compiler("ulimit -c 0; while :; do :; done", limit);
    assert!(matches!(prepare(computes.runtime.clone(), 1).await, PrepareError::TimedOut(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compiler_that_runs_out_of_memory_is_retried_with_one_thread() {
    let script = r#"[ "$ISOPOD_COMPILER_THREADS" = 1 ] || kill -ABRT $$; exit 3"#;
    let (node, _directory) = node_with_compiler(&format!("ulimit -c 0; {script}"), DEADLINE);
    assert!(prepare(node.runtime.clone(), 1).await.to_string().contains("exit status: 3"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compiling_is_reported_once_also_for_an_artifact_that_is_rejected() {
    let node = Node::new();
    for (bytes, is_valid) in [(wasm("hello"), true), (Bytes::from("not WebAssembly"), false)] {
        for is_first in [true, false] {
            let (digest, mut is_reported) = (digest::Digest::of(&bytes), false);
            let result =
                node.runtime.prepare_with_progress(digest.as_str(), bytes.clone(), || is_reported = true);
            assert_eq!((result.await.is_ok(), is_reported), (is_valid, is_first));
        }
    }
}
