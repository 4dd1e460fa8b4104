package history

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// KnownIn returns the clients for which Activity.IsKnown holds and that a prefix in list covers, wholly or in part.
// They are sorted by address. sourceOf returns the client that contains an address.
func (h *History) KnownIn(
	list iter.Seq[netip.Prefix], sourceOf func(netip.Addr) netip.Prefix, now time.Time,
) []netip.Prefix {
	found := map[netip.Prefix]bool{}
	addIfKnown := func(a netip.Addr) {
		if h.Activity(a, now).IsKnown() {
			found[sourceOf(a)] = true
		}
	}

	// One lookup suffices for a prefix that lies within a client.
	var networks netkey.PrefixSet
	for p := range list {
		addIfKnown(p.Addr())
		if !p.IsSingleIP() {
			networks.Add(p)
		}
	}

	// A network has too many addresses to look them up, so check which of the recorded clients are in one.
	if networks.Len() > 0 {
		for a := range h.clientsWithActivity(now) {
			if _, ok := networks.Covering(netip.PrefixFrom(a, a.BitLen())); ok {
				addIfKnown(a)
			}
		}
	}

	return slices.SortedFunc(maps.Keys(found), netip.Prefix.Compare)
}

// clientsWithActivity iterates over the clients that have a record of mail or logins. It may repeat a client.
func (h *History) clientsWithActivity(now time.Time) iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		for a := range h.Senders.Tracked {
			if !yield(a) {
				return
			}
		}
		for p := range h.WithAcceptedMail {
			if !yield(p.Addr()) {
				return
			}
		}
		for _, a := range h.SourcesWithLogins(now) {
			if !yield(a) {
				return
			}
		}
	}
}
