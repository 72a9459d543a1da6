;; Creates an IPv6 socket, and succeeds if that fails with the expected error. The test fills in the upper-case words.
(component
  (import "wasi:sockets/OWNER" (instance $owner (export "SOCKET" (type (sub resource)))))
  (alias export $owner "SOCKET" (type $resource))
  (import "wasi:sockets/INTERFACE" (instance $sockets
    (export "SOCKET" (type $socket (eq $resource)))
    (type $families (enum "ipv4" "ipv6"))
    (export "ip-address-family" (type $family (eq $families)))
    (type $errors ERRORS)
    (export "error-code" (type $error (eq $errors)))
    (export "CREATE" (func (param "address-family" $family) (result (result (own $socket) (error $error)))))))
  (core module $heap
    (memory (export "memory") 1)
    (func (export "realloc") (param i32 i32 i32 i32) (result i32) unreachable))
  (core instance $heap (instantiate $heap))
  (alias core export $heap "memory" (core memory $memory))
  (alias core export $heap "realloc" (core func $realloc))
  (core func $create (canon lower (func $sockets "CREATE") (memory $memory) (realloc $realloc)))
  (core module $main
    (import "" "memory" (memory 1))
    (import "" "create" (func $create (param i32 i32)))
    (func (export "run") (result i32)
      (call $create (i32.const 1) (i32.const 0))
      (i32.or (i32.eqz (i32.load8_u (i32.const 0))) (i32.ne (i32.load8_u (i32.const 4)) (i32.const EXPECTED)))))
  (core instance $main
    (instantiate $main (with "" (instance (export "memory" (memory $memory)) (export "create" (func $create))))))
  (func $run (result (result)) (canon lift (core func $main "run")))
  (instance $command (export "run" (func $run)))
  (export "wasi:cli/run@0.2.12" (instance $command)))
