// Package feeds keeps lists in force that others publish: Spamhaus DROP, plain lists at URLs and in files, and the decisions of CrowdSec.
//
//	f := feeds.New(feeds.Options{Feeds: cfg.Feeds, Saved: saved, Save: save, Table: table, Log: log})
//	f.Run(ctx)
//
// A list goes through the same steps wherever it comes from:
//
//	list.go     asks for it, not more often than its publisher allows, and reads it; crowdsec.go does that for CrowdSec
//	trial.go    looks whom it would hit, and compares it with the one before
//	offer.go    puts it into force, or lets it wait until somebody agrees
//	store.go    writes it to a file and to the block table, without the known senders on it
//
// Whatever goes wrong, the last good list stays. It ends a week after it was last known to be the present one, and at once if the config
// names its source no more. record.go is what is kept over restarts.
package feeds

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// Table is where lists are in force.
type Table interface {
	Lists() []block.FeedList // their prefixes must not be changed
	Try(list *block.Prefixes) Trial
	// Put brings a list into force. If it is not stored, the one before is there again after a restart.
	Put(list block.FeedList, store bool) (stored bool, err error)
	Remove(name string)
}

// Options configure Feeds.
type Options struct {
	Feeds []Feed
	Agent string             // User-Agent: a name and a version with a slash between them
	Saved []byte             // what Save got before the restart
	Save  func([]byte) error // returns when it is on disk
	Table Table
	Log   *slog.Logger
	// Panics records a panic while a list is read; that list is skipped. If it is nil, the panic is not recovered.
	Panics *health.Panics

	// For the usage metrics of CrowdSec. Nil: nothing is counted.
	Drops   func(netip.Prefix) uint64 // packets that were dropped because of a prefix since it is blocked
	Packets func() uint64             // all packets that were looked at
}

// Feeds keeps lists in force. Its methods may be called at the same time.
type Feeds struct {
	o       Options
	changed chan struct{}
	apply   sync.Mutex // held while a list is tried and comes into force

	mu      sync.Mutex // guards the fields below
	list    []*watch
	records map[string]*record // by source
}

// watch is a feed that the config names.
type watch struct {
	Feed
	of *Feeds

	waiting *block.Prefixes // the list of record.Waiting; nil after a restart. Guarded by Feeds.apply
	stored  time.Time       // when Put last stored the list. Guarded by Feeds.apply
}

// New returns Feeds. Run asks for the lists.
func New(o Options) *Feeds {
	f := &Feeds{o: o, changed: make(chan struct{}, 1), records: readRecords(o.Saved)}
	f.Configure(o.Feeds)
	return f
}

// Configure takes over the feeds of a new config.
func (f *Feeds) Configure(list []Feed) {
	f.mu.Lock()
	defer f.mu.Unlock()
	old := f.list
	f.list = nil
	for _, x := range list {
		i := slices.IndexFunc(old, func(w *watch) bool { return w.Feed == x })
		if i >= 0 {
			f.list = append(f.list, old[i])
		} else {
			f.list = append(f.list, &watch{Feed: x, of: f})
		}
		if f.records[x.Source()] == nil {
			f.records[x.Source()] = &record{}
		}
	}
	select {
	case f.changed <- struct{}{}:
	default:
	}
}

func (f *Feeds) watched() []*watch {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.list)
}

// Run asks for the lists until ctx ends. It may be called again after a panic.
func (f *Feeds) Run(ctx context.Context) {
	g, ctx := task.WithContext(ctx)
	defer g.Wait()
	running := map[*watch]func(){}
	defer func() {
		for _, stop := range running {
			stop()
		}
	}()
	for {
		list := f.watched()
		for w, stop := range running {
			if !slices.Contains(list, w) {
				stop()
				delete(running, w)
			}
		}
		f.Tidy(time.Now())
		for _, w := range list {
			if running[w] == nil {
				running[w] = start(ctx, g, w.run)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-f.changed:
		}
	}
}

// start runs a function, and returns one that ends it.
func start(ctx context.Context, g *task.Group, run func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	g.Go(func() { defer close(done); run(ctx) })
	return func() { cancel(); <-done }
}

// Tidy ends the lists whose source the config names no more. A list whose feed has another name now gets that name.
func (f *Feeds) Tidy(now time.Time) {
	f.apply.Lock()
	defer f.apply.Unlock()
	feeds := f.watched()
	of := func(l block.FeedList) int {
		return slices.IndexFunc(feeds, func(w *watch) bool { return w.Source() == l.Source })
	}
	var renamed []block.FeedList
	for _, l := range f.o.Table.Lists() {
		if i := of(l); l.Source == "" || i >= 0 && feeds[i].Name == l.Name { // the first are made by hand
			continue
		} else if i >= 0 {
			renamed = append(renamed, l)
		} else {
			f.o.Log.Info("a feed is out of force: the config names it no more", "feed", l.Name)
		}
		f.o.Table.Remove(l.Name)
	}
	for _, l := range renamed { // after all are removed: two may have changed their names
		f.rename(l, feeds[of(l)])
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.records, func(source string, r *record) bool {
		return now.Sub(r.Asked) > remember && !slices.ContainsFunc(f.list, func(w *watch) bool { return w.Source() == source })
	})
}

// rename puts a list into force under the name that the config has for it now.
func (f *Feeds) rename(l block.FeedList, w *watch) {
	if _, there := w.inForce(); there { // the agent ended before it had removed the old one
		return
	}
	f.o.Log.Info("a feed has another name now", "feed", w.Name, "before", l.Name)
	l.Name = w.Name
	if _, err := f.o.Table.Put(l, true); err != nil {
		f.o.Log.Warn("a feed could not be renamed", "feed", l.Name, "error", err)
	}
}

// record returns a copy of what is known of a source.
func (w *watch) record() record {
	w.of.mu.Lock()
	defer w.of.mu.Unlock()
	return *w.of.records[w.Source()]
}

// update changes what is known of a source, and returns when that is on disk. The lists of all feeds come into force in it, one after the
// other. Nothing is written if a list is only confirmed. For files and CrowdSec, which are asked all the time, the times are not written either.
func (w *watch) update(change func(r *record)) error {
	f := w.of
	f.apply.Lock()
	defer f.apply.Unlock()
	r := w.record()
	was := r
	change(&r)
	b, err := f.setRecord(w.Source(), &r)
	was.Checked = r.Checked
	if w.URL == "" {
		was.Asked, was.Tries, was.Tried, was.Put = r.Asked, r.Tries, r.Tried, r.Put
	}
	if err != nil || r == was {
		return err
	}
	return f.o.Save(b)
}

// setRecord replaces the record of a source and returns the encoding of all records.
func (f *Feeds) setRecord(source string, r *record) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.records[source] = r
	return json.Marshal(f.records)
}

// survive makes an error of a panic over what somebody else has written.
func (f *Feeds) survive(err *error) {
	if f.o.Panics == nil {
		return
	}
	if v := recover(); v != nil {
		f.o.Panics.Record("feed", v, debug.Stack())
		*err = errors.New("a fault of the agent keeps it from being read")
	}
}

// inForce returns the list that is in force from this source.
func (w *watch) inForce() (l block.FeedList, ok bool) {
	for _, l := range w.of.o.Table.Lists() {
		if l.Name == w.Name && l.Source == w.Source() {
			return l, true
		}
	}
	return l, false
}

// firstWithin is the time in which the first requests after a start are spread: many hosts start at the same time.
const firstWithin = time.Minute

// run asks for the list again and again until ctx ends.
func (w *watch) run(ctx context.Context) {
	if w.LAPI != "" {
		w.follow(ctx)
		return
	}
	first := time.Now()
	if w.URL != "" {
		first = first.Add(rand.N(firstWithin))
	}
	for {
		now := time.Now()
		wait := w.due(now).Sub(now)
		if !first.IsZero() {
			wait = max(wait, first.Sub(now))
		}
		if wait <= 0 {
			w.refresh(ctx, now)
			first = time.Time{}
			wait = time.Second
		}
		if !sleep(ctx, min(wait, time.Minute)) { // not longer: the clock may be set, or the host sleep
			return
		}
	}
}

// sleep returns false if ctx ended.
func sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
		return true
	}
}
