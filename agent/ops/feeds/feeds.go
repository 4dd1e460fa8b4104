// Package feeds fetches and enforces third-party blocklists: Spamhaus DROP, plain lists at URLs or in files, and
// CrowdSec decisions.
//
// Every list goes through the same steps, whatever its source:
//
//	download.go              fetches and parses it within the publisher's rate limit (crowdsec.go for CrowdSec)
//	false_positive_check.go  finds the legitimate senders on it and compares it with the previous version
//	activate.go              activates it, or holds it until an operator approves it
//	store.go                 writes it to a file and to the block table, exempting known senders
//
// After any failure, the last good list stays active. It expires a week after it was last confirmed to be current, or
// immediately when its source is removed from the config. expiry.go ends single prefixes that have their own expiry.
// worker.go runs these steps for one feed, and source_record.go defines the state that survives restarts.
//
// The source of a feed is its URL, file or CrowdSec API. Lists and records belong to a hash of the source, not to the
// feed's name, so a feed can be renamed without being fetched again.
package feeds

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/lib/wake"
)

// Feed is the configuration of one external blocklist.
type Feed = config.Feed

// Table stores and enforces the active lists.
type Table interface {
	Lists() []block.FeedList // callers must not modify the returned prefixes
	Assess(list *block.Prefixes) Impact
	// Put activates a list and writes it to disk. If the list was not written, a restart restores no list.
	Put(list block.FeedList) (stored bool, err error)
	Remove(name string)
}

// Options configure Feeds. All functions and pointers must be set.
type Options struct {
	Feeds     []Feed
	UserAgent string             // User-Agent header, in the form name/version
	Saved     []byte             // data passed to Save before the restart
	Save      func([]byte) error // returns once the data is on disk

	Table      Table
	TrustedNow func(now time.Time) time.Time // see block.Table.TrustedNow
	Log        *slog.Logger
	Panics     *health.Panics // records panics that occur while a list is parsed; the list is then skipped

	// DroppedPackets and TotalPackets supply CrowdSec's usage metrics.
	DroppedPackets func(netip.Prefix) uint64 // packets dropped since the prefix was blocked
	TotalPackets   func() uint64             // total number of packets inspected
}

// Feeds keeps the configured lists up to date. It is safe for concurrent use.
type Feeds struct {
	opts          Options
	configChanged wake.Signal
	applyMu       sync.Mutex // held while a list is assessed and activated

	mu      sync.Mutex // guards the fields below
	workers []*feedWorker
	records map[string]sourceRecord // state of each feed, keyed by Feed.SourceHash
}

// New returns a Feeds with the saved state restored. Call Run to start fetching.
func New(o Options) *Feeds {
	f := &Feeds{opts: o, configChanged: wake.New(), records: decodeRecords(o.Saved)}
	f.Configure(o.Feeds)
	return f
}

// Configure replaces the set of feeds after a config reload.
func (f *Feeds) Configure(feeds []Feed) {
	f.mu.Lock()
	defer f.mu.Unlock()

	// A feed whose settings are unchanged keeps its worker.
	old := f.workers
	f.workers = nil
	for _, feed := range feeds {
		worker := &feedWorker{Feed: feed, feeds: f}
		i := slices.IndexFunc(old, func(w *feedWorker) bool { return w.Feed == feed })
		if i >= 0 {
			worker = old[i]
		}
		f.workers = append(f.workers, worker)
	}

	f.configChanged.Notify()
}

func (f *Feeds) currentWorkers() []*feedWorker {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.workers // Configure replaces the slice and never modifies it
}

// Run fetches the lists until ctx is canceled. It may be called again after a panic.
func (f *Feeds) Run(ctx context.Context) {
	g, ctx := task.WithContext(ctx)
	defer g.Wait()

	running := map[*feedWorker]func(){} // the function that stops each worker
	defer func() {
		for _, stop := range running {
			stop()
		}
	}()

	// After each change of the config, stop the obsolete workers before their lists are removed, and then start the new
	// ones.
	for {
		workers := f.currentWorkers()
		for w, stop := range running {
			if !slices.Contains(workers, w) {
				stop()
				delete(running, w)
			}
		}

		f.SyncWithConfig(f.opts.TrustedNow(time.Now()))
		for _, w := range workers {
			if running[w] == nil {
				running[w] = startWorker(ctx, g, w.run)
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-f.configChanged:
		}
	}
}

// startWorker calls run in a goroutine of g. The returned function cancels it and waits for it to return.
func startWorker(ctx context.Context, g *task.Group, run func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	g.Go(func() {
		defer close(done)
		run(ctx)
	})
	return func() {
		cancel()
		<-done
	}
}

// SyncWithConfig removes the active lists whose source is no longer in the config. If the config has a new name for a
// source, it renames the list.
func (f *Feeds) SyncWithConfig(now time.Time) {
	f.applyMu.Lock()
	defer f.applyMu.Unlock()

	workers := f.currentWorkers()
	var renamed []block.FeedList
	for _, list := range f.opts.Table.Lists() {
		w := findWorker(workers, list.Source)
		switch {
		case list.Source == "": // an operator has uploaded the list
		case w == nil:
			f.opts.Log.Info("feed removed because it is no longer in the config", "feed", list.Name)
			f.opts.Table.Remove(list.Name)
		case w.Name != list.Name:
			renamed = append(renamed, list)
			f.opts.Table.Remove(list.Name)
		}
	}

	// Lists are added under their new names only after all old names were removed, because two feeds may have swapped
	// names.
	for _, list := range renamed {
		f.renameList(list, findWorker(workers, list.Source))
	}

	// Forget the sources that were removed long ago.
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.records, func(source string, r sourceRecord) bool {
		return now.Sub(r.LastRequest) > removedSourceTTL && findWorker(f.workers, source) == nil
	})
}

// findWorker returns the worker whose source has the given hash, or nil.
func findWorker(workers []*feedWorker, sourceHash string) *feedWorker {
	for _, w := range workers {
		if w.SourceHash() == sourceHash {
			return w
		}
	}
	return nil
}

// renameList activates list under the name that its feed now has in the config.
func (f *Feeds) renameList(list block.FeedList, w *feedWorker) {
	if _, found := w.activeList(); found { // the agent stopped halfway through an earlier rename
		return
	}
	f.opts.Log.Info("feed renamed", "feed", w.Name, "before", list.Name)
	list.Name = w.Name
	if _, err := f.opts.Table.Put(list); err != nil {
		f.opts.Log.Warn("cannot rename feed", "feed", list.Name, "error", err)
	}
}

// setRecord replaces the record of a source and returns all records encoded as JSON.
func (f *Feeds) setRecord(source string, r sourceRecord) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.records[source] = r
	return json.Marshal(f.records)
}

// recoverPanic converts a panic while parsing untrusted input into an error. It must be deferred.
func (f *Feeds) recoverPanic(err *error) {
	if v := recover(); v != nil {
		f.opts.Panics.Record("feed", v, debug.Stack())
		*err = errors.New("internal error while parsing the list")
	}
}
