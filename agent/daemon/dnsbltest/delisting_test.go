package dnsbltest

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

func TestBlockForPointsEndsOnlyAfterDelisting(t *testing.T) {
	for _, address := range []string{"203.0.113.7", "2001:db8::25"} {
		synctest.Test(t, func(t *testing.T) {
			h := startHost(t, setup{server: servers[0], setting: settings[1]})
			c := &client{addr: netip.MustParseAddr(address), codes: []string{sbl, css}}
			h.introduce(c)
			h.attempt(c)
			h.wait(time.Minute)

			for _, codes := range [][]string{c.codes, {"127.255.255.254"}, {css}, nil} {
				h.dnsbl.set(c.addr, codes...)
				h.wait(block.DNSBLTrialInterval)
				if got, want := h.blocks(c.addr), codes != nil; got != want {
					t.Errorf("%s with the answer %v is blocked: %t, want %t", address, codes, got, want)
				}
			}
		})
	}
}

func TestResolverThatAnswersNXDOMAINLiftsNoBlock(t *testing.T) {
	for _, address := range []string{"203.0.113.7", "2001:db8::25"} {
		synctest.Test(t, func(t *testing.T) {
			h := startHost(t, setup{server: servers[0], setting: settings[1]})
			c := h.newClient(address, sbl, css)
			h.attempt(c)
			h.wait(block.DNSBLTrialInterval - 35*time.Second) // until just before the recheck

			h.dnsbl.mu.Lock()
			clear(h.dnsbl.codes)
			h.dnsbl.mu.Unlock()
			for _, d := range []time.Duration{time.Minute, block.DNSBLTrialInterval} {
				h.wait(d)
				if !h.blocks(c.addr) {
					t.Errorf("%s is not blocked after %v, want its block to remain", address, d)
				}
			}
		})
	}
}

// The rejection is logged after the block. A bot must not get an unlimited trial, whatever the server's wording.
func TestTrialOfBlockForPointsIsLimited(t *testing.T) {
	for _, server := range []server{servers[1], servers[5], rspamd} {
		synctest.Test(t, func(t *testing.T) {
			h := startHost(t, setup{server: server, setting: settings[1]})
			c := h.newClient("203.0.113.7", sbl, css)
			h.attempt(c)
			h.wait(time.Hour)

			sessions := 0
			for sessions < 10 && h.attempt(c) {
				sessions++
				h.wait(time.Second)
			}
			if sessions < 1 || sessions > 4 {
				t.Errorf("%s: the trial has %d sessions, want 1 to 4", server.name, sessions)
			}
		})
	}
}

// The agent learns Exim's lists only from its log.
func TestOwnAddressesWarnUntilListIsKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHost(t, setup{server: servers[2], setting: settings[4]})
		for _, want := range []int{1, 0} {
			warnings := map[string]string{}
			h.agent.Reputation.Status(&control.Status{}, warnings)
			if len(warnings) != want {
				t.Errorf("warnings = %v, want %d", warnings, want)
			}

			h.attempt(&client{addr: netip.MustParseAddr("203.0.113.7"), recipients: 1})
			h.wait(time.Minute)
		}
	})
}
