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
