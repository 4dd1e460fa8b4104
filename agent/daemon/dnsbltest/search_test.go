package dnsbltest

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestRandomClients searches for a client that is not treated by the rule. Each round runs the same clients without
// and with dns.lists.
func TestRandomClients(t *testing.T) {
	rounds := 3 * len(servers)
	switch {
	case testenv.Long.IsMet():
		rounds = 100 * len(servers)
	case testing.Short():
		rounds = 3
	}

	seed := seeds.ForTest(t)
	for round := range rounds {
		r := rand.New(rand.NewPCG(seed, uint64(round)))
		s := setup{
			server:   servers[round%len(servers)],
			hasUsers: r.IntN(2) == 0,
			defers:   round/len(servers)%3 == 2,
		}
		var clients []*client
		for i := range 12 {
			clients = append(clients, randomClient(r, s.server, i))
		}

		zone := oneOf(r, publicZone, keyedZone)
		for _, s.setting = range settings {
			if s.setting.zone != zone || s.setting.name == "dns.own" {
				continue
			}
			t.Run(fmt.Sprintf("%d/%s", round, s), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { startHost(t, s).checkClients(clients) })
			})
		}
	}
}

func oneOf[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// randomClient returns a client in the i-th network. It makes one attempt, or keeps trying for at least 30 seconds. The
// server also rejects a client without codes, as it does after a delisting while it has the old answer in its cache.
func randomClient(r *rand.Rand, s server, i int) *client {
	c := &client{
		addr:           netip.AddrFrom4([4]byte{198, 18, byte(i), 1}),
		codes:          oneOf(r, [][]string{nil, nil, {sbl}, {css}, {xbl}, {pbl}, {xbl, pbl}, {pbl, css}}...),
		isKnown:        r.IntN(5) == 0,
		attempts:       1,
		pause:          oneOf(r, time.Second/4, time.Second, 3*time.Second, 25*time.Second, 11*time.Minute, time.Hour),
		recipients:     oneOf(r, 1, 1, 2, 5, 15),
		recipientPause: oneOf(r, 0, time.Second/10, time.Second),
		sendsBounces:   r.IntN(6) == 0 && !s.decidesAtOnce,
	}
	if r.IntN(3) == 0 && !s.onlyIPv4 {
		c.addr = netip.MustParseAddr(fmt.Sprintf("2001:db8:%x::1", 0x100+i))
	}
	if r.IntN(4) == 0 && s.isPostfix() {
		c.recipientPause = 30 * time.Second // in other logs, such a pause looks like the end of a session
	}
	if r.IntN(6) > 0 {
		c.attempts = 2 + r.IntN(3) + int(30*time.Second/(c.pause+c.recipientPause))
		c.extraSessions = oneOf(r, 0, 0, 1, 4)
	}

	const maxRejections = 400 // 500 are a storm, which has its own rule
	if c.attempts*(1+c.extraSessions)*c.recipients > maxRejections {
		return randomClient(r, s, i)
	}
	return c
}

// exemption returns why a client must not be blocked, or "" if it must be.
func (s setup) exemption(c *client) string {
	switch {
	case len(c.codes) == 0:
		return "it is not listed"
	case c.isKnown:
		return "it is known"
	case s.defers:
		return "it is only deferred"
	case c.sendsBounces:
		return "it sends only bounces"
	case c.attempts == 1:
		return "it has only one session"
	}
	return s.exception(c.codes)
}

// maxQueries returns how often an agent with an empty config may query the DNSBL about an unlisted client that is
// active for the given time. As in release 0.7.0, only repeated rejections by the MTA cause queries, once a minute.
func (s setup) maxQueries(c *client, active time.Duration) int {
	if s.server.filterText != "" || s.defers || c.sendsBounces || c.attempts == 1 {
		return 0
	}
	return 1 + int(active/time.Minute)
}

func (h *host) checkClients(clients []*client) {
	for _, c := range clients {
		h.introduce(c)
		if n := h.dnsbl.queryCount(c.addr); n > 0 && !h.setting.hasLists {
			h.t.Errorf("accepted mail has caused %d DNSBL queries, want none: %s", n, c)
		}
	}
	h.wait(10 * time.Minute)

	for i, c := range clients {
		h.checkClient(c)

		// Without other mail, five listed partners would rightly suspend the list.
		for network := range byte(2) {
			h.deliver(netip.AddrFrom4([4]byte{198, 19, network, byte(2 + i)}))
		}
	}
}

func (h *host) checkClient(c *client) {
	start := time.Now()
	attempts := h.attemptUntilBlocked(c)
	active := time.Since(start) - c.pause
	h.wait(time.Minute) // a wrong block may come late

	switch exemption := h.exemption(c); {
	case exemption != "" && h.blocks(c.addr):
		cause := h.decision(c.addr).By.Cause
		h.t.Errorf("blocked for %s after attempt %d, want no block because %s: %s", cause, attempts, exemption, c)
	case exemption == "" && attempts == 0:
		h.t.Errorf("not blocked, want a block: %s", c)
	case attempts == 1 && c.extraSessions == 0:
		h.t.Errorf("blocked in its first session, want a second one: %s", c)
	}

	if len(c.codes) == 0 && !h.setting.hasLists {
		if got, want := h.dnsbl.queryCount(c.addr), h.maxQueries(c, active); got > want {
			h.t.Errorf("%d DNSBL queries, want at most %d: %s", got, want, c)
		}
	}
}

func (c *client) String() string {
	return fmt.Sprintf("%s with codes %v makes %d attempts %v apart, of %d sessions with %d recipients %v apart",
		c.addr, c.codes, c.attempts, c.pause, 1+c.extraSessions, c.recipients, c.recipientPause)
}
