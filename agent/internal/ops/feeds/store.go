package feeds

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// Store stores the feeds in files beside the state file (store.ReadFeed). It implements control.FeedAgent.
type Store struct {
	o   StoreOptions
	dir string
	mu  sync.Mutex // held during a change by hand

	Fetched *Feeds // gets the feeds that the config names
	// files is held while a feed changes in the table and in its file. The keeper takes it too, so nobody waits for the keeper with it.
	files sync.Mutex
}

// StoreOptions are the options of NewStore.
type StoreOptions struct {
	Config   *config.Config
	Table    *block.Table
	State    *store.Writer
	Warnings *health.Warnings
	Panics   *health.Panics
	Log      *slog.Logger
	Shield   *bpf.Shield                 // nil in a dry run
	Score    func(func(s *score.Scorer)) // calls a function with the scores, which nobody changes meanwhile
}

func NewStore(o StoreOptions) *Store {
	f := &Store{o: o, dir: filepath.Join(filepath.Dir(o.Config.State), store.FeedFolder)}
	f.fetch()
	o.State.OnRecreate(f.rewriteAll)
	return f
}

// Load reads the feeds that an earlier agent stored. If a file cannot be read, only that feed is lost.
func (f *Store) Load(now time.Time) {
	store.TidyFeeds(f.dir)
	files, _ := filepath.Glob(filepath.Join(f.dir, "*"+store.FeedSuffix))
	for _, path := range files {
		list, err := store.ReadFeed(path)
		if err == nil && !list.Until.IsZero() && !list.Until.After(now) {
			f.o.Log.Info("a feed has ended", "feed", list.Name, "until", list.Until)
			_ = os.Remove(path)
			continue
		}
		if err == nil {
			err = f.o.Table.LoadFeed(list)
		}
		if err != nil {
			f.o.Warnings.Warn("feed "+filepath.Base(path), "a feed could not be read, and blocks nobody: load it again", err)
		}
	}
}

// rewriteAll writes all feeds again, because the state folder was removed.
func (f *Store) rewriteAll() error {
	f.files.Lock()
	defer f.files.Unlock()
	for _, list := range f.o.Table.FeedLists() {
		if err := store.WriteFeed(f.Path(list.Name), &list); err != nil {
			return err
		}
	}
	return nil
}

func (f *Store) Path(name string) string { return filepath.Join(f.dir, name+store.FeedSuffix) }

// firstPrefixes returns the first prefixes of a set, for an answer.
func firstPrefixes(all *block.Prefixes, most int) (list []netip.Prefix) {
	all.Each(func(p netip.Prefix) bool {
		list = append(list, p)
		return len(list) < most
	})
	return list
}

// KnownIn returns the sources in a list whose mail was accepted before.
func (f *Store) KnownIn(list *block.Prefixes, now time.Time) (known block.Prefixes) {
	const atOnce = 4096
	for from := 0; ; {
		f.o.Score(func(score *score.Scorer) {
			from = score.EachKnown(from, atOnce, now, func(p netip.Prefix) {
				if list.Covers(p) {
					_ = known.Add(p) // cannot fail: a source is never too wide
				}
			})
		})
		if from == 0 {
			return known
		}
	}
}

// SetFeed puts a feed into force in the table and in the kernel, and then stores it.
func (f *Store) SetFeed(who string, r control.FeedRequest, list block.Prefixes) (control.FeedDone, error) {
	now := time.Now()
	if err := f.byConfig(r.Name); err != nil && !r.DryRun {
		return control.FeedDone{}, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	known := f.KnownIn(&list, now)
	done := control.FeedDone{Feed: block.FeedInfo{Name: r.Name, Reason: r.Reason, Since: now.UTC(), Prefixes: list.Len(), Known: known.Len()}}
	done.Known = firstPrefixes(&known, 100)
	if r.DryRun {
		return done, nil
	}
	feed := block.FeedList{Name: r.Name, Reason: r.Reason, List: list, Known: known}
	if r.For > 0 {
		feed.Until = now.Add(r.For).Round(time.Second)
	}
	info, err, unwritten := f.set(&feed, now, true)
	if err != nil && info.Name == "" {
		return done, err
	}
	if err != nil {
		f.o.Warnings.Warn("kernel", "not every block is in the kernel", err) // the table tries again
	}
	done.Feed = info
	f.o.State.ByHand(who, "feed", netip.Prefix{}, fmt.Sprintf("%s: %s, %s spared", r.Name, hint.Count(info.Prefixes, "prefix", "prefixes"), hint.Count(info.Known, "known sender", "known senders")))
	if unwritten != nil {
		return done, f.o.State.NotWritten(unwritten)
	}
	return done, f.o.State.Sync()
}

// set puts a feed into the table and, if write is set, into its file. The first error is the table's.
func (f *Store) set(feed *block.FeedList, now time.Time, write bool) (info block.FeedInfo, err, unwritten error) {
	f.files.Lock()
	defer f.files.Unlock()
	info, err = f.o.Table.SetFeed(*feed, now)
	if err != nil && info.Name == "" || !write {
		return info, err, nil
	}
	feed.Since = info.Since
	return info, err, store.WriteFeed(f.Path(feed.Name), feed)
}

// remove takes a feed out of the table and removes its file. The first error is the table's.
func (f *Store) remove(name string, now time.Time) (there bool, err, unwritten error) {
	f.files.Lock()
	defer f.files.Unlock()
	if there, err = f.o.Table.RemoveFeed(name, now); !there {
		return false, err, nil
	}
	if unwritten = os.Remove(f.Path(name)); os.IsNotExist(unwritten) {
		unwritten = nil
	}
	return there, err, unwritten
}

// RemoveFeed ends a feed.
func (f *Store) RemoveFeed(who, name string) error {
	if err := f.byConfig(name); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	there, err, unwritten := f.remove(name, time.Now())
	if !there {
		return &control.Error{Status: http.StatusNotFound, Text: fmt.Sprintf("there is no feed %.64q", name), Hint: "mxshieldctl feed list shows all"}
	}
	if err != nil {
		f.o.Warnings.Warn("kernel", "not every block is in the kernel", err)
	}
	f.o.State.ByHand(who, "feed", netip.Prefix{}, name+": removed")
	if unwritten != nil {
		return f.o.State.NotWritten(unwritten)
	}
	return f.o.State.Sync()
}
