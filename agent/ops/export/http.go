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
	"github.com/mxshield/mxshield/agent/lib/door"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// These limits protect the metrics endpoint from slow or abusive clients.
const (
	// maxConns limits the number of open connections. At the limit, the connection that has been idle longest is
	// closed; see package door.
	maxConns        = 64
	maxScrapes      = 2 // concurrent scrapes; further requests wait
	maxHeaderBytes  = 8 << 10
	readTimeout     = 5 * time.Second
	scrapeTimeout   = 10 * time.Second // includes time spent queued; equals Prometheus's default scrape timeout
	writeTimeout    = 15 * time.Second // measured from the end of the request header
	idleTimeout     = 90 * time.Second // keeps the connection open between Prometheus's scrapes, once a minute
	shutdownTimeout = time.Second
)

// Serve handles GET /metrics and GET /healthz until ctx is canceled, and then closes the listener. Invalid requests
// are logged at debug level.
func Serve(
	ctx context.Context, listener net.Listener, gatherer prometheus.Gatherer, status func() control.Status,
	log *slog.Logger,
) error {
	srv := &http.Server{
		Handler:           newHandler(gatherer, status),
		ReadHeaderTimeout: readTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}

	group, ctx := task.WithContext(ctx)
	defer group.Wait()

	done := make(chan error, 1)
	limited := door.Listen(listener, door.New(maxConns), nil)
	group.Go(func() { done <- door.Serve(srv, limited) })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}

	// Give running requests a moment to finish.
	shutdownCtx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	if srv.Shutdown(shutdownCtx) != nil {
		srv.Close()
	}
	return nil
}

// newHandler returns the handler for all paths of the metrics endpoint.
func newHandler(gatherer prometheus.Gatherer, status func() control.Status) http.Handler {
	page := promhttp.HandlerFor(gatherer, promhttp.HandlerOpts{
		DisableCompression: true, // compression would dominate the cost of a scrape
		ErrorHandling:      promhttp.ContinueOnError,
	})

	// TimeoutHandler buffers the response, so the next scrape can start as soon as the page is rendered and does not
	// wait for a slow reader.
	limit := func(h http.Handler, timeoutText string) http.Handler {
		return http.TimeoutHandler(limitConcurrency(h, maxScrapes), scrapeTimeout, timeoutText)
	}

	mux := http.NewServeMux()
	mux.Handle("GET /metrics", limit(page,
		"timed out collecting metrics: too many concurrent scrapes, or the agent is overloaded; try again later\n"))
	mux.Handle("GET /healthz", limit(healthz(status), "CRITICAL - the agent is not responding\n"))
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		// A write error only means that the client has disconnected.
		_, _ = io.WriteString(w, "mxshield: metrics are at /metrics\n")
	})
	return mux
}

// healthz returns a handler that responds with 503 if the agent's health is critical, and otherwise with 200. The body
// contains the health state, but not the text of warnings.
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

// limitConcurrency lets h handle at most n requests at a time and queues the rest. The two limits that promhttp offers
// are unsuitable. The first rejects excess requests, so two busy clients could lock out everyone else. The second
// shares one response among overlapping requests, which returns stale data.
func limitConcurrency(h http.Handler, n int) http.Handler {
	sem := make(chan struct{}, n)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case sem <- struct{}{}:
			defer func() { <-sem }()
			h.ServeHTTP(w, r)
		case <-r.Context().Done():
		}
	})
}
