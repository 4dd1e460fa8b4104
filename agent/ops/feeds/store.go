package feeds

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/diskio"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/bpf"
)

// Store keeps the feeds in the block table and on disk. It serves the feed routes of the control API.
//
// A feed is either configured, so that Fetcher keeps it up to date, or manual, which means that an operator has
// uploaded it. Each is saved in a file next to the state file, in the format that store.ReadFeed reads.
//
// A feed never blocks its known senders. These are the listed clients that have mail credit, because their mail was
// recently accepted. They are determined whenever a list is activated, and are stored with it.
type Store struct {
	opts StoreOptions
	dir  string
	mu   sync.Mutex // serializes manual changes

	Fetcher *Feeds // fetches the configured feeds

	// filesMu is held while a feed is changed in the block table and in its file. The goroutine that writes the state
	// file also acquires filesMu, so waiting for that goroutine while holding filesMu would deadlock.
	filesMu  sync.Mutex
	unloaded map[string]bool                  // feeds whose file has not been read or is unreadable; guarded by filesMu
	loading  atomic.Pointer[chan []savedFeed] // non-nil while the files are read in the background
	writes   diskio.Queue                     // all changes to the files in dir
}

// StoreOptions are the options of NewStore.
type StoreOptions struct {
	Feeds    []config.Feed
	Block    config.Block
	StateDir string // directory of the state file
	Frozen   bool   // whether the agent adds no blocks because its config is invalid

	Table       *block.Table
	State       *store.Writer
	Warnings    *health.Warnings
	Panics      *health.Panics
	Log         *slog.Logger
	Shield      *bpf.Shield // nil in a dry run
	History     *history.History
	KernelRules func(yield func(block.Enforced) bool) error // yields the rules in the BPF maps
	ReadFeed    func(path string) (block.FeedList, error)   // store.ReadFeed, except in tests

	AwaitPastLogs func() error // see pipeline.Pipeline.AwaitPastLogs
}

// NewStore returns a Store without feeds. Call Load to restore the saved ones.
func NewStore(o StoreOptions) *Store {
	s := &Store{
		opts:     o,
		dir:      filepath.Join(o.StateDir, store.FeedDir),
		unloaded: map[string]bool{},
	}
	s.initFetcher()
	o.State.OnRecreate(s.rewriteAll)
	return s
}

// Path returns the path of the file that holds the named feed.
func (s *Store) Path(name string) string { return filepath.Join(s.dir, name+store.FeedSuffix) }

// SetFeed activates a list that an operator has uploaded, in the block table and in the kernel, and then writes it to
// disk.
func (s *Store) SetFeed(user string, req control.FeedRequest, list block.Prefixes) (control.FeedDone, error) {
	now := time.Now()
	if req.DryRun {
		return s.previewList(req, &list, now)
	}
	if err := s.rejectIfConfigured(req.Name); err != nil {
		return control.FeedDone{}, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	known := s.opts.History.WithCreditIn(&list, s.opts.Block.SourceOf)
	done := control.FeedDone{Known: firstPrefixes(&known, maxKnownShown)}

	feed := block.FeedList{Name: req.Name, Reason: req.Reason, List: list, Known: known}
	if req.For > 0 {
		feed.Until = now.Add(req.For).Round(time.Second)
	}

	result, err := s.setAndWrite(&feed, now)
	if err != nil {
		return done, err
	}
	done.Feed = result.info
	if result.enforceErr != nil {
		s.opts.Warnings.WarnUnenforced(result.enforceErr)
		done.Unenforced = result.enforceErr.Error()
	}

	summary := fmt.Sprintf("%s: %s, %s exempted",
		req.Name, hint.Count(done.Feed.Prefixes, "prefix", "prefixes"), formatCreditCount(done.Feed.Known))
	return done, s.recordManualChange(user, summary, result.writeErr)
}

// maxKnownShown is the maximum number of clients that the response to an upload lists.
const maxKnownShown = 100

// previewList serves a dry run. It reports all known clients on the list, and not only those that a feed would exempt,
// because the list may also become manual blocks, which lock out users.
func (s *Store) previewList(req control.FeedRequest, list *block.Prefixes, now time.Time) (control.FeedDone, error) {
	if err := s.opts.AwaitPastLogs(); err != nil {
		return control.FeedDone{}, err
	}

	known := s.opts.History.KnownIn(list.Each, s.opts.Block.SourceOf, now)
	info := block.FeedInfo{
		Name:     req.Name,
		Reason:   req.Reason,
		Since:    now.UTC(),
		Prefixes: list.Len(),
		Known:    len(known),
	}
	return control.FeedDone{Feed: info, Known: known[:min(len(known), maxKnownShown)]}, nil
}

// RemoveFeed removes a feed that an operator added manually.
func (s *Store) RemoveFeed(user, name string) error {
	if err := s.rejectIfConfigured(name); err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	found, enforceErr, writeErr := s.removeFeedAndFile(name, time.Now())
	if !found {
		return &control.Error{
			Status: http.StatusNotFound,
			Text:   fmt.Sprintf("unknown feed %.64q", name),
			Hint:   "run `mxshieldctl feed list` to see all feeds",
		}
	}

	s.opts.Warnings.WarnUnenforced(enforceErr)
	return s.recordManualChange(user, name+": removed", writeErr)
}

// recordManualChange records an operator's command in the state file. writeErr is the error from changing the feed's
// own file, if any. The result is nil once both are on disk.
func (s *Store) recordManualChange(user, summary string, writeErr error) error {
	s.opts.State.RecordManual(user, "feed", netip.Prefix{}, summary)
	if writeErr != nil {
		return s.opts.State.WrapWriteError(writeErr)
	}
	return s.opts.State.Sync()
}

// A setResult describes a feed that the block table has accepted. Either of the later steps may still have failed.
type setResult struct {
	info       block.FeedInfo
	enforceErr error // from updating the BPF maps
	writeErr   error // from writing the file
}

// setAndWrite puts a feed into the block table and writes the feed to its file. It returns an error only if the feed
// was rejected.
func (s *Store) setAndWrite(feed *block.FeedList, now time.Time) (result setResult, err error) {
	s.filesMu.Lock()
	defer s.filesMu.Unlock()

	if err := s.rejectIfFull(feed.Name); err != nil {
		return result, err
	}

	// SetFeed returns no name if it has rejected the feed. Any other error means that the BPF maps were not updated.
	info, tableErr := s.opts.Table.SetFeed(*feed, now)
	if tableErr != nil && info.Name == "" {
		return result, tableErr
	}

	s.discardSavedLocked(feed.Name)
	feed.Since = info.Since
	writeErr := s.writeFile(*feed)
	hasFailed := writeErr != nil && !errors.Is(writeErr, diskio.ErrStalled) // a stalled write may still succeed
	if hasFailed && feed.Source != "" {
		// A restart must not restore the previous version, which blocks clients that the source has since removed.
		// Deleting a file also works on a full disk. A manual feed, which has no source, keeps its file, because its
		// command reports the error.
		_ = s.removeFile(feed.Name)
	}
	return setResult{info: info, enforceErr: tableErr, writeErr: writeErr}, nil
}

// rejectIfFull returns an error if a feed with this name would exceed the limit on the number of feeds.
func (s *Store) rejectIfFull(name string) error {
	active := s.opts.Table.Feeds()
	isReplacement := slices.ContainsFunc(active, func(f block.FeedInfo) bool { return f.Name == name })
	if len(active) < block.MaxFeeds || isReplacement {
		return nil
	}
	return &control.Error{
		Status: http.StatusConflict,
		Text:   fmt.Sprintf("too many feeds (the limit is %d)", block.MaxFeeds),
		Hint:   "remove a feed with `mxshieldctl feed remove NAME`, or merge several lists into one",
	}
}

// removeFeedAndFile removes a feed from the block table and deletes its file. An error from the block table is returned
// as enforceErr, and an error from deleting the file as writeErr. A feed that has only a file also counts as found.
func (s *Store) removeFeedAndFile(name string, now time.Time) (found bool, enforceErr, writeErr error) {
	s.filesMu.Lock()
	defer s.filesMu.Unlock()

	found, enforceErr = s.opts.Table.RemoveFeed(name, now)
	if !found && !s.unloaded[name] {
		return false, enforceErr, nil
	}
	s.discardSavedLocked(name)
	return true, enforceErr, s.removeFile(name)
}

// rewriteAll writes all feed files again after the state directory was removed.
func (s *Store) rewriteAll() error {
	s.filesMu.Lock()
	defer s.filesMu.Unlock()

	for _, list := range s.opts.Table.FeedLists() {
		if s.unloaded[list.Name] { // the table may have only part of the list
			continue
		}
		if err := s.writeFile(list); err != nil && !errors.Is(err, diskio.ErrStalled) {
			return err
		}
	}
	return nil
}

// writeFile saves a list. If the disk hangs, it returns diskio.ErrStalled, and the write continues in the background.
func (s *Store) writeFile(list block.FeedList) error {
	path := s.Path(list.Name)
	return s.writes.Do(path, store.StallTimeout, func() error { return store.WriteFeed(path, &list) })
}

// removeFile deletes the file of the named feed, if there is one.
func (s *Store) removeFile(name string) error {
	path := s.Path(name)
	return s.writes.Do(path, store.StallTimeout, func() error {
		if err := os.Remove(path); !os.IsNotExist(err) {
			return err
		}
		return nil
	})
}

// firstPrefixes returns up to limit prefixes of a set, as a sample for display.
func firstPrefixes(all *block.Prefixes, limit int) (list []netip.Prefix) {
	all.Each(func(p netip.Prefix) bool {
		list = append(list, p)
		return len(list) < limit
	})
	return list
}

func formatCreditCount(n int) string {
	return hint.Count(n, "client", "clients") + " with mail credit"
}
