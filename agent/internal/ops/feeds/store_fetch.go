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
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// This file connects Feeds, which fetches the lists, to the block table. Store implements Table.

// fetchedFile is beside the feeds. It has what Feeds keeps over restarts.
const fetchedFile = "fetched.json"

// fetch makes the part that gets the feeds of the config.
func (f *Store) fetch() {
	path := filepath.Join(f.dir, fetchedFile)
	saved, _ := os.ReadFile(path) // without it all lists are asked for anew
	f.Fetched = New(Options{
		Feeds: f.o.Config.Feeds, Agent: control.AgentName(), Saved: saved, Table: f, Log: f.o.Log,
		Save:  func(b []byte) error { return store.Replace(path, func(to io.Writer) { _, _ = to.Write(b) }) },
		Drops: func(p netip.Prefix) uint64 { return datapath.DropsOf(f.o.Shield, p) }, Packets: f.packets,
		Panics: f.o.Panics,
	})
}

// Run gets the feeds until ctx ends.
func (f *Store) Run(ctx context.Context) {
	if !f.o.Config.Frozen { // else the config cannot be read: no feed ends because it is not in there
		f.Fetched.Run(ctx)
	}
}

// Lists implements Table.
func (f *Store) Lists() []block.FeedList { return f.o.Table.FeedLists() }

// Try says whom a list would hit.
func (f *Store) Try(list *block.Prefixes) Trial {
	t := Trial{Known: f.KnownIn(list, time.Now())}
	f.o.Score(func(score *score.Scorer) { t.Senders = score.Senders() })
	for _, n := range f.o.Table.Never() {
		if n.Sender && dnsallow.Named(n.Rule) && n.Prefix.Bits() < block.SourceOf(n.Prefix.Addr(), block.SourceBits6).Bits() && list.Covers(n.Prefix) {
			t.Allowed = n.Rule
			break
		}
	}
	return t
}

// Put implements Table.
func (f *Store) Put(list block.FeedList, write bool) (stored bool, err error) {
	info, err, unwritten := f.set(&list, time.Now(), write)
	if err != nil && info.Name == "" {
		return false, err
	}
	if err != nil {
		f.o.Warnings.Warn("kernel", "not every block is in the kernel", err) // the table tries again
	}
	if unwritten != nil {
		f.o.Log.Warn("a feed could not be written: it is gone after a restart, until it is there anew", "feed", list.Name, "error", unwritten)
	}
	return write && unwritten == nil, nil
}

// Remove ends a feed that the config names no more.
func (f *Store) Remove(name string) {
	_, err, unwritten := f.remove(name, time.Now())
	if err != nil {
		f.o.Warnings.Warn("kernel", "not every block is in the kernel", err)
	}
	if unwritten != nil {
		f.o.Log.Warn("the file of a feed could not be removed", "feed", name, "error", unwritten)
	}
}

// packets counts all packets that the kernel looked at.
func (f *Store) packets() (n uint64) {
	if f.o.Shield == nil {
		return 0
	}
	counters, err := f.o.Shield.Counters()
	if err != nil {
		return 0 // as above
	}
	for _, x := range counters {
		n += x
	}
	return n
}

// Feeds returns the feeds in force, and those of the config that are not yet.
func (f *Store) Feeds() (list []control.Feed) {
	for _, l := range f.o.Table.FeedLists() {
		list = append(list, control.Feed{FeedInfo: l.Info(), Senders: firstPrefixes(&l.Known, 10)})
	}
	for _, s := range f.Fetched.States() {
		i := slices.IndexFunc(list, func(x control.Feed) bool { return x.Name == s.Name })
		if i < 0 {
			i = len(list)
			list = append(list, control.Feed{FeedInfo: block.FeedInfo{Name: s.Name}})
		}
		x := &list[i]
		x.From, x.Checked, x.Next, x.Problem = s.From(), s.Checked.UTC(), s.Next.UTC(), s.Problem
		if w := s.Waiting; w != nil {
			x.Waiting = &control.FeedWaiting{Since: w.Since.UTC(), Why: w.Why, Prefixes: w.Prefixes, Known: w.Known, Senders: w.Senders}
		}
	}
	slices.SortFunc(list, func(a, b control.Feed) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// Status adds the feeds to the status, and warns of those that need somebody.
func (f *Store) Status(to *control.Status, warnings map[string]string) {
	to.Feeds = f.Feeds()
	for _, s := range f.Fetched.States() {
		if text := s.Warning(time.Now()); text != "" {
			warnings["feed "+s.Name] = text
		}
	}
}

// byConfig refuses a change by hand of a feed that the config names.
func (f *Store) byConfig(name string) error {
	if !slices.ContainsFunc(f.Fetched.States(), func(s State) bool { return s.Name == name }) {
		return nil
	}
	return &control.Error{
		Status: http.StatusConflict, Text: fmt.Sprintf("the agent gets the feed %s by itself, as the config says", name),
		Hint: "take it out of `feeds` in the config and run `systemctl reload mxshield-agent`, or choose another name",
	}
}

// AcceptFeed answers `feed accept`.
func (f *Store) AcceptFeed(who, name string) (control.Done, error) {
	next, err := f.Fetched.Accept(name, time.Now())
	if err != nil {
		return control.Done{}, &control.Error{Status: http.StatusConflict, Text: err.Error(), Hint: hint.Of(err)}
	}
	f.o.State.ByHand(who, "feed", netip.Prefix{}, name+": new list accepted")
	if !next.IsZero() {
		return control.Done{Words: fmt.Sprintf("the new list of %s comes into force when it is fetched, at %s", name, control.LocalTime(next))}, f.o.State.Sync()
	}
	words := "the new list of " + name + " is in force"
	all := f.Feeds()
	if i := slices.IndexFunc(all, func(x control.Feed) bool { return x.Name == name && x.Known > 0 }); i >= 0 {
		words += fmt.Sprintf("; known senders on it that are not blocked: %d", all[i].Known)
	}
	return control.Done{Words: words}, f.o.State.Sync()
}
