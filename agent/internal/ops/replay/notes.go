package replay

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file explains where a replay blocks less than a reader would expect.

// newInstallationNote reports the blocks that were shortened or not made because replay begins as a new installation.
func (r *replay) newInstallationNote() []score.Notice {
	shortened, times := 0, slices.Collect(maps.Values(r.heldBack))
	for _, b := range r.blocks {
		if b.shortened {
			shortened++
			times = append(times, b.At)
		}
	}
	var effects []string
	if shortened > 0 {
		effects = append(effects, "limited "+count(shortened, "block", "blocks")+" to 3 hours")
	}
	if len(r.heldBack) > 0 {
		var names []string
		for _, p := range slices.SortedFunc(maps.Keys(r.heldBack), netip.Prefix.Compare) {
			names = append(names, p.String())
		}
		effects = append(effects, "held back the block of "+and(names))
	}
	if len(effects) == 0 {
		return nil
	}
	return []score.Notice{{Key: "new installation", Since: slices.MinFunc(times, time.Time.Compare).UTC(),
		Text: "replay treats the first three days of the logs as a new installation, which " + and(effects)}}
}

// minProxyFailures is how many failed logins from a private address suggest that it is a proxy.
const minProxyFailures = 50

// proxyNotes names the private addresses that would have been blocked for brute force, if they were not exempt.
func (r *replay) proxyNotes() (notes []score.Notice) {
	for _, p := range slices.SortedFunc(maps.Keys(r.spared), netip.Prefix.Compare) {
		if x := r.spared[p]; x.failedLogins >= minProxyFailures {
			notes = append(notes, score.Notice{Key: "proxy " + p.String(), Since: x.At, Text: fmt.Sprintf(
				"%s is a private address with %d failed logins. It is probably a proxy, NAT or webmail server that hides the clients' "+
					"addresses, so they cannot be blocked here: enable the PROXY protocol, and run mxshield on that host",
				control.ShortPrefix(p), x.failedLogins)})
		}
	}
	return notes
}

// isInternal reports whether an address cannot be that of a client on the internet.
func isInternal(a netip.Addr) bool { return a.IsPrivate() || a.IsLoopback() || a.IsLinkLocalUnicast() }

// countProxyFailures counts the failed logins of an exempt internal address. v is the verdict that this event led to,
// or nil.
func (r *replay) countProxyFailures(a netip.Addr, n int, v *score.Verdict) {
	switch x := r.spared[r.prefix(a)]; {
	case x == nil:
	case x.failedLogins > 0:
		x.failedLogins += n
	case v != nil && v.Cause == block.AuthBrute:
		x.failedLogins = max(n, int(v.Evidence.Counts[maillog.AuthFailure]))
	}
}
