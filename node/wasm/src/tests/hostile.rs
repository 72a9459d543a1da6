//! Tests with hostile guests.

use std::sync::atomic::{AtomicU64, Ordering};

use wasm_encoder::{
    CodeSection, EntityType, ExportKind, ExportSection, Function, FunctionSection, ImportSection,
    MemorySection, MemoryType, Module, RefType, TableSection, TableType, TypeSection, ValType,
};

use super::*;
use crate::scheduling::thread_cpu_time;

/// A core module whose `_start` grows a table by 1024 elements until that is denied, then traps.
fn table_grower() -> Vec<u8> {
    let mut types = TypeSection::new();
    types.ty().function([], []);
    types.ty().function([ValType::I32], []);
    let mut imports = ImportSection::new();
    imports.import("wasi_snapshot_preview1", "proc_exit", EntityType::Function(1));
    let mut functions = FunctionSection::new();
    functions.function(0);
    let mut tables = TableSection::new();
    let element_type = RefType::FUNCREF;
    tables.table(TableType { element_type, minimum: 0, maximum: None, table64: false, shared: false });
    let mut memories = MemorySection::new();
    memories.memory(MemoryType {
        minimum: 1,
        maximum: None,
        memory64: false,
        shared: false,
        page_size_log2: None,
    });
    let mut exports = ExportSection::new();
    exports.export("_start", ExportKind::Func, 1).export("memory", ExportKind::Memory, 0);
    let mut start = Function::new([]);
    start
        .instructions()
        .loop_(wasm_encoder::BlockType::Empty)
        .ref_null(wasm_encoder::HeapType::FUNC)
        .i32_const(1024)
        .table_grow(0)
        .i32_const(-1)
        .i32_ne()
        .br_if(0)
        .end()
        .unreachable()
        .end();
    let mut code = CodeSection::new();
    code.function(&start);
    let mut module = Module::new();
    module.section(&types).section(&imports).section(&functions).section(&tables).section(&memories);
    module.section(&exports).section(&code);
    module.finish()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_count_against_the_limit_of_memory() {
    let node = Node::new();
    let bytes = table_grower();
    let digest = digest::Digest::of(&bytes);
    let artifact = node.runtime.prepare(digest.as_str(), bytes.into()).await.unwrap();
    let ends = [(Some(200 << 10), (137, Reason::OomKilled)), (None, (134, Reason::Error))];
    for (memory_limit_bytes, expected) in ends {
        let container = node
            .start("tool", |spec| {
                spec.artifact = artifact.clone();
                spec.memory_limit_bytes = memory_limit_bytes;
            })
            .await;
        let (code, reason, message) = end(&container).await;
        assert_eq!((code, reason), expected, "{message}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn growth_that_fails_takes_nothing_off_the_account() {
    // Grows by 4 MiB eight times, each followed by growth beyond the maximum of its memory and its table.
    let text = r#"(module
        (import "wasi_snapshot_preview1" "proc_exit" (func (param i32)))
        (memory (export "memory") 1)
        (table i64 1 funcref)
        (func (export "_start") (local $rounds i32)
          (loop $again
            (if (i32.eq (memory.grow (i32.const 64)) (i32.const -1)) (then unreachable))
            (drop (table.grow (ref.null func) (i64.const -1)))
            (drop (memory.grow (i32.const 65536)))
            (br_if $again (i32.lt_u (local.tee $rounds (i32.add (local.get $rounds) (i32.const 1))) (i32.const 8))))))"#;
    let (code, reason, message) = end_within_16_mib(text).await;
    assert_eq!((code, reason), (137, Reason::OomKilled), "{message}");
}

/// A node whose epoch thread never runs.
fn never_interrupting() -> Node {
    let node = Node::new();
    node.runtime.host.scheduler.stop_epochs();
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_caller_of_a_guest_that_lost_its_handles_gets_the_reason() {
    let node = never_interrupting();
    let container = node.start("unruly", |spec| spec.memory_limit_bytes = Some(16 << 20)).await;
    // Later requests run in the background, concurrently with the caller.
    for _ in 0..20 {
        let error = get(&container, "/hoard").await.expect_err("it fails").to_string();
        assert!(error.contains("out of memory: the instance's HTTP headers and buffered bodies"), "{error}");
    }
    assert_eq!(container.traps().borrow().out_of_memory, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_host_holds_is_counted_though_the_guest_is_never_interrupted() {
    // A new request, whose method is 1 MiB long; 300 times without a loop.
    let hand_over =
        "(drop (call $name (call $request (call $fields)) (i32.const 9) (i32.const 0) (i32.const 0x100000)))";
    let text = format!(
        r#"(component
        (import "wasi:http/types@0.2.12" (instance $http
          (export "fields" (type $fields (sub resource)))
          (export "outgoing-request" (type $request (sub resource)))
          (type $any (variant (case "get") (case "head") (case "post") (case "put") (case "delete") (case "connect")
            (case "options") (case "trace") (case "patch") (case "other" string)))
          (export "method" (type $method (eq $any)))
          (export "[constructor]fields" (func (result (own $fields))))
          (export "[constructor]outgoing-request" (func (param "headers" (own $fields)) (result (own $request))))
          (export "[method]outgoing-request.set-method"
            (func (param "self" (borrow $request)) (param "method" $method) (result (result))))))
        (core module $memory (memory (export "memory") 16))
        (core instance $memory (instantiate $memory))
        (alias core export $memory "memory" (core memory $bytes))
        (core func $fields (canon lower (func $http "[constructor]fields")))
        (core func $request (canon lower (func $http "[constructor]outgoing-request")))
        (core func $name (canon lower (func $http "[method]outgoing-request.set-method") (memory $bytes)))
        (core module $main
          (import "" "memory" (memory 16))
          (import "" "fields" (func $fields (result i32)))
          (import "" "request" (func $request (param i32) (result i32)))
          (import "" "name" (func $name (param i32 i32 i32 i32) (result i32)))
          (func (export "run") (result i32)
            (memory.fill (i32.const 0) (i32.const 65) (i32.const 0x100000)) {} (i32.const 0)))
        (core instance $main (instantiate $main (with "" (instance (export "memory" (memory $bytes))
          (export "fields" (func $fields)) (export "request" (func $request)) (export "name" (func $name))))))
        (func $run (result (result)) (canon lift (core func $main "run")))
        (instance $command (export "run" (func $run)))
        (export "wasi:cli/run@0.2.12" (instance $command)))"#,
        hand_over.repeat(300)
    );
    let node = never_interrupting();
    let (code, reason, message) = end(&within_16_mib(&node, &text).await).await;
    assert_eq!((code, reason), (137, Reason::OomKilled), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_instances_write_to_the_memory_that_they_begin_with_counts_for_all_of_them() {
    let node = Node::new();
    let kept = Instances::Reused(Reuse { requests: 10, at_a_time: 1, idle: DEADLINE });
    // 12 MiB, either as initial memory or grown from zero in one step.
    for (first, instances) in [(192, Instances::Fresh), (0, Instances::Fresh), (192, kept)] {
        let text = format!(
            r#"(component
            (import "wasi:http/types@0.2.0" (instance $types
              (export "incoming-request" (type (sub resource))) (export "response-outparam" (type (sub resource)))))
            (alias export $types "incoming-request" (type $request))
            (alias export $types "response-outparam" (type $answer))
            (core module $main (memory {first})
              (func (export "handle") (param i32 i32)
                (drop (memory.grow (i32.const {})))
                (memory.fill (i32.const 0) (i32.const 1) (i32.const 0xc00000))
                (loop (br 0))))
            (core instance $main (instantiate $main))
            (func $handle (param "request" (own $request)) (param "response-out" (own $answer))
              (canon lift (core func $main "handle")))
            (instance $handler (export "handle" (func $handle)))
            (export "wasi:http/incoming-handler@0.2.0" (instance $handler)))"#,
            192 - first
        );
        let bytes = wat::parse_str(text).unwrap();
        let artifact = node.runtime.prepare(digest::Digest::of(&bytes).as_str(), bytes.into()).await.unwrap();
        let change = |spec: &mut ContainerSpec| {
            (spec.artifact, spec.instances, spec.memory_limit_bytes) = (artifact, instances, Some(16 << 20));
        };
        let container = node.start("hello", change).await;
        let requests = (0..8).map(|_| Box::pin(get(&container, "/")));
        let (ended, ..) = futures::future::select_all(requests).await;
        let Err(CallError::Trap(message)) = ended else { panic!("none ends by itself") };
        assert!(message.starts_with("out of memory: the container's instances"), "{message}");
    }
}

/// Runs a command in the text format with a 16 MiB limit and returns how it exits.
pub(super) async fn end_within_16_mib(text: &str) -> (i32, Reason, String) {
    end(&within_16_mib(&Node::new(), text).await).await
}

async fn within_16_mib(node: &Node, text: &str) -> Container {
    node.start_text(text, |spec| spec.memory_limit_bytes = Some(16 << 20)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn headers_that_a_guest_takes_out_again_do_not_stay_with_the_host() {
    // 1,000 sets that each held 3,200 values of one name: 220 MB if their capacity were retained.
    let node = Node::new();
    let (name, answer) = ("(local.get $set) (i32.const 0) (i32.const 1)", "(i32.const 16)");
    let delete = format!("(call $delete {name} {answer})");
    let replace = format!("(call $set {name} (i32.const 1024) (i32.const 1) {answer})");
    for version in ["0.2.12", "0.3.0"] {
        for taking in [&delete, &replace] {
            let more = if version == "0.3.0" {
                r#"(case "size-exceeded") (case "other" (option string))"#
            } else {
                ""
            };
            let text = include_str!("fields.wat").replace("VERSION", version).replace("MORE", more);
            let before = resident_bytes();
            let container = within_16_mib(&node, &text.replace("TAKING", taking)).await;
            let is_done = async {
                while container.meter().counts().working_set_bytes < 4 << 20 {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::select! {
                () = is_done => {}
                ended = end(&container) => panic!("{version} {taking}: {ended:?}"),
            }
            let grown = resident_bytes().saturating_sub(before);
            assert!(grown < 100 << 20, "{version} {taking}: {grown} bytes");
            container.stop(Duration::ZERO).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_that_wait_in_requests_count_against_the_limit_of_memory() {
    // Holds `count` requests whose bodies it has dropped, and then keeps running.
    let keeping = |count: u32| {
        format!(
            r#"(component
            (import "wasi:http/types@0.2.12" (instance $http
              (export "fields" (type $fields (sub resource)))
              (export "outgoing-request" (type $request (sub resource)))
              (export "outgoing-body" (type $body (sub resource)))
              (export "[constructor]fields" (func (result (own $fields))))
              (export "[constructor]outgoing-request" (func (param "headers" (own $fields)) (result (own $request))))
              (export "[method]outgoing-request.body" (func (param "self" (borrow $request)) (result (result (own $body)))))))
            (alias export $http "outgoing-body" (type $body))
            (core module $memory (memory (export "memory") 1))
            (core instance $memory (instantiate $memory))
            (alias core export $memory "memory" (core memory $bytes))
            (core func $fields (canon lower (func $http "[constructor]fields")))
            (core func $request (canon lower (func $http "[constructor]outgoing-request")))
            (core func $body (canon lower (func $http "[method]outgoing-request.body") (memory $bytes)))
            (core func $drop (canon resource.drop $body))
            (core module $main
              (import "" "memory" (memory 1))
              (import "" "fields" (func $fields (result i32)))
              (import "" "request" (func $request (param i32) (result i32)))
              (import "" "body" (func $body (param i32 i32)))
              (import "" "drop" (func $drop (param i32)))
              (func (export "run") (result i32) (local $rounds i32)
                (loop $again
                  (if (i32.lt_u (local.get $rounds) (i32.const {count})) (then
                    (call $body (call $request (call $fields)) (i32.const 0))
                    (call $drop (i32.load (i32.const 4)))))
                  (br_if $again (i32.lt_u (local.tee $rounds (i32.add (local.get $rounds) (i32.const 1))) (i32.const 0x40000000))))
                (i32.const 0)))
            (core instance $main (instantiate $main (with "" (instance (export "memory" (memory $bytes))
              (export "fields" (func $fields)) (export "request" (func $request)) (export "body" (func $body))
              (export "drop" (func $drop))))))
            (func $run (result (result)) (canon lift (core func $main "run")))
            (instance $command (export "run" (func $run)))
            (export "wasi:cli/run@0.2.12" (instance $command)))"#
        )
    };
    for (count, expected) in [(40, (0, Reason::Completed)), (50, (137, Reason::OomKilled))] {
        let (code, reason, message) = end_within_16_mib(&keeping(count)).await;
        assert_eq!((code, reason), expected, "{count}: {message}");
    }
}

/// The test's only thread is the serving thread.
#[tokio::test]
async fn a_long_stream_from_a_guest_to_itself_is_not_copied_by_a_thread_that_serves() {
    // 128 MiB from one half of its memory to the other.
    let text = r#"(component
        (type $bytes (stream u8))
        (core module $memory (memory (export "memory") 4096))
        (core instance $memory (instantiate $memory))
        (alias core export $memory "memory" (core memory $all))
        (core func $new (canon stream.new $bytes))
        (core func $read (canon stream.read $bytes async (memory $all)))
        (core func $write (canon stream.write $bytes async (memory $all)))
        (core module $main
          (import "" "new" (func $new (result i64)))
          (import "" "read" (func $read (param i32 i32 i32) (result i32)))
          (import "" "write" (func $write (param i32 i32 i32) (result i32)))
          (func (export "run") (result i32) (local $ends i64)
            (drop (call $read (i32.wrap_i64 (local.tee $ends (call $new))) (i32.const 0) (i32.const 0x8000000)))
            (i32.ne (i32.const 0x80000000) (call $write (i32.wrap_i64 (i64.shr_u (local.get $ends) (i64.const 32)))
              (i32.const 0x8000000) (i32.const 0x8000000)))))
        (core instance $main (instantiate $main (with "" (instance
          (export "new" (func $new)) (export "read" (func $read)) (export "write" (func $write))))))
        (func $run (result (result)) (canon lift (core func $main "run")))
        (instance $command (export "run" (func $run)))
        (export "wasi:cli/run@0.2.12" (instance $command)))"#;
    let (node, bytes) = (Node::new(), wat::parse_str(text).unwrap());
    let artifact = node.runtime.prepare(digest::Digest::of(&bytes).as_str(), bytes.into()).await.unwrap();
    let serving = thread_cpu_time();
    let container = node.start("tool", |spec| spec.artifact = artifact).await;
    let (code, _, message) = end(&container).await;
    assert_eq!(code, 0, "{message}");
    let (here, in_all) = (thread_cpu_time() - serving, container.meter().counts().cpu);
    assert!(here < in_all / 2, "{here:?} of {in_all:?}");
}

/// The test's only thread is the serving thread.
#[tokio::test]
async fn a_long_string_between_the_parts_of_a_component_is_not_copied_by_a_thread_that_serves() {
    let node = Node::new();
    // 128 MiB.
    let text = include_str!("../../../../tests/guests/parts.wat");
    let text = text.replace("16384", "2048").replace("0x40000000", "0x8000000");
    let for_wasi_3 =
        text.replace("(component $taker", "(component $taker (core func (canon waitable-set.new))");
    let kept = Instances::Reused(Reuse { requests: 10, at_a_time: 1, idle: DEADLINE });
    for (text, instances) in [(&text, Instances::Fresh), (&text, kept), (&for_wasi_3, Instances::Fresh)] {
        let bytes = wat::parse_str(text).unwrap();
        let artifact = node.runtime.prepare(digest::Digest::of(&bytes).as_str(), bytes.into()).await.unwrap();
        let container =
            node.start("hello", |spec| (spec.artifact, spec.instances) = (artifact, instances)).await;
        let serving = thread_cpu_time();
        let Err(CallError::Trap(message)) = get(&container, "/").await else { panic!("it traps at its end") };
        assert!(message.contains("unreachable"), "{message}");
        let (here, in_all) = (thread_cpu_time() - serving, container.meter().counts().cpu);
        assert!(here < in_all / 2, "{here:?} of {in_all:?} with {instances:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_storm_of_requests_is_held_to_the_handles_of_an_instance() {
    // The first storm fits in the instances and in one caller's share, so none of its requests can time out waiting.
    let node = Node::with(|config| config.live_instances = 1000);
    let front = node.start("unruly", |_| ()).await;
    let back = node.start("hello", |_| ()).await;
    node.network.hosts.lock().unwrap().insert("back.ns".into(), back.handler().unwrap());
    assert_eq!(text(get(&front, "/storm?400").await.unwrap()).await, "400 answered\n");
    let Err(CallError::Trap(message)) = get(&front, "/storm?20000").await else { panic!("it is refused") };
    assert!(message.contains("resource table has no free keys"), "{message}");
    for container in [&back, &front] {
        // On a slow machine, releasing the earlier requests takes seconds, and a request waits at most two.
        let answered =
            async { while !get(container, "/").await.is_ok_and(|response| response.status() == 200) {} };
        tokio::time::timeout(DEADLINE, answered).await.expect("it answers again");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_storm_of_requests_leaves_room_for_other_callers() {
    let node = Node::with(|config| config.live_instances = 1000);
    let container = node.start("unruly", |_| ()).await;
    // More requests than a container admits. Each waits for a body that never arrives.
    let stalled = |_| {
        let body = http_body_util::StreamBody::new(futures::stream::pending()).boxed_unsync();
        container.handler().unwrap().call(Caller { addr: pod().addr }, request("/after?0", body))
    };
    let mut storm: Vec<_> = (0..600).map(stalled).collect();
    for call in &mut storm {
        assert!(futures::FutureExt::now_or_never(call).is_none());
    }
    assert_eq!(get(&container, "/request").await.expect("others are not crowded out").status(), 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trailers_pass_both_ways() {
    let node = Node::new();
    let container = node.start("unruly", |_| ()).await;
    let mut trailers = ::http::HeaderMap::new();
    trailers.insert("x-sum", "7".parse().unwrap());
    let body = full_body("12345").with_trailers(std::future::ready(Some(Ok(trailers)))).boxed_unsync();
    let response = ask(&container, request("/trailers", body)).await.unwrap();
    let collected = tokio::time::timeout(DEADLINE, response.into_body().collect()).await.unwrap().unwrap();
    assert_eq!(collected.trailers().unwrap()["x-told"], "5 x-sum=7");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_body_streams_through_a_pod_without_staying_in_it() {
    echo("unruly", 256 << 20).await;
}

/// Fails if the body is buffered in memory while it passes through `guest`.
pub(super) async fn echo(guest: &'static str, bytes: u64) {
    let node = Node::new();
    let container = node.start(guest, |_| ()).await;
    let piece = Bytes::from(vec![b'x'; 64 << 10]);
    let sent = Arc::new(AtomicU64::new(0));
    let counter = sent.clone();
    let pieces = (0..bytes / piece.len() as u64).map(move |_| {
        counter.fetch_add(piece.len() as u64, Ordering::Relaxed);
        Ok(http_body::Frame::data(piece.clone()))
    });
    let body = http_body_util::StreamBody::new(futures::stream::iter(pieces)).boxed_unsync();
    let before = resident_bytes();
    let mut echoed = ask(&container, request("/echo", body)).await.unwrap().into_body();
    let mut received = 0;
    let mut most = 0;
    while let Some(frame) = tokio::time::timeout(DEADLINE, echoed.frame()).await.expect("a frame comes") {
        received += frame.unwrap().into_data().map_or(0, |data| data.len() as u64);
        let in_transit = sent.load(Ordering::Relaxed) - received;
        assert!(in_transit < 16 << 20, "{in_transit} bytes were read and not yet echoed");
        if received % (64 << 20) < (16 << 10) {
            most = most.max(resident_bytes());
        }
    }
    assert_eq!(received, bytes);
    // Other tests run concurrently in this process, so the limit is generous.
    assert!(
        most.saturating_sub(before) < 100 << 20,
        "{before} bytes resident before, {most} while it passed"
    );
}

fn resident_bytes() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
    let pages: u64 = pages.split(' ').nth(1).unwrap().parse().unwrap();
    pages * rustix::param::page_size() as u64
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_made_and_ended_by_the_thousand_leave_nothing() {
    let node = Node::new();
    let files = || std::fs::read_dir("/proc/self/fd").unwrap().count();
    let (mut first, mut last) = (None, 0);
    for _ in 0..10 {
        let mut containers = Vec::new();
        for _ in 0..200 {
            containers.push(node.start("hello", |_| ()).await);
        }
        for container in &containers {
            assert_eq!(get(container, "/").await.unwrap().status(), 200);
        }
        for container in containers {
            container.stop(DEADLINE).await;
        }
        last = resident_bytes();
        first.get_or_insert(last);
    }
    let grown = last.saturating_sub(first.unwrap_or_default());
    assert!(grown < 64 << 20, "{grown} bytes more after 1,800 containers");
    // Other tests in this process also open files.
    assert!(files() < 1000, "{} open files", files());
    let _all =
        node.runtime.host.instances.all.free.acquire_many(node.runtime.live_instances()).await.unwrap();
}
