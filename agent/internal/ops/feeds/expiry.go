package feeds

import (
	"context"
	"iter"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// This file ends the prefixes that have their own expiry, which are CrowdSec's bans. It uses only the active lists, so
// it works in the same way after a restart and while the source is unreachable.

const expiryCheckInterval = 30 * time.Second

// RunExpiry removes expired prefixes from the active lists until ctx is canceled. Unlike Run, it depends neither on the
// config nor on the known senders.
func (s *Store) RunExpiry(ctx context.Context) {
	for {
		s.Fetcher.removeExpired(s.opts.Table.TrustedNow(time.Now()))
		if !task.Sleep(ctx, expiryCheckInterval) {
			return
		}
	}
}

func (f *Feeds) removeExpired(now time.Time) {
	f.applyMu.Lock()
	defer f.applyMu.Unlock()

	for _, l := range f.opts.Table.Lists() {
		if len(l.Expiries) > 0 && slices.Min(l.Expiries) <= now.Unix() {
			f.removePrefixes(&l, func(i int, _ netip.Prefix) bool { return hasExpired(&l, i, now) })
		}
	}
}

// hasExpired reports whether the prefix with index i has its own expiry and has reached it.
func hasExpired(l *block.FeedList, i int, now time.Time) bool {
	return l.Expiries != nil && l.Expiries[i] <= now.Unix()
}

// prefixesOf yields the prefixes of a list with their indexes in l.Expiries.
func prefixesOf(l *block.FeedList) iter.Seq2[int, netip.Prefix] {
	return func(yield func(int, netip.Prefix) bool) {
		i := -1
		l.List.Each(func(p netip.Prefix) bool {
			i++
			return yield(i, p)
		})
	}
}

// removePrefixes replaces the active list l with a copy that lacks the prefixes for which remove returns true. That
// needs no approval, and does not renew the list. The caller must hold f.applyMu.
func (f *Feeds) removePrefixes(l *block.FeedList, remove func(i int, p netip.Prefix) bool) {
	rest := *l
	rest.List = block.Prefixes{}
	rest.Expiries = nil
	for i, p := range prefixesOf(l) {
		if remove(i, p) {
			continue
		}
		_ = rest.List.Add(p) // cannot fail: p comes from a valid list
		if l.Expiries != nil {
			rest.Expiries = append(rest.Expiries, l.Expiries[i])
		}
	}

	if rest.List.Len() == l.List.Len() {
		return
	}

	if _, err := f.opts.Table.Put(rest); err != nil {
		f.opts.Log.Warn("cannot remove ended CrowdSec decisions; they are still enforced", "feed", l.Name, "error", err)
	}
}
