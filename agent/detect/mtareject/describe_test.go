package mtareject

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWhyNotBlocked(t *testing.T) {
	const list = "bl.example.net"
	once := func(h *testHost) { h.rejectSession(botAddr, list) }
	twice := func(h *testHost) { once(h); once(h) }

	for name, tt := range map[string]struct {
		history             func(*testHost)
		isKnown, isDelisted bool
		want                string
	}{
		"no rejection":   {history: func(*testHost) {}},
		"accepted since": {history: func(h *testHost) { once(h); h.acceptSession(botAddr) }},
		"one session":    {history: once, want: "in 1 session, but a block needs a second session"},
		"known client":   {history: once, isKnown: true, want: "does not block a client that has delivered mail"},
		"delisted":       {history: twice, isDelisted: true, want: "a block needs a query that confirms the listing"},
		"confirmed":      {history: twice, want: "only a new rejection can cause a block"},
		"old lines": {
			history: func(h *testHost) { twice(h); time.Sleep(2 * day) },
			want:    "too long ago to cause a block",
		},
		"accepted in between": {
			history: func(h *testHost) { once(h); h.acceptSession(botAddr); once(h) },
			want:    "also accepted it in between",
		},
		"deferred": {
			history: func(h *testHost) { h.logPostfixRejection(botAddr, deferral, list) },
			want:    "deferred its mail because of a DNSBL, and that causes no block",
		},
		"unnamed list": {
			history: func(h *testHost) { h.logPostfixRejection(botAddr, byFilter, "") },
			want:    "this node uses no DNSBL that can confirm that",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				answer := listOnly("127.0.0.2", botAddr)
				if tt.isDelisted {
					answer = listNothing
				}
				h := startTestHost(t, answer)
				tt.history(h)
				time.Sleep(time.Minute)

				got, _ := h.tracker.WhyNotBlocked(botAddr, tt.isKnown)
				if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
					t.Errorf("WhyNotBlocked = %q, want %q", got, tt.want)
				}
			})
		})
	}
}

func TestWhyNotBlockedNamesMissingIPv6TestEntry(t *testing.T) {
	client := netip.MustParseAddr("2001:db8:1::7")
	for hasTestEntry, want := range map[bool]string{
		false: "the list has no test entry for IPv6",
		true:  "a block needs a query that confirms the listing",
	} {
		synctest.Test(t, func(t *testing.T) {
			h := newTestHost(t, listNothing)
			h.dns.ipv6 = hasTestEntry
			h.start()

			h.rejectSession(client, "bl.example.net")
			h.rejectSession(client, "bl.example.net")
			time.Sleep(time.Minute)

			const isKnown = false
			if got, _ := h.tracker.WhyNotBlocked(client, isKnown); !strings.Contains(got, want) {
				t.Errorf("with a test entry: %t: WhyNotBlocked = %q, want %q", hasTestEntry, got, want)
			}
		})
	}
}
