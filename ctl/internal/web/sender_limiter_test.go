package web

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

func TestRateLimiterCountsNetworksTogether(t *testing.T) {
	const requests = 5000
	now := time.Unix(60, 0)
	for name, x := range map[string]struct {
		addr     func(i int) string
		admitted int
		rest     admission
		other    string
		forOther admission
	}{
		"a /64":      {func(i int) string { return fmt.Sprintf("2001:db8:1:2::%x", i) }, 30, overLimit, "2001:db8:1:3::1", admitted},
		"a /48":      {func(i int) string { return fmt.Sprintf("2001:db8:1:%x::1", i) }, 120, overLimit, "2001:db8:2::1", admitted},
		"a /24":      {func(i int) string { return fmt.Sprint("192.0.2.", i%256) }, 120, overLimit, "192.0.3.1", admitted},
		"a /32":      {func(i int) string { return fmt.Sprintf("2001:db8:%x::1", i) }, 300, reduced, "192.0.2.1", admitted},
		"everywhere": {func(i int) string { return fmt.Sprintf("10.%d.%d.1", i%256, i/256) }, 1200, reduced, "2001:db8::1", reduced},
	} {
		var l rateLimiter
		admit := func(addr string, trusted bool, at time.Time) admission {
			return l.admit(landingView, publicVisitor{netip.MustParseAddr(addr), trusted}, at)
		}
		got := map[admission]int{}
		for i := range requests {
			got[admit(x.addr(i), true, now)]++
		}
		if want := map[admission]int{admitted: x.admitted, x.rest: requests - x.admitted}; !maps.Equal(got, want) || len(l.counts) > len(limitLevels)*x.admitted {
			t.Errorf("%s: %v with %d counters, want %v", name, got, len(l.counts), want)
		}
		if got := admit(x.other, true, now); got != x.forOther {
			t.Errorf("%s: %v for %s, want %v", name, got, x.other, x.forOther)
		}
		if admit(x.addr(0), false, now) != admitted {
			t.Errorf("%s: the proxy and other local users share a limit", name)
		}
		if admit(x.addr(0), true, now.Add(time.Minute)) != admitted {
			t.Errorf("%s: the limit still applies after a minute", name)
		}
	}
}

// viaProxy returns the response to a request from the trusted user 0. from is its X-Forwarded-For header, if any.
func viaProxy(s *SenderServer, method, path, from string) *httptest.ResponseRecorder {
	ctx := context.WithValue(context.Background(), peerCredKey{}, peerCred{0, true})
	r := httptest.NewRequestWithContext(ctx, method, path, strings.NewReader("message=nobody"))
	w := httptest.NewRecorder()
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if from != "" {
		r.Header.Set("X-Forwarded-For", from)
	}
	s.Handler().ServeHTTP(w, r)
	return w
}

// If the proxy does not set X-Forwarded-For, a visitor can claim any address, and all others have none.
func TestForgedAddressesAreLimitedAndLockNobodyOut(t *testing.T) {
	a := newLandingAgent()
	socket, _ := runAgent(t, a)
	var log strings.Builder
	s := NewSenderServer(Options{Socket: socket, ProxyUIDs: []uint32{0}, Log: slog.New(slog.NewTextHandler(&log, nil))})
	now := time.Now()
	s.now = func() time.Time { return now }
	for kind := range maxRequests {
		for i := range 2000 {
			s.limiter.admit(requestKind(kind), publicVisitor{netip.AddrFrom4([4]byte{10, byte(i), byte(i >> 8), 1}), true}, now)
		}
	}
	if w := viaProxy(s, http.MethodGet, "/", "198.51.100.7"); w.Code != http.StatusOK || len(a.visitors) > 0 || !strings.Contains(w.Body.String(), landingEnglish.visitorUnchecked) {
		t.Errorf("status %d after the lookup of %v:\n%s", w.Code, a.visitors, w.Body)
	}
	for _, from := range []string{"198.51.100.7", ""} {
		for range 2 * maxRequests[linkView] {
			for _, x := range [][2]string{{http.MethodGet, "/"}, {http.MethodPost, "/"}, {http.MethodGet, "/known"}} {
				if w := viaProxy(s, x[0], x[1], from); w.Code != http.StatusOK {
					t.Fatalf("%s from %q: status %d", x, from, w.Code)
				}
			}
		}
	}
	if n := strings.Count(log.String(), "does not set X-Forwarded-For"); n != 1 {
		t.Errorf("%d warnings, want one:\n%s", n, &log)
	}
}

func TestLinkViewsAreLimitedPerVisitor(t *testing.T) {
	socket, _ := runAgent(t, newSenderAgent())
	s := NewSenderServer(Options{Socket: socket, ProxyUIDs: []uint32{0}, Log: slog.New(slog.DiscardHandler)})
	s.now = func() time.Time { return time.Unix(60, 0) }
	for i := range maxRequests[linkView] + 1 {
		if w := viaProxy(s, http.MethodGet, "/known", fmt.Sprintf("2001:db8::%x", i)); (w.Code == http.StatusTooManyRequests) != (i == maxRequests[linkView]) {
			t.Fatalf("view %d: status %d", i, w.Code)
		}
	}
	if w := viaProxy(s, http.MethodGet, "/known", "192.0.2.1"); w.Code != http.StatusOK {
		t.Errorf("another visitor of the same link gets status %d", w.Code)
	}
}

func TestRequestsWithoutAddressWaitForEachOther(t *testing.T) {
	for _, path := range []string{"/", "/known"} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			s := NewSenderServer(Options{Socket: t.TempDir() + "/none", Log: slog.New(slog.NewTextHandler(&log, nil))})
			s.policyCache.set(&control.Policy{Page: "https://mx.example.org/blocked/"}, time.Now())
			s.overflowSlot <- struct{}{}
			viaProxy(s, http.MethodPost, path, "")
			if !strings.Contains(log.String(), context.DeadlineExceeded.Error()) {
				t.Errorf("%s did not wait: %s", path, &log)
			}
		})
	}
}
