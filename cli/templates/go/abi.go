// The canonical ABI of the WASI functions that this package uses.

package wasihttp

import (
	"encoding/binary"
	"unsafe"
)

// Discriminants of option and result.
const (
	none = 0
	some = 1
	ok   = 0
)

// A result is where the host stores a return value. It is 8-byte aligned on Go's heap.
type result [16]uint32

func (r *result) tag(word int) int { return int(r[word] & 0xff) }

// takeString copies the string or byte list that follows the discriminant, and frees the arena.
func (r *result) takeString() string {
	used = reserved
	return string(view(r[1], r[2]))
}

// takePairs copies a list of pairs of strings, and frees the arena.
func (r *result) takePairs() [][2]string {
	used = reserved
	pairs := make([][2]string, r[1])
	for i := range 2 * r[1] {
		item := view(r[0]+8*i, 8)
		pairs[i/2][i%2] = string(view(binary.LittleEndian.Uint32(item), binary.LittleEndian.Uint32(item[4:])))
	}
	return pairs
}

func view(address, length uint32) []byte {
	if length == 0 {
		return nil
	}
	return arena[address-arenaAddress():][:length]
}

// The host allocates from a static arena: the preview-1 adapter asks for memory before Go's allocator is ready.
var (
	arena          [512 << 10]byte
	used, reserved uint32
)

// The adapter keeps what it allocated while the runtime started.
func init() { reserved = used }

//go:nosplit
func arenaAddress() uint32 { return uint32(uintptr(unsafe.Pointer(&arena))) }

//go:wasmexport cabi_realloc
//go:nosplit
func allocate(_, _, align, size uint32) uint32 {
	address := (arenaAddress() + used + align - 1) &^ (align - 1)
	used = address + size - arenaAddress()
	if used > uint32(len(arena)) {
		panic("the arena is full")
	}
	return address
}

//go:wasmimport wasi:http/types@0.2.10 [constructor]fields
func newFields() uint32

//go:wasmimport wasi:http/types@0.2.10 [method]incoming-request.path-with-query
func requestPath(request uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [resource-drop]incoming-request
func dropIncomingRequest(request uint32)

//go:wasmimport wasi:http/types@0.2.10 [constructor]outgoing-response
func newOutgoingResponse(fields uint32) uint32

//go:wasmimport wasi:http/types@0.2.10 [method]outgoing-response.set-status-code
func setStatusCode(response, status uint32) uint32

//go:wasmimport wasi:http/types@0.2.10 [method]outgoing-response.body
func responseBody(response uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [static]response-outparam.set
func setResponse(out, tag, response, _ uint32, _ uint64, _, _, _, _ uint32)

//go:wasmimport wasi:http/types@0.2.10 [method]outgoing-body.write
func bodyWrite(body uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [static]outgoing-body.finish
func finishBody(body, tag, trailers uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [constructor]outgoing-request
func newOutgoingRequest(fields uint32) uint32

//go:wasmimport wasi:http/types@0.2.10 [method]outgoing-request.set-scheme
func setScheme(request, tag, scheme uint32, other string) uint32

//go:wasmimport wasi:http/types@0.2.10 [method]outgoing-request.set-authority
func setAuthority(request, tag uint32, authority string) uint32

//go:wasmimport wasi:http/types@0.2.10 [method]outgoing-request.set-path-with-query
func setPath(request, tag uint32, path string) uint32

//go:wasmimport wasi:http/types@0.2.10 [resource-drop]outgoing-request
func dropOutgoingRequest(request uint32)

//go:wasmimport wasi:http/outgoing-handler@0.2.10 handle
func send(request, tag, options uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [method]future-incoming-response.subscribe
func subscribe(future uint32) uint32

//go:wasmimport wasi:http/types@0.2.10 [method]future-incoming-response.get
func futureGet(future uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [resource-drop]future-incoming-response
func dropFuture(future uint32)

//go:wasmimport wasi:http/types@0.2.10 [method]incoming-response.status
func responseStatus(response uint32) uint32

//go:wasmimport wasi:http/types@0.2.10 [method]incoming-response.consume
func consumeResponse(response uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [resource-drop]incoming-response
func dropIncomingResponse(response uint32)

//go:wasmimport wasi:http/types@0.2.10 [method]incoming-body.stream
func bodyStream(body uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [resource-drop]incoming-body
func dropIncomingBody(body uint32)

//go:wasmimport wasi:http/types@0.2.10 [method]fields.entries
func fieldsEntries(fields uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [method]fields.append
func fieldsAppend(fields uint32, name, value string, r *result)

//go:wasmimport wasi:http/types@0.2.10 [resource-drop]fields
func dropFields(fields uint32)

//go:wasmimport wasi:http/types@0.2.10 [method]incoming-request.method
func requestMethod(request uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [method]incoming-request.authority
func requestAuthority(request uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [method]incoming-request.headers
func requestHeaders(request uint32) uint32

//go:wasmimport wasi:http/types@0.2.10 [method]incoming-request.consume
func consumeRequest(request uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [method]outgoing-request.set-method
func setMethod(request, tag uint32, other string) uint32

//go:wasmimport wasi:http/types@0.2.10 [method]outgoing-request.body
func requestBody(request uint32, r *result)

//go:wasmimport wasi:http/types@0.2.10 [method]incoming-response.headers
func responseHeaders(response uint32) uint32

//go:wasmimport wasi:http/types@0.2.10 [resource-drop]outgoing-body
func dropOutgoingBody(body uint32)

//go:wasmimport wasi:io/poll@0.2.10 [method]pollable.block
func block(pollable uint32)

//go:wasmimport wasi:io/poll@0.2.10 [resource-drop]pollable
func dropPollable(pollable uint32)

//go:wasmimport wasi:io/streams@0.2.10 [method]input-stream.blocking-read
func blockingRead(stream uint32, limit uint64, r *result)

//go:wasmimport wasi:io/streams@0.2.10 [resource-drop]input-stream
func dropInputStream(stream uint32)

//go:wasmimport wasi:io/streams@0.2.10 [method]output-stream.blocking-write-and-flush
func blockingWrite(stream uint32, data string, r *result)

//go:wasmimport wasi:io/streams@0.2.10 [resource-drop]output-stream
func dropOutputStream(stream uint32)
