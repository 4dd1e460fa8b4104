package control

import (
	"bytes"
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// panickingAgent panics in every request that holds a slot.
type panickingAgent struct{ fakeAgent }

func (*panickingAgent) Watch(string) (WatchResponse, <-chan struct{})      { panic("test") }
func (*panickingAgent) WatchStarted(Watcher) (done func())                 { return func() {} }
func (*panickingAgent) List(block.Query) List                              { panic("test") }
func (*panickingAgent) Lookup(context.Context, netip.Addr) (Lookup, error) { panic("test") }
func (*panickingAgent) Reputation(netip.Addr, int) (Reputation, error)     { panic("test") }

// TestHandlerPanicReleasesResponseSlot checks that a panic in the agent does not leak a slot, which would block later
// requests.
func TestHandlerPanicReleasesResponseSlot(t *testing.T) {
	for _, target := range []string{"/v1/watch", "/v1/list", "/v1/reputation", "/v1/lookup?address=192.0.2.1"} {
		server := newQuietServer(&panickingAgent{})
		w := httptest.NewRecorder()
		server.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, target, nil))

		if w.Code != http.StatusInternalServerError {
			t.Errorf("%s: status %d, want 500: %s", target, w.Code, w.Body)
		}
		if n := len(server.limiter.slots); n != 0 {
			t.Errorf("%s: %d slots for large responses are held after the panic, want 0", target, n)
		}
		if n := len(server.lookupSlots); n != 0 {
			t.Errorf("%s: %d slots for lookups are held after the panic, want 0", target, n)
		}
	}
}

// brokenAgent is an agent whose WhyInCluster method panics.
type brokenAgent struct{ fakeAgent }

func (*brokenAgent) WhyInCluster(context.Context, netip.Prefix) (Why, error) { panic("no such thing") }

// TestPanicIsRecoveredAndReported checks that a panicking request gets a 500 response, is logged and reported, and does
// not stop the server.
func TestPanicIsRecoveredAndReported(t *testing.T) {
	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelError}))
	server := NewServer(&brokenAgent{}, logger)
	reported := ""
	server.OnPanic(func(what string, value any, stack []byte) {
		if strings.Contains(string(stack), "brokenAgent") {
			reported = what + ": " + value.(string)
		}
	})
	client := &Client{http: http.Client{Transport: localTransport{server.Handler()}}}

	err := get(t, client, "/v1/why?prefix=192.0.2.7")
	wantStatus(t, "request that panics", err, http.StatusInternalServerError)
	if err == nil || !strings.HasPrefix(err.Error(), "internal error") {
		t.Errorf("request that panics = %v, want an internal error", err)
	}
	if hint.Of(err) == "" {
		t.Errorf("request that panics = %v, want an error with a hint", err)
	}

	err = get(t, client, "/v1/status")
	wantStatus(t, "next request", err, http.StatusOK)

	if want := "control request GET /v1/why: no such thing"; reported != want {
		t.Errorf("OnPanic received %q, want %q", reported, want)
	}
	for _, want := range []string{"no such thing", "panic_test.go"} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("log = %q, want it to contain %q", log.String(), want)
		}
	}
}
