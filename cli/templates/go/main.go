// An HTTP service.
package main

import (
	"fmt"
	"log"
	"net/http"

	"example.com/{{name}}/internal/wasihttp"
)

func init() {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		log.Println(r.Method, r.URL.Path)
		fmt.Fprintln(w, "Hello from {{name}}!")
	})
	wasihttp.Handle(mux)
}

// The host calls the handler, never main.
func main() {}
