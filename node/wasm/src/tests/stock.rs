//! Guests end as they do in stock wasmtime, and its default features stay within a container's limits.

use super::hostile::end_within_16_mib;
use super::*;

fn module(items: &str, start: &str) -> String {
    format!(r#"(module {items} (memory (export "memory") 1) (func (export "_start") {start}))"#)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn default_features_and_large_tables_work() {
    let functions: String = (0..40_000).map(|index| format!("{index} ")).collect();
    for (items, start, expected) in [
        ("(tag)", "(block (try_table (catch 0 0) (throw 0)) unreachable)", 0),
        ("(tag)", "(throw 0)", 134),
        ("(type $box (struct (field i32)))", "(drop (struct.new $box (i32.const 1)))", 0),
        ("(table 1 externref)", "(drop (table.get (i32.const 0)))", 0),
        ("", "(drop (i32.atomic.rmw.add (i32.const 0) (i32.const 1)))", 0),
        ("(table 262144 funcref)", "", 0),
        (
            &format!("(table funcref (elem {functions})) {}", "(func)".repeat(40_000)),
            "(call_indirect (i32.const 39999))",
            0,
        ),
        ("(global i32 (i32.const 0))", "(drop (memory.size)) (drop (i32.load (i32.const 70000)))", 134),
    ] {
        let (code, _, message) = end_within_16_mib(&module(items, start)).await;
        assert_eq!(code, expected, "{start}: {message}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_gc_objects_count_against_the_memory_limit_and_garbage_does_not() {
    let types = "(type $bytes (array i8)) (type $list (struct (field anyref) (field anyref)))";
    for (tail, expected) in [("(ref.null any)", Reason::Completed), ("(local.get $head)", Reason::OomKilled)]
    {
        // 1,000 times 64 KiB.
        let start = format!(
            "(local $head anyref) (local $count i32) (loop
              (local.set $head (struct.new $list (array.new_default $bytes (i32.const 65536)) {tail}))
              (br_if 0 (i32.lt_u (local.tee $count (i32.add (local.get $count) (i32.const 1))) (i32.const 1000))))"
        );
        let (_, reason, message) = end_within_16_mib(&module(types, &start)).await;
        assert_eq!(reason, expected, "{message}");
    }
}

#[test]
fn the_weight_covers_the_gc_heap() {
    let core =
        |items: &str| format!("(core module $m (memory 1) {items}) (core instance $i (instantiate $m))");
    // Wasmtime wraps a call between two parts in an exception handler, which must not need a heap.
    let composed = format!(
        r#"(component $callee {} (func (export "f") (canon lift (core func $i "f"))))
        (component $caller (import "f" (func $f)) (core func $f (canon lower (func $f)))
          (core module $m (import "" "f" (func $f)) (memory 1) (func (export "g") (call $f)))
          (core instance (instantiate $m (with "" (instance (export "f" (func $f)))))))
        (instance $callee (instantiate $callee))
        (instance (instantiate $caller (with "f" (func $callee "f"))))"#,
        core(r#"(func (export "f"))"#)
    );
    for (items, weight) in [
        (core(""), 1),
        (core("(type (func)) (func (param funcref) (drop (ref.test (ref 0) (local.get 0))))"), 1),
        (core("(tag) (func (throw 0))"), 2),
        (core("(table 1 externref)"), 2),
        (core("(type (struct)) (func (drop (struct.new 0)))"), 2),
        (composed, 2),
    ] {
        let code = code::Code::from_text(&Engines::new(weight).unwrap(), &format!("(component {items})"));
        assert_eq!(code.weight(), weight, "{items}");
        let component = code.component();
        let mut store = wasmtime::Store::new(component.engine(), ());
        store.set_epoch_deadline(1);
        wasmtime::component::Linker::new(component.engine())
            .instantiate(&mut store, &component)
            .expect(&items);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newest_entry_point_is_called() {
    let text = r#"(component
          (core module $m
            (func (export "stub") (result i32) unreachable)
            (func (export "real") (result i32) (i32.const 0)))
          (core instance $i (instantiate $m))
          (func $stub (result (result)) (canon lift (core func $i "stub")))
          (func $real async (result (result)) (canon lift (core func $i "real")))
          (instance $old (export "run" (func $stub)))
          (instance $new (export "run" (func $real)))
          (export "wasi:cli/run@0.2.0" (instance $old))
          (export "wasi:cli/run@0.3.0" (instance $new)))"#;
    assert_eq!(end_within_16_mib(text).await, (0, Reason::Completed, String::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_without_a_response_fails_and_loses_its_instance() {
    // It keeps its handles, and traps if it is called again.
    let text = r#"(component
          (import "wasi:http/types@0.2.0" (instance $types
            (export "incoming-request" (type (sub resource)))
            (export "response-outparam" (type (sub resource)))))
          (alias export $types "incoming-request" (type $request))
          (alias export $types "response-outparam" (type $out))
          (core module $m (global $used (mut i32) (i32.const 0))
            (func (export "handle") (param i32 i32) (if (global.get $used) (then unreachable)) (global.set $used (i32.const 1))))
          (core instance $i (instantiate $m))
          (func $handle (param "request" (own $request)) (param "response-out" (own $out)) (canon lift (core func $i "handle")))
          (instance $handler (export "handle" (func $handle)))
          (export "wasi:http/incoming-handler@0.2.0" (instance $handler)))"#;
    let reused = |at_a_time| Instances::Reused(Reuse { requests: 100, at_a_time, idle: 2 * DEADLINE });
    for instances in [Instances::Fresh, reused(1), reused(4)] {
        let node = Node::new();
        let container = node.start_text(text, |spec| spec.instances = instances).await;
        for _ in 0..3 {
            for result in futures::future::join_all((0..4).map(|_| get(&container, "/"))).await {
                assert!(matches!(result, Err(CallError::NoResponse)), "{:?}", result.err());
            }
        }
        container.stop(DEADLINE).await;
        assert!(node.log().await.contains("the handler returned without a response"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ipv6_sockets_are_not_supported_as_on_a_host_without_ipv6() {
    let errors_2 = r#"(enum "unknown" "access-denied" "not-supported" "invalid-argument" "out-of-memory" "timeout" "concurrency-conflict"
        "not-in-progress" "would-block" "invalid-state" "new-socket-limit" "address-not-bindable" "address-in-use"
        "remote-unreachable" "connection-refused" "connection-reset" "connection-aborted" "datagram-too-large"
        "name-unresolvable" "temporary-resolver-failure" "permanent-resolver-failure")"#;
    let errors_3 = r#"(variant (case "access-denied") (case "not-supported") (case "invalid-argument") (case "out-of-memory") (case "timeout")
        (case "invalid-state") (case "address-not-bindable") (case "address-in-use") (case "remote-unreachable")
        (case "connection-refused") (case "connection-broken") (case "connection-reset") (case "connection-aborted")
        (case "datagram-too-large") (case "other" (option string)))"#;
    for (interface, socket, create, errors, not_supported) in [
        ("tcp-create-socket@0.2.12", "tcp-socket", "create-tcp-socket", errors_2, 2),
        ("udp-create-socket@0.2.12", "udp-socket", "create-udp-socket", errors_2, 2),
        ("types@0.3.0", "tcp-socket", "[static]tcp-socket.create", errors_3, 1),
        ("types@0.3.0", "udp-socket", "[static]udp-socket.create", errors_3, 1),
    ] {
        let text = include_str!("ipv6.wat").replace("OWNER", &interface.replace("-create-socket", ""));
        // In WASI 0.3 one interface has both; a compatible version gives the second import another name.
        let text = text.replace("INTERFACE", &interface.replace("0.3.0", "0.3.1")).replace("SOCKET", socket);
        let text = text
            .replace("CREATE", create)
            .replace("ERRORS", errors)
            .replace("EXPECTED", &not_supported.to_string());
        let node = Node::new();
        let container = node.start_text(&text, |_| ()).await;
        assert_eq!(end(&container).await, (0, Reason::Completed, String::new()), "{create}");
        assert!(node.log().await.contains("use 0.0.0.0 instead of [::]"));
    }
}
