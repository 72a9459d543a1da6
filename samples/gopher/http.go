// A minimal wasi:http server and client, so that the sample needs only the standard library.

package main

import (
	"errors"
	"strconv"
)

// The most that one blocking write may take.
const chunkBytes = 4096

//go:wasmexport wasi:http/incoming-handler@0.2.12#handle
func handle(request, out uint32) {
	defer dropIncomingRequest(request)
	var r result
	path := "/"
	if pathWithQuery(request, &r); r.tag(0) == some {
		path = r.takeString()
	}
	status, text := serve(path)

	response := newOutgoingResponse(newFields())
	setStatusCode(response, status)
	responseBody(response, &r)
	body := r[1]
	setResponse(out, ok, response, 0, 0, 0, 0, 0, 0)
	bodyWrite(body, &r)
	stream := r[1]
	for text != "" && r.tag(0) == ok {
		size := min(len(text), chunkBytes)
		blockingWrite(stream, text[:size], &r)
		text = text[size:]
	}
	dropOutputStream(stream)
	finishBody(body, none, 0, &r)
}

// get returns the body of a 200 response.
func get(host, path string) (string, error) {
	const schemeHTTP = 0
	request := newOutgoingRequest(newFields())
	setScheme(request, some, schemeHTTP, "")
	if setAuthority(request, some, host) != ok || setPathWithQuery(request, some, path) != ok {
		dropOutgoingRequest(request)
		return "", errors.New("invalid host or path")
	}
	// An error-code is aligned to 8 bytes, so each variant around it takes two words.
	var r result
	if send(request, none, 0, &r); r.tag(0) != ok {
		return "", errors.New("error-code " + strconv.Itoa(r.tag(2)))
	}
	future := r[2]
	defer dropFuture(future)
	ready := subscribe(future)
	block(ready)
	dropPollable(ready)
	if futureGet(future, &r); r.tag(4) != ok {
		return "", errors.New("error-code " + strconv.Itoa(r.tag(6)))
	}
	response := r[6]
	defer dropIncomingResponse(response)
	if status := responseStatus(response); status != 200 {
		return "", errors.New("status " + strconv.Itoa(int(status)))
	}
	return readBody(response)
}

func readBody(response uint32) (string, error) {
	const closed = 1
	var r result
	consume(response, &r)
	defer dropIncomingBody(r[1])
	bodyStream(r[1], &r)
	stream := r[1]
	defer dropInputStream(stream)
	var text []byte
	for {
		switch blockingRead(stream, chunkBytes, &r); {
		case r.tag(0) == ok:
			text = append(text, r.takeString()...)
		case r.tag(1) == closed:
			return string(text), nil
		default:
			return "", errors.New("the response was cut off")
		}
	}
}
