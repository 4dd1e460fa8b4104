package control

import (
	"errors"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"
)

// `mxshieldctl watch` waits for an unreachable agent, but exits on any other error.
func TestCutResponseMeansUnreachable(t *testing.T) {
	path := filepath.Join(t.TempDir(), "sock")
	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}

	server := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/cut-with-length" {
			w.Header().Set("Content-Length", "100")
		}
		_, _ = io.WriteString(w, `{"changes":[`)
		if r.URL.Path != "/invalid" {
			_ = http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}
	})}
	go server.Serve(listener)
	defer server.Close()

	for route, want := range map[string]bool{"/cut": true, "/cut-with-length": true, "/invalid": false} {
		err := NewClient(path, time.Minute).Get(t.Context(), route, nil, new(WatchResponse))
		if err == nil || errors.Is(err, ErrUnreachable) != want {
			t.Errorf("Get(%s) = %v, want an error that is ErrUnreachable: %t", route, err, want)
		}
	}
}
