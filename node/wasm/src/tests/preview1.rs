//! Tests of core modules on the preview-1 host: the host keeps no state in their memory, and the limits of components
//! apply.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_module_owns_all_of_its_memory() {
    let text = r#"(module
          (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
          (memory (export "memory") 1)
          (data (i32.const 0) "\10\00\00\00\03\00\00\00")
          (data (i32.const 16) "ok\n")
          (func $say (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8))))
          (func (export "_start")
            (call $say)
            (memory.fill (i32.const 1024) (i32.const 0) (i32.sub (i32.shl (memory.size) (i32.const 16)) (i32.const 1024)))
            (call $say)))"#;
    for module in wasi::preview1::MODULES {
        let node = Node::new();
        let container = node.start_text(&text.replace("wasi_snapshot_preview1", module), |_| ()).await;
        assert_eq!(end(&container).await, (0, Reason::Completed, String::new()));
        assert_eq!(node.log().await, "ok\nok\n");
    }
}

/// A module that exits with the value of `code`. `$open` opens its mount again, and `$fill` counts how often it can.
fn exiting_with(code: &str) -> String {
    format!(
        r#"(module
        (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
        (import "wasi_snapshot_preview1" "path_open" (func $path_open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_close" (func $close (param i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_renumber" (func $renumber (param i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_readdir" (func $readdir (param i32 i32 i32 i64 i32) (result i32)))
        (import "wasi_snapshot_preview1" "sock_shutdown" (func $shutdown (param i32 i32) (result i32)))
        (memory (export "memory") 1)
        (data (i32.const 0) ".")
        (func $open (result i32)
          (call $path_open (i32.const 3) (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 0) (i64.const 2) (i64.const 0)
            (i32.const 0) (i32.const 8)))
        (func $fill (result i32) (if (result i32) (call $open) (then (i32.const 0)) (else (i32.add (call $fill) (i32.const 1)))))
        (func $list (param $fd i32) (param $bytes i32) (param $cookie i64) (result i32)
          (if (call $readdir (local.get $fd) (i32.const 64) (local.get $bytes) (local.get $cookie) (i32.const 8)) (then unreachable))
          (i32.load (i32.const 8)))
        (func (export "_start") {code} (call $exit) unreachable))"#
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn descriptors_are_counted_listed_and_released() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("file"), "").unwrap();
    // 100 for a container, one of which its mount takes.
    let node = Node::with(|config| config.open_files = 800);
    let list =
        |fd, bytes, cookie| format!("(call $list (i32.const {fd}) (i32.const {bytes}) (i64.const {cookie}))");
    let (bad_descriptor, quota, not_a_socket) = (8, 19, 57);
    for (code, expected) in [
        ("(i32.const 200)", 200),
        ("(call $fill)", 99),
        ("(call $fill) (call $open)", quota),
        ("(call $fill) (call $close (i32.const 4)) (call $close (i32.const 4)) (call $fill)", 1),
        ("(call $fill) (call $renumber (i32.const 4) (i32.const 5)) (call $fill)", 1),
        ("(call $fill) (call $renumber (i32.const 4) (i32.const 4)) (call $fill)", 0),
        (
            "(call $fill) (call $renumber (i32.const 4) (i32.const 0)) (call $close (i32.const 1)) (call $fill)",
            0,
        ),
        ("(call $shutdown (i32.const 1) (i32.const 1))", not_a_socket),
        ("(call $shutdown (i32.const 9) (i32.const 1))", bad_descriptor),
        // An entry has 24 bytes and its name: ".", ".." and "file".
        (&list(3, 200, 0), 25 + 26 + 28),
        (&list(3, 30, 0), 30),
        (&(list(3, 30, 0) + &list(3, 200, 1)), 26 + 28),
        (&(list(3, 200, 0) + &list(3, 200, 2)), 28),
        (&list(3, 200, 9), 0),
        (&format!("(call $open) (call $renumber (i32.const 4) (i32.const 0)) {}", list(0, 200, 2)), 28),
    ] {
        let container =
            node.start_text(&exiting_with(code), |spec| spec.mounts = vec![data(directory.path())]).await;
        let (ended, _, message) = end(&container).await;
        assert_eq!(ended, expected, "{code}: {message}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spinning_module_is_metered_and_can_be_stopped() {
    let node = Node::new();
    let container = node.start_text(r#"(module (func (export "_start") (loop (br 0))))"#, |_| ()).await;
    let spun = async {
        while container.meter().counts().cpu < Duration::from_millis(20) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, spun).await.expect("its time is counted");
    container.stop(DEADLINE).await;
    assert_eq!(end(&container).await.0, 143);
}
