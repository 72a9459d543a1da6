//! Compiling, caching and rejecting artifacts.

use std::pin::pin;
use std::time::Instant;

use super::*;

async fn refused(runtime: &Runtime, bytes: &[u8]) -> String {
    let digest = digest::Digest::of(bytes);
    let result = runtime.prepare(digest.as_str(), Bytes::copy_from_slice(bytes)).await;
    result.expect_err("it cannot run").to_string()
}

#[tokio::test]
async fn what_cannot_run_says_why() {
    let node = Node::with(|config| config.compile_bytes = 512 * 1024);
    let hello = wasm("hello");
    let mut damaged = hello.to_vec();
    damaged[hello.len() / 2..].fill(0);
    let cases: &[(&[u8], &str)] = &[
        (b"", "not a WebAssembly binary"),
        (b"FROM scratch\n", "not a WebAssembly binary"),
        (
            &hello[..hello.len() / 2],
            "invalid WebAssembly: corrupt WebAssembly binary: unexpected end-of-file",
        ),
        (&damaged, "invalid WebAssembly: "),
        // `(component)`
        (
            b"\0asm\x0d\0\x01\0",
            "the component has no entry point (wasi:http/incoming-handler@0.2, wasi:http/handler@0.3, wasi:cli/run@0.2 or @0.3, or _start in a core module); it exports nothing",
        ),
        // `(module)`: no command, and no world of its own
        (
            b"\0asm\x01\0\0\0",
            "the component has no entry point (wasi:http/incoming-handler@0.2, wasi:http/handler@0.3, wasi:cli/run@0.2 or @0.3, or _start in a core module); it exports nothing",
        ),
        (&[0; 1 << 20], "the artifact is 1048576 bytes; the limit is 524288"),
    ];
    for (bytes, expected) in cases {
        let message = refused(&node.runtime, bytes).await;
        assert!(message.starts_with(expected), "{message}");
    }
}

/// A stand-in for the compiler, with a 3 MiB limit.
fn compiler(program: &str, verb: &'static str) -> Option<Compiler> {
    Some(Compiler { program: program.into(), verb, memory: 3 << 20, environment: &[] })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compiler_that_takes_too_long_is_ended() {
    let node = Node::with(|config| {
        config.compiler = compiler("/bin/sleep", "1000");
        config.compile_time = Duration::from_millis(100);
        config.compile_parallel = 1;
    });
    // The second has to wait until the first has exited.
    for guest in ["hello", "unruly"] {
        assert_eq!(
            refused(&node.runtime, &wasm(guest)).await,
            "compilation exceeded its CPU time limit of 100ms; raise the node's --compile-cpu-seconds"
        );
    }
}

/// This runtime's only thread stays responsive while a compiler runs.
#[tokio::test]
async fn compiling_leaves_the_thread_that_serves_alone() {
    const TAKES: Duration = Duration::from_secs(1);
    // The second argument is 0, so it sleeps for one second, and exits without producing code.
    let slow = Compiler { memory: 0, ..compiler("/bin/sleep", "1").unwrap() };
    let node = Node::with(|config| config.compiler = Some(slow));
    let (hello, began) = (wasm("hello"), Instant::now());
    let mut compiling = pin!(refused(&node.runtime, &hello));
    let (mut is_over, mut longest_turn) = (false, Duration::ZERO);
    while !is_over {
        let turn = Instant::now();
        tokio::select! {
            _ = &mut compiling => is_over = true,
            () = tokio::time::sleep(Duration::from_millis(1)) => {}
        }
        longest_turn = longest_turn.max(turn.elapsed());
    }
    assert!(began.elapsed() >= TAKES, "the compiler ran");
    assert!(longest_turn < TAKES, "nothing else happened for {longest_turn:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compiler_that_fails_says_how() {
    for (program, verb, said) in [
        ("/bin/sleep", "x", "compilation failed (memory limit 3 MiB): /bin/sleep: invalid"),
        ("/nowhere", "x", "compilation failed (memory limit 3 MiB): failed to start the compiler: "),
    ] {
        let node = Node::with(|config| config.compiler = compiler(program, verb));
        let message = refused(&node.runtime, &wasm("hello")).await;
        assert!(message.starts_with(said), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_compiler_process_parses_an_artifact() {
    let node = Node::with(|config| config.compiler = compiler("/nowhere", "x"));
    for bytes in [&b"not WebAssembly"[..], &wasm("stranger"), &wasm("hello")[..100]] {
        let message = refused(&node.runtime, bytes).await;
        assert!(message.contains("failed to start the compiler"), "{message}");
    }
}

#[tokio::test]
async fn a_module_that_cannot_run_names_the_cause() {
    let node = Node::new();
    let fill = "(memory.fill (i32.const 0) (i32.const 0) (memory.size))";
    for (item, expected) in [
        ("(table 300000 funcref)", "a table has 300000 elements; the limit is 262144"),
        ("(memory 1 1 shared)", "build it without threads"),
        (r#"(import "wasi:io/poll@0.2.0" "poll" (func))"#, "wasi:io/poll"),
        (r#"(import "wasi_snapshot_preview1" "sock_open" (func))"#, "sock_open"),
        ("(memory i64 70000)", "exceeds the limit"),
        // The rewriting would add the function that this calls.
        (
            &format!("(memory 1) (func {fill} (call 2 (i32.const 0) (i32.const 0) (i32.const 0)))"),
            "unknown function 2",
        ),
    ] {
        let bytes = wat::parse_str(format!(r#"(module {item} (func (export "_start")))"#)).unwrap();
        let message = refused(&node.runtime, &bytes).await;
        assert!(message.contains(expected), "{item}: {message}");
    }
}

#[tokio::test]
async fn bytes_must_be_those_of_the_digest() {
    let node = Node::new();
    let expected = digest::Digest::of(b"other");
    let result = node.runtime.prepare(expected.as_str(), wasm("hello")).await;
    assert!(matches!(result, Err(PrepareError::DigestMismatch { .. })), "{result:?}");
    let result = node.runtime.prepare("sha256:../../etc", wasm("hello")).await;
    assert!(matches!(result, Err(PrepareError::BadDigest(_))), "{result:?}");
}

#[tokio::test]
async fn an_artifact_is_made_once_and_shared() {
    let node = Node::new();
    let (a, b) = tokio::join!(node.artifact("hello"), node.artifact("hello"));
    assert!(Arc::ptr_eq(&a, &b));
    assert_eq!(a.world(), World::Http);
    assert!(Arc::ptr_eq(&node.runtime.cached(a.digest()).unwrap(), &a));
    assert!(node.runtime.cached("sha256:none").is_none());
}

#[tokio::test]
async fn an_unused_artifact_is_unloaded_and_loads_again_without_compiling() {
    let node = Node::new();
    let artifact = node.artifact("hello").await;
    let digest = artifact.digest().to_owned();
    let stays = || {
        node.runtime.artifacts.unload_unused();
        node.runtime.cached(&digest).is_some()
    };
    assert!(stays() && stays() && stays());
    drop(artifact);
    assert_eq!([stays(), stays()], [true, false]);
    node.runtime.prepare(&digest, Bytes::new()).await.unwrap();
}

#[tokio::test]
async fn an_artifact_is_in_use_for_as_long_as_its_container_exists() {
    let node = Node::new();
    let container = node.start("hello", |_| ()).await;
    node.runtime.unload_idle();
    assert_eq!((node.runtime.in_use().len(), node.runtime.remove_unused().unwrap()), (1, 0));
    drop(container);
    node.runtime.unload_idle();
    assert_eq!((node.runtime.in_use().len(), node.runtime.stored_code().unwrap().len()), (0, 1));
}

#[tokio::test]
async fn a_runtime_started_again_finds_the_compiled_code() {
    let node = Node::new();
    let artifact = node.artifact("hello").await;
    let again =
        Runtime::new(Config { live_instances: 64, ..Config::new(node.dir.path().join("code")) }).unwrap();
    // The bytes are not read.
    let loaded = again.prepare(artifact.digest(), Bytes::new()).await.unwrap();
    assert_eq!(loaded.world(), World::Http);
    for (runtime, hits, misses) in [(&node.runtime, 0, 1), (&again, 1, 0)] {
        let mut registry = Registry::default();
        runtime.register_metrics(&mut registry);
        let metrics_text = isopod_node_pod::metrics::text(&[&registry]).unwrap();
        for line in [
            format!("isopod_runtime_code_cache_hits_total {hits}\n"),
            format!("isopod_runtime_code_cache_misses_total {misses}\n"),
            format!("isopod_runtime_compile_duration_seconds_count {misses}\n"),
        ] {
            assert!(metrics_text.contains(&line), "{line} in {metrics_text}");
        }
    }
    let spec = ContainerSpec {
        pod: pod(),
        name: "c".into(),
        artifact: loaded,
        args: vec![],
        env: vec![],
        shared_env: vec![],
        mounts: vec![],
        memory_limit_bytes: None,
        cpu_limit_millis: None,
        cpu_request_millis: None,
        config: vec![],
        ports: vec![],
        datagram_ports: vec![],
        instances: Instances::Fresh,
        logs: node.logs.open(&pod_ref(), "c", 0),
        standard: StdioOptions::default(),
    };
    let container = again.start(spec, node.network.clone()).unwrap();
    assert_eq!(get(&container, "/").await.unwrap().status(), 200);
}

#[tokio::test]
async fn a_core_module_with_an_embedded_world_is_wrapped() {
    let mut module =
        wat::parse_str(r#"(module (func (export "wasi:cli/run@0.2.0#run") (result i32) (i32.const 0)))"#)
            .unwrap();
    let mut resolve = wit_parser::Resolve::default();
    let wit = "package wasi:cli@0.2.0; interface run { run: func() -> result; } world app { export run; }";
    let package = resolve.push_str("app.wit", wit).unwrap();
    let world = resolve.select_world(&[package], None).unwrap();
    wit_component::embed_component_metadata(
        &mut module,
        &resolve,
        world,
        wit_component::StringEncoding::UTF8,
    )
    .unwrap();
    let digest = digest::Digest::of(&module);
    let artifact = Node::new().runtime.prepare(digest.as_str(), module.into()).await.unwrap();
    assert_eq!(artifact.world(), World::Command);
}
