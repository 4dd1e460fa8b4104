package dnsbltest

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv"
)

var confirmOnly = setting{
	name:     "confirm_only",
	zone:     publicZone,
	config:   "dns: {lists: [{zone: zen.spamhaus.org, confirm_only: true}]}",
	hasLists: true,
}

var rspamd = server{
	name:        "Rspamd",
	files:       []string{"postfix", "milter"},
	timeLayout:  time.Stamp,
	filterText:  "Spam message rejected",
	hidesCause:  true,
	rejectsOnce: true,
}

// newClient lists an unknown client that makes two attempts.
func (h *host) newClient(address string, codes ...string) *client {
	c := &client{addr: netip.MustParseAddr(address), codes: codes, attempts: 2, pause: time.Minute, recipients: 1}
	h.introduce(c)
	return c
}

func TestConfirmOnlyListFollowsRuleOnEveryServer(t *testing.T) {
	testenv.Require(t, testenv.Long)
	for _, server := range servers {
		checkSetup(t, setup{server: server, setting: confirmOnly})
	}
}

func TestSpamRejectionsOfListedClientFollowRule(t *testing.T) {
	for _, address := range []string{"203.0.113.7", "2001:db8::25"} {
		synctest.Test(t, func(t *testing.T) {
			h := startHost(t, setup{server: rspamd, setting: confirmOnly})
			o := &observation{column: column{client: *h.newClient(address, xbl), isDelisted: true}}
			h.observeBlock(o)
			h.retryAndAwaitTrial(o)
			h.observeTrial(o)
			h.retryAndAwaitTrial(o)
			h.observeDelisting(o)

			if got := o.result(); got != lifted {
				t.Errorf("%s: got %q, want %q", address, got, lifted)
			}
			if _, at, _ := h.agent.MTARejects.RejectingList(o.addr); !at.IsZero() {
				t.Errorf("%s: a DNSBL rejection is reported at %v, want none", address, at)
			}
		})
	}
}

func TestConfirmOnlyListIsQueriedOnlyForRejectedClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHost(t, setup{server: rspamd, setting: confirmOnly})
		for _, address := range []string{"203.0.113.7", "2001:db8::25"} {
			sender := h.newClient(address, sbl, css, xbl)
			for i := range 6 {
				if !h.deliver(sender.addr) {
					t.Errorf("message %d of %s is dropped, want it delivered", i+1, address)
				}
				h.wait(time.Minute)
			}

			lists := h.agent.DNSLists.Engine()
			lists.PointsBeforeAccept(t.Context(), sender.addr)
			lists.Recheck(t.Context(), sender.addr, nil)
			if n := h.dnsbl.queryCount(sender.addr); n != 0 {
				t.Errorf("%d queries about %s, want none", n, address)
			}
		}

		h.attemptUntilBlocked(h.newClient("198.18.0.1", xbl))
		var status control.Status
		h.agent.DNSLists.Status(&status, map[string]string{})
		h.agent.Pipeline.MTARejectStatus(&status, map[string]string{})
		if got := status.DNS.Lists[0]; !got.ConfirmOnly || !got.Blocks || got.Asked != 1 || got.Listed != 1 {
			t.Errorf("status = %+v, want a list that only confirms, and has found one client listed", got)
		}
	})
}

// A policy server that accepts some mail of listed clients may apply the list only to some recipients. For a spam
// filter, that is normal.
func TestExceptionsFromConfirmOnlyList(t *testing.T) {
	for _, server := range []server{servers[5], rspamd} {
		synctest.Test(t, func(t *testing.T) {
			h := startHost(t, setup{server: server, setting: confirmOnly})
			for _, address := range []string{"198.18.1.1", "198.18.2.1"} {
				c := h.newClient(address, css)
				h.attempt(c)
				h.deliver(c.addr)
				if h.attemptUntilBlocked(c) != 0 {
					t.Errorf("%s: %s is blocked, want it exempt for its accepted mail", server.name, address)
				}
			}

			got := h.attemptUntilBlocked(h.newClient("198.18.3.1", xbl)) != 0
			if want := server.name == rspamd.name; got != want {
				t.Errorf("%s: a further client is blocked: %t, want %t", server.name, got, want)
			}
		})
	}
}

func TestPostscreenRepliesBeforeBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHost(t, setup{server: servers[1], setting: settings[0]})
		c := h.newClient("203.0.113.7", xbl)
		h.attempt(c)

		second := h.newSession(c)
		for _, section := range []string{"connect", "reject"} {
			h.log(section, second, 1)
			h.wait(time.Second)
			if got, want := h.blocks(c.addr), section == "reject"; got != want {
				t.Errorf("blocked after the second %s: %t, want %t", section, got, want)
			}
		}
	})
}
