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

// Thousands of requests come from different addresses in one network. The limiter admits a multiple of one visitor's
// limit, which grows with the size of the network (see limitLevels).
func TestRateLimiterCountsNetworksTogether(t *testing.T) {
	const requests = 5000
	const fromProxy, fromOtherUser = true, false
	perVisitor := maxRequests[landingView]
	if perVisitor != 30 {
		t.Errorf("one visitor may view the landing page %d times a minute, want 30", perVisitor)
	}
	now := time.Unix(60, 0) // the start of a minute

	for _, tt := range []struct {
		name         string
		addr         func(i int) string // source of request i
		wantAdmitted int
		wantRest     admission // decision on the remaining requests
		other        string    // a visitor outside the network
		wantOther    admission
	}{
		{
			name:         "a /64",
			addr:         func(i int) string { return fmt.Sprintf("2001:db8:1:2::%x", i) },
			wantAdmitted: perVisitor,
			wantRest:     overLimit,
			other:        "2001:db8:1:3::1",
			wantOther:    admitted,
		},
		{
			name:         "a /48",
			addr:         func(i int) string { return fmt.Sprintf("2001:db8:1:%x::1", i) },
			wantAdmitted: 4 * perVisitor,
			wantRest:     overLimit,
			other:        "2001:db8:2::1",
			wantOther:    admitted,
		},
		{
			name:         "a /24",
			addr:         func(i int) string { return fmt.Sprint("192.0.2.", i%256) },
			wantAdmitted: 4 * perVisitor,
			wantRest:     overLimit,
			other:        "192.0.3.1",
			wantOther:    admitted,
		},
		{
			name:         "a /24 behind NAT64",
			addr:         func(i int) string { return fmt.Sprint("64:ff9b::192.0.2.", i%256) },
			wantAdmitted: 4 * perVisitor,
			wantRest:     overLimit,
			other:        "64:ff9b::192.0.3.1",
			wantOther:    admitted,
		},
		{
			name:         "a /32",
			addr:         func(i int) string { return fmt.Sprintf("2001:db8:%x::1", i) },
			wantAdmitted: 10 * perVisitor,
			wantRest:     reduced,
			other:        "192.0.2.1",
			wantOther:    admitted,
		},
		{
			name:         "everywhere",
			addr:         func(i int) string { return fmt.Sprintf("10.%d.%d.1", i%256, i/256) },
			wantAdmitted: 40 * perVisitor,
			wantRest:     reduced,
			other:        "2001:db8::1",
			wantOther:    reduced,
		},
	} {
		var limiter rateLimiter
		admit := func(addr string, trusted bool, at time.Time) admission {
			return limiter.admit(landingView, publicVisitor{netip.MustParseAddr(addr), trusted}, at)
		}

		got := map[admission]int{}
		for i := range requests {
			decision := admit(tt.addr(i), fromProxy, now)
			got[decision]++
		}

		want := map[admission]int{admitted: tt.wantAdmitted, tt.wantRest: requests - tt.wantAdmitted}
		if !maps.Equal(got, want) {
			t.Errorf("%s: requests by decision = %v, want %v", tt.name, got, want)
		}
		if limit := len(limitLevels) * tt.wantAdmitted; len(limiter.counts) > limit {
			t.Errorf("%s: the limiter has %d counters, want at most %d", tt.name, len(limiter.counts), limit)
		}

		if got := admit(tt.other, fromProxy, now); got != tt.wantOther {
			t.Errorf("%s: decision for %s = %v, want %v", tt.name, tt.other, got, tt.wantOther)
		}
		if got := admit(tt.addr(0), fromOtherUser, now); got != admitted {
			t.Errorf("%s: decision for another local user = %v, want %v", tt.name, got, admitted)
		}
		if got := admit(tt.addr(0), fromProxy, now.Add(time.Minute)); got != admitted {
			t.Errorf("%s: decision a minute later = %v, want %v", tt.name, got, admitted)
		}
	}
}

// Other visitors use up a limit that leads to reduced service. An address and its /48 must still have their own limits.
func TestOwnLimitsApplyDuringReducedService(t *testing.T) {
	for _, tt := range []struct {
		name   string
		format string // of the other visitors' addresses
		others int
	}{
		{"the same /32", "2001:db8:%x::1", 2000},
		{"everywhere", "2400:%x::1", 2000},
		{"more visitors than counters", "2400:%x::1", maxReducedCounters},
	} {
		for kind, limit := range maxRequests {
			var limiter rateLimiter
			now := time.Unix(60, 0)

			// send makes one request from each of n addresses, and counts the decisions.
			send := func(format string, n int) map[admission]int {
				decisions := map[admission]int{}
				for i := range n {
					v := publicVisitor{addr: netip.MustParseAddr(fmt.Sprintf(format, i))}
					decisions[limiter.admit(requestKind(kind), v, now)]++
				}
				return decisions
			}
			expect := func(format string, decision admission, served int) {
				t.Helper()
				const requests = 200
				want := map[admission]int{decision: served, overLimit: requests - served}
				if got := send(format, requests); !maps.Equal(got, want) {
					t.Errorf("%s, kind %d: decisions for %s = %v, want %v", tt.name, kind, format, got, want)
				}
			}

			send(tt.format, tt.others)
			expect("2001:db8:ffff:ffff::%x", reduced, limit)
			expect("2001:db8:ffff:%x::1", reduced, 3*limit) // the rest of the limit of that /48
			if got, want := len(limiter.reducedCounts), maxReducedCounters+len(limitLevels); got > want {
				t.Errorf("%s, kind %d: the limiter has %d counters, want at most %d", tt.name, kind, got, want)
			}

			now = now.Add(time.Minute)
			expect("2001:db8:ffff:ffff::%x", admitted, limit)
		}
	}
}

// viaProxy returns the response to a request from the trusted user 0. from is its X-Forwarded-For header, if any.
func viaProxy(s *SenderServer, method, path, from string) *httptest.ResponseRecorder {
	ctx := context.WithValue(context.Background(), peerUIDKey{}, uint32(0))
	r := httptest.NewRequestWithContext(ctx, method, path, strings.NewReader("message=nobody"))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if from != "" {
		r.Header.Set("X-Forwarded-For", from)
	}

	w := httptest.NewRecorder()
	s.Handler().ServeHTTP(w, r)
	return w
}

// If the proxy does not set X-Forwarded-For, a visitor can claim any address, and all others have none.
func TestForgedAddressesAreLimitedAndLockNobodyOut(t *testing.T) {
	agent := newLandingAgent()
	socket, _ := runAgent(t, agent)
	var log strings.Builder
	s := NewSenderServer(Options{Socket: socket, ProxyUIDs: []uint32{0}, Log: slog.New(slog.NewTextHandler(&log, nil))})
	now := time.Now()
	s.now = func() time.Time { return now }

	// Use up the limits for all visitors with forged addresses.
	for kind := range maxRequests {
		for i := range 2000 {
			forged := netip.AddrFrom4([4]byte{10, byte(i % 256), byte(i / 256), 1}) // each in its own /24
			s.limiter.admit(requestKind(kind), publicVisitor{addr: forged, trusted: true}, now)
		}
	}

	// The landing page no longer looks up a visitor's address.
	w := viaProxy(s, http.MethodGet, "/", "198.51.100.7")
	if w.Code != http.StatusOK {
		t.Errorf("status of the landing page = %d, want %d", w.Code, http.StatusOK)
	}
	if len(agent.visitors) > 0 {
		t.Errorf("the agent was queried for %v, want no queries", agent.visitors)
	}
	wantContains(t, "landing page", w.Body.String(), landingEnglish.visitorUnchecked)

	// A visitor is served within its own limits. Requests without an address have none.
	requests := []struct{ method, path string }{
		{http.MethodGet, "/"}, {http.MethodPost, "/"}, {http.MethodGet, "/known"},
	}
	for from, rounds := range map[string]int{"198.51.100.7": maxRequests[pastedBounce], "": 2 * maxRequests[linkView]} {
		for range rounds {
			for _, r := range requests {
				if w := viaProxy(s, r.method, r.path, from); w.Code != http.StatusOK {
					t.Fatalf("%s %s from %q: status %d, want %d", r.method, r.path, from, w.Code, http.StatusOK)
				}
			}
		}
	}

	if n := strings.Count(log.String(), "does not set X-Forwarded-For"); n != 1 {
		t.Errorf("logged %d warnings about the missing header, want one:\n%s", n, &log)
	}
}

func TestLinkViewsAreLimitedPerVisitor(t *testing.T) {
	socket, _ := runAgent(t, newSenderAgent())
	s := NewSenderServer(Options{Socket: socket, ProxyUIDs: []uint32{0}, Log: slog.New(slog.DiscardHandler)})
	s.now = func() time.Time { return time.Unix(60, 0) }

	limit := maxRequests[linkView]
	for i := range limit {
		w := viaProxy(s, http.MethodGet, "/known", fmt.Sprintf("2001:db8::%x", i))
		if w.Code != http.StatusOK {
			t.Fatalf("view %d from one /64: status %d, want %d", i, w.Code, http.StatusOK)
		}
	}

	w := viaProxy(s, http.MethodGet, "/known", fmt.Sprintf("2001:db8::%x", limit))
	if w.Code != http.StatusTooManyRequests {
		t.Errorf("one more view from that /64: status %d, want %d", w.Code, http.StatusTooManyRequests)
	}

	w = viaProxy(s, http.MethodGet, "/known", "192.0.2.1")
	if w.Code != http.StatusOK {
		t.Errorf("another visitor of the same link: status %d, want %d", w.Code, http.StatusOK)
	}
}

// Requests without an address are served one at a time. While the slot is taken, another one waits until it times out.
func TestRequestsWithoutAddressWaitForEachOther(t *testing.T) {
	for _, path := range []string{"/", "/known"} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			s := NewSenderServer(Options{Socket: t.TempDir() + "/none", Log: slog.New(slog.NewTextHandler(&log, nil))})
			s.policyCache.set(&control.Policy{Page: "https://mx.example.org/blocked/"})
			s.overflowSlot <- struct{}{} // another request holds the slot

			viaProxy(s, http.MethodPost, path, "")

			wantContains(t, "log after a request for "+path, log.String(), context.DeadlineExceeded.Error())
		})
	}
}
