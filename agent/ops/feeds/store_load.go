package feeds

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/store"
)

// This file restores the saved feeds at startup.
//
// The BPF maps are pinned, so they still hold the feeds' rules from before the restart. The block table must know those
// rules before it writes to the maps, or it would remove them. Normally it learns them from the feed files. If a file
// is slow or unreadable, the table instead adopts the rules that it finds in the maps as the feed's content, until the
// file has been read or the feed is replaced.

// loadTimeout is how long the start waits for the feed files. A million addresses take about a tenth of a second.
const loadTimeout = time.Second

// A savedFeed is the result of reading one feed file.
type savedFeed struct {
	list block.FeedList // after an error, only the name and possibly the metadata
	err  error
}

// Load restores the feeds that were stored before the restart. It does not write them to the BPF maps. If the files
// take longer than loadTimeout, FinishLoading completes the work.
func (s *Store) Load(now time.Time) {
	store.RemoveTempFiles(s.dir)
	files, _ := filepath.Glob(filepath.Join(s.dir, "*"+store.FeedSuffix))

	s.filesMu.Lock()
	defer s.filesMu.Unlock()

	var placeholders []block.FeedList
	for _, path := range files {
		name := strings.TrimSuffix(filepath.Base(path), store.FeedSuffix)
		placeholders = append(placeholders, block.FeedList{Name: name})
		s.unloaded[name] = true
	}

	result := make(chan []savedFeed, 1)
	go func() { result <- s.readFiles(placeholders) }() // nothing waits for this goroutine, because the disk may hang
	select {
	case saved := <-result:
		s.restoreLocked(saved, now)
	case <-time.After(loadTimeout):
		s.opts.Log.Info("saved feeds are loading in the background; their blocks are kept")
		s.adopt(placeholders, now)
		s.loading.Store(&result)
	}
}

// IsLoading reports whether feed files are still being read.
func (s *Store) IsLoading() bool { return s.loading.Load() != nil }

// FinishLoading waits for the files that Load did not wait for, and restores their feeds. It reports whether there
// were any, in which case the caller must resynchronize the BPF maps.
func (s *Store) FinishLoading(ctx context.Context) bool {
	result := s.loading.Load()
	if result == nil {
		return false
	}

	select {
	case <-ctx.Done():
		return false
	case saved := <-*result:
		defer s.loading.Store(nil)
		s.filesMu.Lock()
		defer s.filesMu.Unlock()

		s.restoreLocked(saved, time.Now())
		return true
	}
}

// readFiles reads the file of each feed. It holds no lock, because it may hang.
func (s *Store) readFiles(feeds []block.FeedList) (saved []savedFeed) {
	for _, feed := range feeds {
		result := savedFeed{list: feed, err: errors.New("internal error")} // the result if reading panics
		s.opts.Panics.Guard("state record", func() {
			result.list, result.err = s.opts.ReadFeed(s.Path(feed.Name))
			result.list.List.Len() // sorts the list now, so that this is not done under a lock later
		})
		result.list.Name = feed.Name
		saved = append(saved, result)
	}
	return saved
}

// restoreLocked adds the saved feeds to the block table. For those that could not be read, the table adopts the rules
// in the BPF maps.
func (s *Store) restoreLocked(saved []savedFeed, now time.Time) {
	var unreadable []block.FeedList
	for _, feed := range saved {
		name := feed.list.Name
		if !s.unloaded[name] { // an operator has replaced or removed the feed meanwhile
			continue
		}

		err := s.restoreFeed(feed, now)
		if err == nil {
			delete(s.unloaded, name)
			continue
		}
		s.opts.Warnings.Warn(unloadedWarningKey(name), "cannot restore a saved feed, so only its entries "+
			"that are still in the eBPF filter are blocked until it is loaded again", err)
		unreadable = append(unreadable, feed.list)
	}
	s.adopt(unreadable, now)
}

// restoreFeed adds one saved feed to the block table, or removes it if it has expired.
func (s *Store) restoreFeed(feed savedFeed, now time.Time) error {
	name, until := feed.list.Name, feed.list.Until
	isExpired := !until.IsZero() && !until.After(s.opts.Table.TrustedNow(now))
	if isExpired {
		s.opts.Log.Info("feed expired", "feed", name, "until", until)
		_ = s.removeFile(name)                       // the next start tries again
		_, err := s.opts.Table.RemoveFeed(name, now) // the table may have adopted its rules
		return err
	}

	if feed.err != nil {
		return feed.err
	}
	return s.opts.Table.LoadFeed(feed.list)
}

func unloadedWarningKey(name string) string { return "feed " + name + store.FeedSuffix }

// discardSavedLocked records that the saved version of a feed is no longer needed.
func (s *Store) discardSavedLocked(name string) {
	delete(s.unloaded, name)
	s.opts.Warnings.Clear(unloadedWarningKey(name))
}

// adopt makes the block table take the rules in the BPF maps as the content of feeds that could not be loaded.
func (s *Store) adopt(feeds []block.FeedList, now time.Time) {
	if err := s.opts.Table.AdoptFeeds(feeds, s.opts.KernelRules, now); err != nil {
		s.opts.Log.Warn("cannot read the entries of the saved feeds from the BPF maps", "error", err)
	}
}
