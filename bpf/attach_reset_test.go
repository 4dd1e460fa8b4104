package bpf

import (
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/bpf/internal/nic"
)

// simulateDriver gives veth devices the properties of another driver until the test ends.
func simulateDriver(t *testing.T, name string) {
	nic.Drivers["veth"] = nic.Drivers[name]
	t.Cleanup(func() { nic.Drivers["veth"] = nic.Driver{} })
}

// leaveNativeLink leaves the pins of a stopped agent that has blocked the attacker with native XDP.
func leaveNativeLink(t *testing.T, opts Options) Attachment {
	t.Helper()
	opts.Attach = Native
	s := openTestShield(t, opts)
	defer s.Close()

	blockAttacker(t, s)
	must(t, s.Attach())
	return wantMode(t, s, Native)
}

// Leaving native XDP resets the link too, so an existing attachment stays until the operator detaches it.
func TestAutoKeepsNativeXDPThatItWouldNotAttach(t *testing.T) {
	for _, uplink := range []string{hostDev, "vlan42"} {
		t.Run(uplink, func(t *testing.T) {
			pair := newVethPair(t)
			simulateDriver(t, "igb")
			if uplink != hostDev {
				attrs := netlink.LinkAttrs{Name: uplink, ParentIndex: pair.dev.Attrs().Index}
				addDevice(t, &netlink.Vlan{LinkAttrs: attrs, VlanId: 42})
			}
			addDefaultRoute(t, uplink, 1)
			opts := Options{Pins: testPins(t), Interfaces: []string{"auto"}}
			before := leaveNativeLink(t, opts)

			s := openTestShield(t, opts)
			must(t, s.Attach())
			forceNewGeneration(t, s)
			must(t, s.Attach())
			after := wantMode(t, s, Native)
			wantNote(t, after, "takes the link down")
			if after.LinkID != before.LinkID {
				t.Errorf("the BPF link is %d, want the earlier agent's link %d", after.LinkID, before.LinkID)
			}

			must(t, s.Detach())
			must(t, s.Attach())
			wantInterface(t, s, uplink)
			wantMode(t, s, fallbackMode())

			for mode, want := range map[Mode]Mode{Auto: fallbackMode(), Native: Native} {
				plans, err := Plans(opts.Interfaces, mode)
				must(t, err)
				if len(plans) != 1 || plans[0].Ways[0] != want || !strings.Contains(plans[0].Why, "`attach: native`") {
					t.Errorf("Plans(%s) = %+v, want %s and the cost of `attach: native`", mode, plans, want)
				}
			}
		})
	}
}

func TestOnWithoutAgentResetsLinkOnlyIfConfigured(t *testing.T) {
	for mode, want := range map[Mode]Mode{Auto: fallbackMode(), Native: Native} {
		t.Run(string(mode), func(t *testing.T) {
			pair := newVethPair(t)
			simulateDriver(t, "igb")
			opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}, Attach: mode}
			leaveNativeLink(t, opts)
			openTestShield(t, opts).Close()

			detached, err := Off(opts.Pins, withoutPurge)
			must(t, err)
			attached, err := On(opts.Pins, detached)
			must(t, err)
			if len(attached) != 1 || attached[0].Mode != want {
				t.Errorf("On = %+v, want one attachment with %s", attached, want)
			}
			if pair.passes(t, attackerIP) {
				t.Error("a packet of the blocked source passed")
			}
		})
	}
}

// If each update resets the link, Open moves the interface to tc instead of updating it.
func TestOpenLeavesDriverThatResetsAtEachUpdate(t *testing.T) {
	pair := newVethPair(t)
	simulateDriver(t, "bnxt_en")
	opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}}
	leaveNativeLink(t, opts)

	s := openTestShield(t, opts)
	wantMode(t, s, fallbackMode())
	if pair.passes(t, attackerIP) {
		t.Error("a packet of the blocked source passed")
	}
}

// With jumbo frames, veth rejects a program that cannot read packets with several buffers.
func TestDriverRejectsProgramOfGrownTable(t *testing.T) {
	t.Parallel()
	for _, mode := range []Mode{Auto, Native} {
		t.Run(string(mode), func(t *testing.T) {
			pair := newVethPair(t)
			if !hasMultiBufferXDP() {
				t.Skip("skipped: needs Linux 5.18")
			}
			pair.peer = &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: peerDev}}
			must(t, pair.setMTU(t, 9000))
			s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: mode})
			blockAttacker(t, s)
			must(t, s.Attach())
			wantMode(t, s, Native)

			s.builder.elfSpec.Programs[shieldProgMxshieldXdp].Flags &^= flagXDPFrags
			stop := repeatInBackground(func() error { return pair.send(attackerIP, 0) })
			err := s.growTable(familyV4, 0)
			must(t, stop())
			pair.checkNoLeaks(t)

			if mode == Native {
				wantHint(t, err, "MTU 9000", "ip link set dev "+hostDev)
				wantMode(t, s, Native)
				return
			}
			must(t, err)
			must(t, s.Attach())
			wantNote(t, wantMode(t, s, fallbackMode()), "MTU 9000")
		})
	}
}

func TestNoteAtTCNamesNativeXDPAndItsCost(t *testing.T) {
	for _, mode := range []Mode{Auto, Clsact} {
		t.Run(string(mode), func(t *testing.T) {
			newVethPair(t)
			restoreVethDrawback(t)
			s := openTestShield(t, Options{Pins: testPins(t), Interfaces: []string{hostDev}, Attach: mode})
			must(t, s.Attach())

			wantNote(t, singleAttachment(t, s), "`attach: native` drops packets faster, at a cost: native XDP")
		})
	}
}
