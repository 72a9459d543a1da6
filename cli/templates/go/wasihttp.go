// Package wasihttp connects net/http to the host's wasi:http interfaces.
package wasihttp

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
)

// The most that one blocking write may take.
const chunkBytes = 4096

// The cases of the WIT variant "method", before its last case "other".
var methods = []string{"GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"}

var handler http.Handler = http.DefaultServeMux

// Handle sets the handler of incoming requests. Call it from an init function.
func Handle(h http.Handler) { handler = h }

func init() { http.DefaultTransport = transport{} }

//go:wasmexport wasi:http/incoming-handler@0.2.10#handle
func handle(incoming, out uint32) {
	defer dropIncomingRequest(incoming)
	w := &responseWriter{out: out, header: http.Header{}}
	defer w.finish()
	request, err := newRequest(incoming)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	defer request.Body.Close()
	handler.ServeHTTP(w, request)
}

func newRequest(incoming uint32) (*http.Request, error) {
	request := &http.Request{RequestURI: "/", Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1}
	var r result
	if requestMethod(incoming, &r); r.tag(0) < len(methods) {
		request.Method = methods[r.tag(0)]
	} else {
		request.Method = r.takeString()
	}
	if requestAuthority(incoming, &r); r.tag(0) == some {
		request.Host = r.takeString()
	}
	if requestPath(incoming, &r); r.tag(0) == some {
		request.RequestURI = r.takeString()
	}
	var err error
	if request.URL, err = url.ParseRequestURI(request.RequestURI); err != nil {
		return nil, err
	}
	request.Header = takeHeader(requestHeaders(incoming))
	request.ContentLength = contentLength(request.Header)
	consumeRequest(incoming, &r)
	request.Body = newBodyReader(r[1])
	return request, nil
}

type responseWriter struct {
	out    uint32
	header http.Header
	body   *bodyWriter
}

func (w *responseWriter) Header() http.Header { return w.header }

func (w *responseWriter) WriteHeader(status int) {
	if w.body != nil || status < http.StatusOK {
		return
	}
	response := newOutgoingResponse(toFields(w.header))
	setStatusCode(response, uint32(status))
	var r result
	responseBody(response, &r)
	w.body = newBodyWriter(r[1])
	setResponse(w.out, ok, response, 0, 0, 0, 0, 0, 0)
}

func (w *responseWriter) Write(data []byte) (int, error) {
	if _, isSet := w.header["Content-Type"]; !isSet && w.body == nil {
		w.header.Set("Content-Type", http.DetectContentType(data))
	}
	w.WriteHeader(http.StatusOK)
	return w.body.Write(data)
}

// Flush sends the header. Writes are not buffered.
func (w *responseWriter) Flush() { w.WriteHeader(http.StatusOK) }

func (w *responseWriter) finish() {
	w.Flush()
	w.body.finish()
}

type transport struct{}

func (transport) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.Body != nil {
		defer request.Body.Close()
	}
	outgoing := newOutgoingRequest(toFields(request.Header))
	scheme := uint32(0)
	if request.URL.Scheme == "https" {
		scheme = 1
	}
	setScheme(outgoing, some, scheme, "")
	if setMethod(outgoing, uint32(len(methods)), request.Method) != ok ||
		setAuthority(outgoing, some, request.URL.Host) != ok ||
		setPath(outgoing, some, request.URL.RequestURI()) != ok {
		dropOutgoingRequest(outgoing)
		return nil, errors.New("invalid method, host or path")
	}
	var r result
	requestBody(outgoing, &r)
	body := newBodyWriter(r[1])
	// An error-code is aligned to 8 bytes, so each variant around it takes two words.
	if send(outgoing, none, 0, &r); r.tag(0) != ok {
		body.abort()
		return nil, fmt.Errorf("wasi:http error-code %d", r.tag(2))
	}
	future := r[2]
	defer dropFuture(future)
	if request.Body != nil {
		if _, err := io.Copy(body, request.Body); err != nil {
			body.abort()
			return nil, err
		}
	}
	body.finish()
	ready := subscribe(future)
	block(ready)
	dropPollable(ready)
	if futureGet(future, &r); r.tag(4) != ok {
		return nil, fmt.Errorf("wasi:http error-code %d", r.tag(6))
	}
	incoming := r[6]
	defer dropIncomingResponse(incoming)
	status, header := int(responseStatus(incoming)), takeHeader(responseHeaders(incoming))
	consumeResponse(incoming, &r)
	return &http.Response{
		Status: strconv.Itoa(status) + " " + http.StatusText(status), StatusCode: status,
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: header, ContentLength: contentLength(header), Body: newBodyReader(r[1]), Request: request,
	}, nil
}

func contentLength(header http.Header) int64 {
	if length, err := strconv.ParseInt(header.Get("Content-Length"), 10, 64); err == nil {
		return length
	}
	return -1
}

// takeHeader copies and drops the fields.
func takeHeader(fields uint32) http.Header {
	defer dropFields(fields)
	var r result
	fieldsEntries(fields, &r)
	header := http.Header{}
	for _, entry := range r.takePairs() {
		header.Add(entry[0], entry[1])
	}
	return header
}

// toFields omits the headers that the host manages itself, such as Connection.
func toFields(header http.Header) uint32 {
	fields := newFields()
	var r result
	for name, values := range header {
		for _, value := range values {
			fieldsAppend(fields, name, value, &r)
		}
	}
	return fields
}

type bodyReader struct {
	body, stream uint32
	closed       bool
}

func newBodyReader(body uint32) *bodyReader {
	var r result
	bodyStream(body, &r)
	return &bodyReader{body: body, stream: r[1]}
}

func (b *bodyReader) Read(buffer []byte) (int, error) {
	const streamClosed = 1
	if b.closed {
		return 0, http.ErrBodyReadAfterClose
	}
	var r result
	switch blockingRead(b.stream, uint64(min(len(buffer), 64<<10)), &r); {
	case r.tag(0) == ok:
		return copy(buffer, r.takeString()), nil
	case r.tag(1) == streamClosed:
		return 0, io.EOF
	default:
		return 0, io.ErrUnexpectedEOF
	}
}

func (b *bodyReader) Close() error {
	if !b.closed {
		b.closed = true
		dropInputStream(b.stream)
		dropIncomingBody(b.body)
	}
	return nil
}

type bodyWriter struct{ body, stream uint32 }

func newBodyWriter(body uint32) *bodyWriter {
	var r result
	bodyWrite(body, &r)
	return &bodyWriter{body: body, stream: r[1]}
}

func (b *bodyWriter) Write(data []byte) (written int, err error) {
	var r result
	for written < len(data) {
		chunk := data[written:min(len(data), written+chunkBytes)]
		if blockingWrite(b.stream, string(chunk), &r); r.tag(0) != ok {
			return written, io.ErrClosedPipe
		}
		written += len(chunk)
	}
	return written, nil
}

func (b *bodyWriter) finish() {
	var r result
	dropOutputStream(b.stream)
	finishBody(b.body, none, 0, &r)
}

func (b *bodyWriter) abort() {
	dropOutputStream(b.stream)
	dropOutgoingBody(b.body)
}
