//! Tests the limits on what the engine stores for a guest outside its memory.

use super::hostile::end_within_16_mib;
use super::*;
use crate::wasi::error_truncation;

fn compile(text: &str) -> wasmtime::Result<Vec<u8>> {
    precompile::precompile(&wat::parse_str(text).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_has_only_so_many_handles_of_its_own_resources() {
    for (handles, code) in [(100_000, 0), (100_001, 134)] {
        let text = format!(
            r#"(component
            (type $own (resource (rep i32)))
            (core func $new (canon resource.new $own))
            (core module $main
              (import "" "new" (func $new (param i32) (result i32)))
              (func (export "run") (result i32)
                (loop $again (br_if $again (i32.lt_u (call $new (i32.const 0)) (i32.const {handles}))))
                (i32.const 0)))
            (core instance $main (instantiate $main (with "" (instance (export "new" (func $new))))))
            (func $run (result (result)) (canon lift (core func $main "run")))
            (instance $command (export "run" (func $run)))
            (export "wasi:cli/run@0.2.12" (instance $command)))"#
        );
        let (ended, _, message) = end_within_16_mib(&text).await;
        assert_eq!(ended, code, "{message}");
    }
}

/// A component with `count` × `count` instances of `part`.
fn squared(count: usize, part: &str) -> String {
    let instances = |of: &str| format!("(instance (instantiate {of}))").repeat(count);
    format!(
        "(component (component $part {part}) (component $row {}) {})",
        instances("$part"),
        instances("$row")
    )
}

const FUNCTION: &str = "(type $own (resource (rep i32))) (core func (canon resource.new $own))";

#[test]
fn a_component_weighs_as_much_as_it_has_parts_with_functions() {
    let engines = Engines::new(16).unwrap();
    let memory = "(core module $heap (memory 0)) (core instance (instantiate $heap))";
    let weights = [(3, "", 1), (1, FUNCTION, 1), (3, FUNCTION, 9), (3, &format!("{FUNCTION} {memory}"), 9)];
    for (count, part, weight) in weights {
        assert_eq!(
            code::Code::from_text(&engines, &squared(count, part)).weight(),
            weight,
            "{count} of {part}"
        );
    }
}

#[test]
fn parts_that_are_too_many_or_cannot_be_counted_are_refused() {
    let handed =
        r#"(component (component (import "part" (component $part)) (instance (instantiate $part))))"#;
    let refused = [
        (&*squared(5, FUNCTION), "25 component instances with functions"),
        (&squared(32, ""), "1056 nested component instances"),
        (handed, "an imported component"),
    ];
    for (text, reason) in refused {
        let error = compile(text).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn what_nothing_counts_cannot_be_compiled() {
    let lifted = r#"(core module $main (func (export "run"))) (core instance $main (instantiate $main))
        (func async (canon lift (core func $main "run") async))"#;
    let uncounted = [
        "(core module (memory 1 1 shared))",
        "(core module (type (func)) (type (cont 0)))",
        "(core func (canon thread.index))",
        "(core func (canon error-context.drop))",
        lifted,
    ];
    for item in uncounted {
        assert!(compile(&format!("(component {item})")).is_err(), "{item}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_host_keeps_little_of_an_error_that_a_guest_writes() {
    write_futures("run").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trailers_that_nobody_reads_give_their_handle_back() {
    write_futures("unread").await;
}

/// Asserts that this `entry` of `errors.wat` succeeds, with requests and with responses.
async fn write_futures(entry: &str) {
    let options = [r#"(param "options" (option (own $options)))"#, "i32 i32", "(i32.const 0) (i32.const 0)"];
    for (kind, [options, slots, none]) in [("request", options), ("response", [""; 3])] {
        let text = include_str!("errors.wat").replace("KEPT", &error_truncation::TEXT_BYTES.to_string());
        let text = text.replace("MESSAGE", kind).replace("OPTIONS", options).replace("ENTRY", entry);
        let (code, _, message) = end_within_16_mib(&text.replace("SLOTS", slots).replace("NONE", none)).await;
        assert_eq!(code, 0, "{kind}: {message}");
    }
}
