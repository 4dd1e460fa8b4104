package export

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/door"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// Limits for clients.
const (
	maxConns    = 64 // if all are in use, the connection that was silent longest is closed: see package door
	maxScrapes  = 2  // how many are answered at a time; others wait
	maxHeader   = 8 << 10
	readTime    = 5 * time.Second
	scrapeTime  = 10 * time.Second // with the wait for a turn; Prometheus waits as long by default
	writeTime   = 15 * time.Second // from the header on
	idleTime    = 90 * time.Second // Prometheus keeps its connection, and scrapes once a minute
	goodbyeTime = time.Second
)

// Serve answers GET /metrics and GET /healthz on l until ctx ends, and closes l. Invalid requests are logged at debug level.
func Serve(ctx context.Context, l net.Listener, from prometheus.Gatherer, status func() control.Status, log *slog.Logger) error {
	srv := &http.Server{
		Handler:           handler(from, status),
		ReadHeaderTimeout: readTime,
		ReadTimeout:       readTime,
		WriteTimeout:      writeTime,
		IdleTimeout:       idleTime,
		MaxHeaderBytes:    maxHeader,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
	g, ctx := task.WithContext(ctx)
	defer g.Wait()
	done := make(chan error, 1)
	g.Go(func() { done <- door.Serve(srv, door.Listen(l, door.New(maxConns), nil)) })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	end, cancel := context.WithTimeout(context.Background(), goodbyeTime)
	defer cancel()
	if srv.Shutdown(end) != nil {
		srv.Close()
	}
	return nil
}

func handler(from prometheus.Gatherer, status func() control.Status) http.Handler {
	mux := http.NewServeMux()
	page := promhttp.HandlerFor(from, promhttp.HandlerOpts{
		DisableCompression: true, // compression would take longer than everything else
		ErrorHandling:      promhttp.ContinueOnError,
	})
	// The TimeoutHandler buffers the page. So the next scrape can begin when the page is complete, and does not wait for a
	// client that reads slowly.
	mux.Handle("GET /metrics", http.TimeoutHandler(inTurn(page, maxScrapes), scrapeTime, "the figures are not ready in time: too many ask, or the agent is too busy; try again later\n"))
	mux.Handle("GET /healthz", http.TimeoutHandler(inTurn(healthz(status), maxScrapes), scrapeTime, "CRITICAL - the agent does not respond\n"))
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "mxshield: the figures are at /metrics\n") // who does not read it has not asked for it
	})
	return mux
}

// healthz responds with 503 in the critical state and otherwise with 200. The body has the state, but not the text of warnings.
func healthz(status func() control.Status) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		s := status()
		health, summary := s.Health()
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		if health == control.HealthCritical {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprintf(w, "%s - %s\n", health, summary)
	})
}

// inTurn limits how many requests are answered at a time. The limit of promhttp would not do. It refuses the other requests, so
// two clients that ask all the time would make it refuse everybody. Or it shares one answer among overlapping requests, which
// then gets old.
func inTurn(h http.Handler, n int) http.Handler {
	turns := make(chan struct{}, n)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case turns <- struct{}{}:
			defer func() { <-turns }()
			h.ServeHTTP(w, r)
		case <-r.Context().Done():
		}
	})
}
