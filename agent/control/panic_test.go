package control

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
)

// panickingAgent panics in every request that holds a slot.
type panickingAgent struct{ fakeAgent }

func (*panickingAgent) Watch(string) (WatchResponse, <-chan struct{})      { panic("test") }
func (*panickingAgent) List(block.Query) List                              { panic("test") }
func (*panickingAgent) Lookup(context.Context, netip.Addr) (Lookup, error) { panic("test") }
func (*panickingAgent) Reputation(netip.Addr, int) (Reputation, error)     { panic("test") }

// TestHandlerPanicReleasesResponseSlot checks that a panic in the agent does not leak a slot, which would block later
// requests.
func TestHandlerPanicReleasesResponseSlot(t *testing.T) {
	for _, target := range []string{"/v1/watch", "/v1/list", "/v1/reputation", "/v1/lookup?address=192.0.2.1"} {
		s := NewServer(&panickingAgent{}, slog.New(slog.DiscardHandler))
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, target, nil))
		if w.Code != http.StatusInternalServerError {
			t.Errorf("%s: status %d, want 500: %s", target, w.Code, w.Body)
		}
		if n := len(s.limiter.slots) + len(s.lookupSlots); n != 0 {
			t.Errorf("%s: %d slots still held after the panic", target, n)
		}
	}
}
