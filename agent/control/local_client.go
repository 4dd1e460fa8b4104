package control

import (
	"bytes"
	"io"
	"log/slog"
	"net/http"
)

// NewLocalClient returns a client that calls a in the same process. Requests are parsed and validated exactly as by the
// server. Unless a is also an [Agent], the routes that need a running agent do not exist.
func NewLocalClient(a OfflineAgent) *Client {
	server := newServer(a, slog.New(slog.DiscardHandler))
	return &Client{http: http.Client{Transport: localTransport{server.Handler()}}}
}

type localTransport struct{ http.Handler }

// RoundTrip passes the request directly to the handler and returns the buffered response.
func (l localTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := &responseBuffer{header: http.Header{}, code: http.StatusOK}
	l.ServeHTTP(w, r)

	return &http.Response{
		StatusCode:    w.code,
		Status:        http.StatusText(w.code),
		Header:        w.header,
		Body:          io.NopCloser(&w.body),
		ContentLength: int64(w.body.Len()),
		Request:       r,
	}, nil
}

// responseBuffer is an http.ResponseWriter that stores the response in memory.
type responseBuffer struct {
	header http.Header
	code   int
	body   bytes.Buffer
}

func (w *responseBuffer) Header() http.Header         { return w.header }
func (w *responseBuffer) WriteHeader(code int)        { w.code = code }
func (w *responseBuffer) Write(b []byte) (int, error) { return w.body.Write(b) }
