;; Fills sets of headers with values of one name and takes them out again; then grows by 4 MiB, to say that it is done, and stays.
(component
  (import "wasi:http/types@VERSION" (instance $http
    (export "fields" (type $fields (sub resource)))
    (type $any (variant (case "invalid-syntax") (case "forbidden") (case "immutable") MORE))
    (export "header-error" (type $error (eq $any)))
    (export "[constructor]fields" (func (result (own $fields))))
    (export "[method]fields.set"
      (func (param "self" (borrow $fields)) (param "name" string) (param "value" (list (list u8))) (result (result (error $error)))))
    (export "[method]fields.delete" (func (param "self" (borrow $fields)) (param "name" string) (result (result (error $error)))))))
  (core module $memory
    (memory (export "memory") 1)
    (data (i32.const 0) "a")
    (func (export "realloc") (param i32 i32 i32 i32) (result i32) unreachable))
  (core instance $memory (instantiate $memory))
  (alias core export $memory "memory" (core memory $bytes))
  (alias core export $memory "realloc" (core func $realloc))
  (core func $new (canon lower (func $http "[constructor]fields")))
  (core func $set (canon lower (func $http "[method]fields.set") (memory $bytes) (realloc $realloc)))
  (core func $delete (canon lower (func $http "[method]fields.delete") (memory $bytes) (realloc $realloc)))
  (core module $main
    (import "" "memory" (memory 1))
    (import "" "new" (func $new (result i32)))
    (import "" "set" (func $set (param i32 i32 i32 i32 i32 i32)))
    (import "" "delete" (func $delete (param i32 i32 i32 i32)))
    (func $check (if (i32.load8_u (i32.const 16)) (then unreachable)))
    (func (export "run") (result i32) (local $rounds i32) (local $set i32)
      (loop $again
        (call $set (local.tee $set (call $new)) (i32.const 0) (i32.const 1) (i32.const 1024) (i32.const 3200) (i32.const 16))
        (call $check)
        TAKING
        (call $check)
        ;; It can still be changed.
        (call $delete (local.get $set) (i32.const 0) (i32.const 1) (i32.const 16))
        (call $check)
        (br_if $again (i32.lt_u (local.tee $rounds (i32.add (local.get $rounds) (i32.const 1))) (i32.const 1000))))
      (drop (memory.grow (i32.const 64)))
      (loop (br 0))
      (i32.const 0)))
  (core instance $main (instantiate $main (with "" (instance (export "memory" (memory $bytes))
    (export "new" (func $new)) (export "set" (func $set)) (export "delete" (func $delete))))))
  (func $run (result (result)) (canon lift (core func $main "run")))
  (instance $command (export "run" (func $run)))
  (export "wasi:cli/run@0.2.12" (instance $command)))
