package feeds

import (
	"context"
	"iter"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/task"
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

	for _, list := range f.opts.Table.Lists() {
		if len(list.Expiries) > 0 && slices.Min(list.Expiries) <= now.Unix() {
			f.removePrefixes(&list, func(i int, _ netip.Prefix) bool { return hasExpired(&list, i, now) })
		}
	}
}

// hasExpired reports whether the prefix with index i has its own expiry and has reached it. Expiries is either nil, or
// has a Unix time for each prefix in the order of the list.
func hasExpired(list *block.FeedList, i int, now time.Time) bool {
	return list.Expiries != nil && list.Expiries[i] <= now.Unix()
}

// prefixesOf yields the prefixes of a list with their indexes in list.Expiries.
func prefixesOf(list *block.FeedList) iter.Seq2[int, netip.Prefix] {
	return func(yield func(int, netip.Prefix) bool) {
		i := -1
		list.List.Each(func(p netip.Prefix) bool {
			i++
			return yield(i, p)
		})
	}
}

// removePrefixes replaces an active list with a copy that lacks the prefixes for which remove returns true. That
// needs no approval, and does not renew the list. The caller must hold f.applyMu.
func (f *Feeds) removePrefixes(list *block.FeedList, remove func(i int, p netip.Prefix) bool) {
	kept := *list
	kept.List = block.Prefixes{}
	kept.Expiries = nil
	for i, p := range prefixesOf(list) {
		if remove(i, p) {
			continue
		}
		_ = kept.List.Add(p) // cannot fail: p comes from a valid list
		if list.Expiries != nil {
			kept.Expiries = append(kept.Expiries, list.Expiries[i])
		}
	}

	if kept.List.Len() == list.List.Len() {
		return
	}

	if _, err := f.opts.Table.Put(kept); err != nil {
		f.opts.Log.Warn("cannot remove ended CrowdSec decisions; they are still enforced",
			"feed", list.Name, "error", err)
	}
}
