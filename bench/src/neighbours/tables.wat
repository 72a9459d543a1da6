;; A web service that answers no request: it fills a table until it gets no more, then traps.
(component
  (import "wasi:http/types@0.2.0" (instance $types
    (export "incoming-request" (type (sub resource)))
    (export "response-outparam" (type (sub resource)))))
  (alias export $types "incoming-request" (type $request))
  (alias export $types "response-outparam" (type $answer))

  (core module $module
    (table $table 0 funcref)
    (func (export "handle") (param i32 i32)
      (loop $more
        (table.grow $table (ref.null func) (i32.const 1024))
        (br_if $more (i32.ne (i32.const -1))))
      unreachable))
  (core instance $instance (instantiate $module))

  (func $handle (param "request" (own $request)) (param "response-out" (own $answer))
    (canon lift (core func $instance "handle")))
  (instance $handler (export "handle" (func $handle)))
  (export "wasi:http/incoming-handler@0.2.0" (instance $handler)))
