;; A web service that answers no request: one of its parts hands the other a string of 1 GiB, and traps. Between the growth of
;; the second memory and the copy, which is the engine's own, there is no place at which it could be interrupted.
(component
  (import "wasi:http/types@0.2.0" (instance $types
    (export "incoming-request" (type (sub resource)))
    (export "response-outparam" (type (sub resource)))))
  (alias export $types "incoming-request" (type $request))
  (alias export $types "response-outparam" (type $answer))

  (component $taker
    (core module $module
      (memory (export "memory") 0)
      (func (export "realloc") (param i32 i32 i32 i32) (result i32)
        (drop (memory.grow (i32.const 16384)))
        (i32.const 0))
      (func (export "take") (param i32 i32)))
    (core instance $instance (instantiate $module))
    (func (export "take") (param "text" string)
      (canon lift (core func $instance "take") (memory (core memory $instance "memory")) (realloc (core func $instance "realloc")))))

  (component $giver
    (import "request" (type $request (sub resource)))
    (import "answer" (type $answer (sub resource)))
    (import "take" (func $take (param "text" string)))
    (core module $heap (memory (export "memory") 16384))
    (core instance $heap (instantiate $heap))
    (core func $take (canon lower (func $take) (memory (core memory $heap "memory"))))
    (core module $module
      (import "taker" "take" (func $take (param i32 i32)))
      (func (export "handle") (param i32 i32)
        (call $take (i32.const 0) (i32.const 0x40000000))
        unreachable))
    (core instance $instance (instantiate $module (with "taker" (instance (export "take" (func $take))))))
    (func (export "handle") (param "request" (own $request)) (param "response-out" (own $answer))
      (canon lift (core func $instance "handle"))))

  (instance $taker (instantiate $taker))
  (instance $giver (instantiate $giver
    (with "request" (type $request)) (with "answer" (type $answer)) (with "take" (func $taker "take"))))
  (export "wasi:http/incoming-handler@0.2.0" (instance $giver)))
