package feeds

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/health/healthtest"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/agent/store/storetest"
)

// fakeKernel holds rules as the pinned BPF maps do.
type fakeKernel map[netip.Prefix]block.Enforced

func (k fakeKernel) Remove(p netip.Prefix) error {
	delete(k, p)
	return nil
}

func (k fakeKernel) Set(p netip.Prefix, scope uint8, until time.Time) error {
	k[p] = block.Enforced{Prefix: p, Scope: scope, Until: until}
	return nil
}

func (k fakeKernel) each(yield func(block.Enforced) bool) error {
	for _, e := range k {
		yield(e)
	}
	return nil
}

// drops reports whether the most specific rule for an IPv4 address blocks it. A rule without a scope exempts it.
func (k fakeKernel) drops(a netip.Addr) bool {
	for bits := 32; bits > 0; bits-- {
		if e, ok := k[netip.PrefixFrom(a, bits).Masked()]; ok {
			return e.Scope != 0
		}
	}
	return false
}

// restartedStore is a Store whose previous process has saved the feed "drop" and written it to the kernel.
type restartedStore struct {
	*Store
	t      *testing.T
	kernel fakeKernel
}

func newRestartedStore(t *testing.T) restartedStore {
	dir := t.TempDir()
	log := healthtest.Logger(t)
	kernel := fakeKernel{}
	state := storetest.Open(t, dir)
	open := func() *Store {
		return NewStore(StoreOptions{
			StateDir:    dir,
			Table:       block.New(block.Options{Origin: "mx1", Sink: kernel}),
			State:       state,
			Warnings:    health.NewWarnings(log),
			Panics:      health.NewPanics(log),
			Log:         log,
			KernelRules: kernel.each,
			ReadFeed:    store.ReadFeed,
		})
	}

	feed := block.FeedList{Name: "drop", Until: time.Now().Add(time.Hour).Round(time.Second)}
	for _, entry := range []struct {
		prefix   string
		lifetime time.Duration
	}{
		{"192.0.2.1/32", 10 * time.Minute},
		{"192.0.2.2/32", 30 * time.Minute},
		{"198.51.100.0/24", 20 * time.Minute},
	} {
		if err := feed.List.Add(netip.MustParsePrefix(entry.prefix)); err != nil {
			t.Fatal(err)
		}
		feed.Expiries = append(feed.Expiries, time.Now().Add(entry.lifetime).Unix())
	}

	previous := open()
	if stored, err := previous.Put(feed); !stored {
		t.Fatalf("Put() = false, %v, want the list to be stored", err)
	}
	return restartedStore{open(), t, kernel}
}

func (s restartedStore) apply(kind block.Kind, prefix string) {
	entry := block.Entry{Prefix: netip.MustParsePrefix(prefix), Kind: kind, Cause: block.Manual}
	if _, err := s.opts.Table.Apply(entry, time.Now()); err != nil {
		s.t.Fatal(err)
	}
}

// removeOrphans removes the rules that the block table does not know from the kernel.
func (s restartedStore) removeOrphans() {
	const removeOrphans = true
	if _, err := s.opts.Table.ResyncEach(s.kernel.each, time.Now(), removeOrphans); err != nil {
		s.t.Fatal(err)
	}
}

func (s restartedStore) wantBlocked(addrs ...string) {
	s.t.Helper()
	s.checkAddrs(addrs, true)
}

func (s restartedStore) wantNotBlocked(addrs ...string) {
	s.t.Helper()
	s.checkAddrs(addrs, false)
}

// checkAddrs checks each address in both the block table and the kernel.
func (s restartedStore) checkAddrs(addrs []string, wantBlocked bool) {
	s.t.Helper()
	for _, text := range addrs {
		a := netip.MustParseAddr(text)
		if got := s.opts.Table.Decide(netip.PrefixFrom(a, 32), time.Now()).Drop; got != wantBlocked {
			s.t.Errorf("%s is blocked in the table: %t, want %t", a, got, wantBlocked)
		}
		if got := s.kernel.drops(a); got != wantBlocked {
			s.t.Errorf("%s is blocked in the kernel: %t, want %t", a, got, wantBlocked)
		}
	}
}

func (s restartedStore) runExpiryFor(d time.Duration) {
	ctx, cancel := context.WithTimeout(s.t.Context(), d)
	defer cancel()
	s.RunExpiry(ctx)
}

// loadFromHungDisk calls Load while reads block. The returned function lets them continue.
func (s restartedStore) loadFromHungDisk() (resume func()) {
	disk := make(chan struct{})
	s.opts.ReadFeed = func(path string) (block.FeedList, error) {
		list, err := store.ReadFeed(path)
		<-disk
		return list, err
	}
	s.Load(time.Now())
	return func() { close(disk) }
}

func TestSavedPrefixesExpireInTableAndKernel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRestartedStore(t)

		// The agent starts after 15 minutes, when the first prefix has expired.
		time.Sleep(15 * time.Minute)
		s.Load(time.Now())
		s.runExpiryFor(time.Second)
		s.wantNotBlocked("192.0.2.1")
		s.wantBlocked("192.0.2.2", "198.51.100.7")

		// The network expires five minutes later.
		s.runExpiryFor(5*time.Minute + expiryCheckInterval)
		s.wantNotBlocked("198.51.100.7")
		s.wantBlocked("192.0.2.2")
	})
}

func TestOutdatedFileIsDeletedIfFeedCannotBeSaved(t *testing.T) {
	s := newRestartedStore(t)
	s.Load(time.Now())

	// The write fails because JSON cannot encode this year.
	until := time.Date(10000, 1, 1, 0, 0, 0, 0, time.UTC)
	stored, err := s.Put(block.FeedList{Name: "drop", Source: "url", Until: until})
	if stored || err != nil {
		t.Fatalf("Put returned %t and %v, want false and no error", stored, err)
	}
	if _, err := os.Stat(s.Path("drop")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("looking for the previous version of the feed returned %v, want no such file", err)
	}
}

func TestSlowFeedStaysInForceAndCanBeUnblocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRestartedStore(t)
		stale := netip.MustParsePrefix("203.0.113.1/32") // in the kernel, but not in the feed
		_ = s.kernel.Set(stale, uint8(block.ScopeMX), time.Now().Add(time.Hour))
		resume := s.loadFromHungDisk()
		s.wantBlocked("192.0.2.1", "198.51.100.7", "203.0.113.1")

		// Unblocks and allowlist entries take effect while the feed is loading.
		s.apply(block.Clear, "192.0.2.1/32")
		s.apply(block.Clear, "198.51.100.7/32")
		s.apply(block.Allow, "198.51.100.8/32")
		s.wantNotBlocked("192.0.2.1", "198.51.100.7", "198.51.100.8")
		s.wantBlocked("192.0.2.2", "198.51.100.9")

		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		if s.FinishLoading(canceled) {
			t.Error("while the disk hangs, FinishLoading() = true, want false")
		}
		if !s.IsLoading() {
			t.Error("while the disk hangs, IsLoading() = false, want true")
		}

		// They outlast the loading, which removes only the stale rule.
		resume()
		if !s.FinishLoading(t.Context()) {
			t.Error("after the disk has resumed, FinishLoading() = false, want true")
		}
		if s.IsLoading() {
			t.Error("after the disk has resumed, IsLoading() = true, want false")
		}
		s.removeOrphans()
		s.wantNotBlocked("192.0.2.1", "198.51.100.7", "198.51.100.8", "203.0.113.1")
		s.wantBlocked("192.0.2.2", "198.51.100.9")
	})
}

func TestFeedRemovedWhileLoadingStaysRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRestartedStore(t)
		resume := s.loadFromHungDisk()
		if err := s.RemoveFeed("root", "drop"); err != nil {
			t.Fatal(err)
		}

		resume()
		s.FinishLoading(t.Context())
		s.removeOrphans()
		s.wantNotBlocked("192.0.2.1", "198.51.100.7")
	})
}

func TestUnreadableFeedStaysInForceUntilItIsReplaced(t *testing.T) {
	for name, damage := range map[string]func([]byte) []byte{
		"empty":     func([]byte) []byte { return nil },
		"truncated": func(b []byte) []byte { return b[:len(b)-9] },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newRestartedStore(t)
				b, err := os.ReadFile(s.Path("drop"))
				if err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(s.Path("drop"), damage(b), 0o600); err != nil {
					t.Fatal(err)
				}

				// The rules in the kernel stay in force, and an unblock applies to them.
				s.Load(time.Now())
				s.removeOrphans()
				s.apply(block.Clear, "198.51.100.7/32")
				s.wantBlocked("192.0.2.1", "198.51.100.8")
				if len(s.opts.Warnings.All()) != 1 {
					t.Errorf("got the warnings %q, want one", s.opts.Warnings.All())
				}

				// A new version replaces the adopted rules and clears the warning.
				next := block.FeedList{Name: "drop"}
				_ = next.List.Add(netip.MustParsePrefix("198.51.100.0/24"))
				if stored, err := s.Put(next); !stored {
					t.Errorf("Put() = false, %v, want the list to be stored", err)
				}
				if warnings := s.opts.Warnings.All(); len(warnings) != 0 {
					t.Errorf("after Put, got the warnings %q, want none", warnings)
				}
				s.wantNotBlocked("192.0.2.1", "198.51.100.7")
				s.wantBlocked("198.51.100.8")
			})
		})
	}
}

func TestTooManyFeedsIsAConflict(t *testing.T) {
	s := newRestartedStore(t)
	for i := range block.MaxFeeds {
		if _, err := s.opts.Table.SetFeed(block.FeedList{Name: fmt.Sprint("list", i)}, time.Now()); err != nil {
			t.Fatal(err)
		}
	}

	_, err := s.SetFeed("root", control.FeedRequest{Name: "another"}, block.Prefixes{})
	var apiErr *control.Error
	if !errors.As(err, &apiErr) || apiErr.Status != http.StatusConflict || apiErr.Hint == "" {
		t.Errorf("adding a feed beyond the limit returned %#v, want status 409 with a hint", err)
	}
	if _, err := s.Put(block.FeedList{Name: "list0"}); err != nil {
		t.Errorf("replacing a feed at the limit returned %v, want success", err)
	}
}
