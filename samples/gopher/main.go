// Gopher is a web service. With BACKEND in its environment it calls that Service and passes on the response.
package main

import (
	"cmp"
	"os"
	"runtime"
)

func serve(path string) (status uint32, text string) {
	pod := cmp.Or(os.Getenv("POD_NAME"), "somewhere")
	backend := os.Getenv("BACKEND")
	if backend == "" {
		return 200, "Hello from " + pod + ", in " + runtime.Version() + "! You asked for " + path + "\n"
	}
	reply, err := get(backend, path)
	if err != nil {
		return 502, pod + " cannot reach " + backend + ": " + err.Error() + "\n"
	}
	return 200, pod + " says: " + reply
}

// The host calls handle, never main.
func main() {}
