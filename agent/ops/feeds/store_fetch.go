package feeds

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/store"
)

// This file connects the Feeds type, which fetches the lists, to the block table. For that, Store implements the Table
// interface.

// fetchStateFile is the name of the file that holds the download state of all feeds. It is in the same directory as the
// feed files.
const fetchStateFile = "fetched.json"

// initFetcher creates s.Fetcher, which fetches the lists of the configured feeds.
func (s *Store) initFetcher() {
	path := filepath.Join(s.dir, fetchStateFile)
	saved, _ := os.ReadFile(path) // if the file is missing, all lists are fetched again
	save := func(b []byte) error {
		return s.writes.Do(path, store.StallTimeout, func() error {
			return store.WriteAtomically(path, func(w io.Writer) { _, _ = w.Write(b) })
		})
	}

	s.Fetcher = New(Options{
		Feeds:          s.opts.Feeds,
		UserAgent:      control.AgentName(),
		Saved:          saved,
		Save:           save,
		Table:          s,
		Log:            s.opts.Log,
		DroppedPackets: func(p netip.Prefix) uint64 { return datapath.DropCount(s.opts.Shield, p) },
		TotalPackets:   s.totalPackets,
		Panics:         s.opts.Panics,
		TrustedNow:     s.opts.Table.TrustedNow,
	})
}

// Run fetches the configured feeds until ctx is canceled.
func (s *Store) Run(ctx context.Context) {
	// If the config file was unreadable (Frozen), do not run the fetcher, which would remove the configured feeds.
	if !s.opts.Frozen {
		s.Fetcher.Run(ctx)
	}
}

// Lists returns the active feed lists in the block table.
func (s *Store) Lists() []block.FeedList { return s.opts.Table.FeedLists() }

// Assess reports which known senders and allowlisted networks a list covers.
func (s *Store) Assess(list *block.Prefixes) Impact {
	known := s.opts.History.WithCreditIn(list, s.opts.Block.SourceOf)
	impact := Impact{KnownSenders: known, TotalSenders: s.opts.History.SenderCount()}
	// Look for a network of a mail provider on the allowlist, such as one from spf:example.org, that the list covers.
	// A single listed host of a provider is not suspicious.
	for _, allowed := range s.opts.Table.Never() {
		isProvider := allowed.Sender && config.IsDNSAllow(allowed.Rule)
		isNetwork := allowed.Prefix.Bits() < block.SourceOf(allowed.Prefix.Addr(), block.SourceBits6).Bits()
		if isProvider && isNetwork && list.Covers(allowed.Prefix) {
			impact.AllowRule = allowed.Rule
			break
		}
	}
	return impact
}

// Put activates a list in the block table and saves it to disk. It reports whether the list was saved.
func (s *Store) Put(list block.FeedList) (stored bool, err error) {
	result, err := s.setAndWrite(&list, time.Now())
	if err != nil {
		return false, err
	}

	s.opts.Warnings.WarnUnenforced(result.enforceErr)
	if result.writeErr != nil {
		s.opts.Log.Warn("cannot save feed; after a restart it will be inactive until it is fetched again",
			"feed", list.Name, "error", result.writeErr)
	}
	return result.writeErr == nil, nil
}

// Remove removes a feed that is no longer configured.
func (s *Store) Remove(name string) {
	_, enforceErr, writeErr := s.removeFeedAndFile(name, time.Now())
	s.opts.Warnings.WarnUnenforced(enforceErr)
	if writeErr != nil {
		s.opts.Log.Warn("cannot delete feed file", "feed", name, "error", writeErr)
	}
}

// totalPackets returns the number of packets that the BPF program has inspected.
func (s *Store) totalPackets() (total uint64) {
	if s.opts.Shield == nil {
		return 0
	}
	counters, err := s.opts.Shield.Counters()
	if err != nil {
		return 0 // the count is best effort
	}

	for _, count := range counters {
		total += count
	}
	return total
}

// Feeds returns the active feeds and the configured feeds that are not active yet.
func (s *Store) Feeds() (list []control.Feed) {
	for _, l := range s.opts.Table.FeedLists() {
		list = append(list, control.Feed{FeedInfo: l.Info(), Senders: firstPrefixes(&l.Known, maxSampleSenders)})
	}

	// Add what the fetcher knows about each configured feed.
	for _, state := range s.Fetcher.States() {
		i := slices.IndexFunc(list, func(f control.Feed) bool { return f.Name == state.Name })
		if i < 0 {
			i = len(list)
			list = append(list, control.Feed{FeedInfo: block.FeedInfo{Name: state.Name}})
		}

		feed := &list[i]
		feed.From = state.Location()
		feed.Checked = state.LastConfirmed.UTC()
		feed.Next = state.NextRequest.UTC()
		feed.Problem = state.LastError
		feed.SkippedTitle = state.SkippedTitle
		if pending := state.Pending; pending != nil {
			feed.Waiting = &control.FeedWaiting{
				Since:    pending.Since.UTC(),
				Why:      pending.Reason,
				Prefixes: pending.Prefixes,
				Known:    pending.KnownSenders,
				Senders:  pending.Senders,
			}
		}
	}

	slices.SortFunc(list, func(a, b control.Feed) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// Status adds the state of all feeds to the agent's status report, with a warning for each feed that needs attention.
func (s *Store) Status(to *control.Status, warnings map[string]string) {
	to.Feeds = s.Feeds()
	for _, state := range s.Fetcher.States() {
		if text := state.Warning(time.Now()); text != "" {
			warnings["feed "+state.Name] = text
		}
	}
}

// rejectIfConfigured returns an error if the feed is defined in the config and so cannot be changed manually.
func (s *Store) rejectIfConfigured(name string) error {
	if !slices.ContainsFunc(s.Fetcher.States(), func(feed State) bool { return feed.Name == name }) {
		return nil
	}
	return &control.Error{
		Status: http.StatusConflict,
		Text:   fmt.Sprintf("feed %s is defined in the config and cannot be changed manually", name),
		Hint: "remove it from `feeds` in the config and run `systemctl reload mxshield-agent`, " +
			"or choose another name",
	}
}

// AcceptFeed implements `mxshieldctl feed accept`.
func (s *Store) AcceptFeed(user, name string) (control.Done, error) {
	next, err := s.Fetcher.Accept(name, time.Now())
	if err != nil {
		return control.Done{}, &control.Error{Status: http.StatusConflict, Text: err.Error(), Hint: hint.Of(err)}
	}

	words := "update of feed " + name + " approved"
	if next.IsZero() { // the approved list was still in memory
		words += " and activated"
		for _, feed := range s.Feeds() {
			if feed.Name == name && feed.Known > 0 {
				words += "; " + formatCreditCount(feed.Known) + " on the list will not be blocked"
			}
		}
	} else {
		words += "; it will be activated after the next download, at " + control.LocalTime(next)
	}
	return control.Done{Words: words}, s.recordManualChange(user, name+": update approved", nil)
}
