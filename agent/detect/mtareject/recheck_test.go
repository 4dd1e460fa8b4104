package mtareject

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

// BlockedBy implements Blocks.
func (h *testHost) BlockedBy(zone string) (prefixes []netip.Prefix) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for _, r := range h.blocked {
		if r.List == zone {
			prefixes = append(prefixes, netip.PrefixFrom(r.Source, r.Source.BitLen()))
		}
	}
	return prefixes
}

// Lift implements Blocks.
func (h *testHost) Lift(p netip.Prefix) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if slices.Contains(h.enforced, zenZone) {
		h.t.Errorf("the block of %s applied again before it was lifted", p)
	}
	h.blocked = slices.DeleteFunc(h.blocked, func(r Rejection) bool { return p.Contains(r.Source) })
}

var (
	residentialAddr = netip.MustParseAddr("198.18.0.8")
	ipv6BotAddr     = netip.MustParseAddr("2001:db8:7::7")
	blockedAddrs    = []netip.Addr{botAddr, residentialAddr, ipv6BotAddr}
)

// startHostWithBlocks returns a host that has blocked blockedAddrs because of zenZone.
func startHostWithBlocks(t *testing.T) *testHost {
	h := newTestHost(t, func(zone string, a netip.Addr) string {
		if a == residentialAddr {
			return codePBL
		}
		return listOnly(codeXBL, blockedAddrs...)(zone, a)
	})
	h.dns.ipv6 = true
	h.start()

	for _, a := range blockedAddrs {
		h.rejectSession(a, zenZone)
		h.rejectSession(a, zenZone)
	}
	h.checkBlockCount("before the fault", len(blockedAddrs))
	return h
}

// changeAnswers changes the answers of the lists, and waits until the Tracker has noticed that.
func (h *testHost) changeAnswers(code answerFunc) {
	h.dns.mu.Lock()
	h.dns.code = code
	h.dns.mu.Unlock()

	time.Sleep(70 * time.Minute) // longer than any delay of a health check
	synctest.Wait()
}

// restartWithAnswers changes the answers of the lists while the Tracker is stopped.
func (h *testHost) restartWithAnswers(code answerFunc) {
	h.stop()
	if state, ok := h.tracker.Save(); ok {
		h.savedState = state
	}

	h.dns.code = code
	h.start()
	h.changeAnswers(code)
}

func (h *testHost) checkBlocked(when string, want ...netip.Addr) {
	h.t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()

	var got []netip.Addr
	for _, r := range h.blocked {
		got = append(got, r.Source)
	}
	if diff := cmp.Diff(want, got, cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); diff != "" {
		h.t.Errorf("blocked clients %s mismatch (-want +got):\n%s", when, diff)
	}
}

func TestBlocksAfterRecoveryOfList(t *testing.T) {
	timesOutForBot := func(_ string, a netip.Addr) string {
		if a == botAddr {
			return timesOut
		}
		return notListed
	}

	for _, tt := range []struct {
		name     string
		fault    string
		recovery answerFunc
		want     []netip.Addr
	}{
		{"empty, then without the clients", emptyZone, listNothing, nil},
		{"empty, then with one client", emptyZone, listOnly(codeXBL, botAddr), []netip.Addr{botAddr}},
		{"empty, then with all clients", emptyZone, listOnly(codeXBL, blockedAddrs...), blockedAddrs},
		{"empty, then no answer about one client", emptyZone, timesOutForBot, []netip.Addr{botAddr}},
		{"timeout", timesOut, listNothing, blockedAddrs},
		{"error code", codeOpenResolver, listNothing, blockedAddrs},
	} {
		for how, change := range map[string]func(*testHost, answerFunc){
			"running":   (*testHost).changeAnswers,
			"restarted": (*testHost).restartWithAnswers,
		} {
			t.Run(tt.name+"/"+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					h := startHostWithBlocks(t)
					change(h, answerAlways(tt.fault))
					h.checkBlocked("during the fault", blockedAddrs...)

					change(h, tt.recovery)
					h.checkBlocked("after the recovery", tt.want...)
					h.checkEnforced("after the recovery", zenAndPBL)
				})
			})
		}
	}
}

func TestRecheckResumesIfListIsEmptiedDuringIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHostWithBlocks(t)
		h.changeAnswers(answerAlways(emptyZone))

		var isEmpty atomic.Bool
		h.changeAnswers(func(_ string, a netip.Addr) string {
			if a == botAddr {
				isEmpty.Store(true)
			}
			if isEmpty.Load() {
				return emptyZone
			}
			return notListed
		})
		h.checkBlocked("during the second fault", blockedAddrs...)
		h.checkEnforced("during the second fault", "")

		h.changeAnswers(listNothing)
		h.checkBlocked("after the second recovery")
	})
}

// blockList implements Blocks for prefixes that zenZone has caused to be blocked.
type blockList []netip.Prefix

func (l *blockList) BlockedBy(zone string) []netip.Prefix {
	if zone != zenZone {
		return nil
	}
	return slices.Clone(*l)
}

func (l *blockList) Lift(p netip.Prefix) {
	*l = slices.DeleteFunc(*l, func(b netip.Prefix) bool { return b.Bits() >= p.Bits() && p.Overlaps(b) })
}

func TestRecheckKeepsNetworkOfListedAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHostWithBlocks(t)
		synctest.Wait()
		h.tracker.mu.Lock()
		h.tracker.lists[zenZone].WasEmpty = true
		h.tracker.mu.Unlock()

		want := blockList{netip.PrefixFrom(ipv6BotAddr, 64).Masked(), netip.PrefixFrom(ipv6BotAddr, 128)}
		delisted := blockList{netip.MustParsePrefix("2001:db8:8::/64"), netip.MustParsePrefix("2001:db8:8::8/128")}
		blocks := slices.Concat(want, delisted)
		h.tracker.recheckList(t.Context(), zenZone, &blocks)

		if !slices.Equal(blocks, want) {
			t.Errorf("the blocks after the recheck are %v, want %v", blocks, want)
		}
	})
}
