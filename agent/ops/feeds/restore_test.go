package feeds

import (
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
)

// A backup has the lists but not the records. After a restore, the validators thus describe a newer list.

func TestRestoredListIsDownloadedAgain(t *testing.T) {
	f := newFeedFixture(t)
	prefixes, downloads := 3, 0
	f.handler = func(w http.ResponseWriter, r *http.Request) {
		etag := strconv.Quote(strconv.Itoa(prefixes))
		if r.Header.Get("If-None-Match") == etag {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		downloads++
		w.Header().Set("ETag", etag)
		respondText(addressList(prefixes))(w, r)
	}

	now := testStart.Add(400 * time.Millisecond) // the expiry of a list is rounded down
	f.refreshIfDue(now)
	backup := maps.Clone(f.table.lists)

	prefixes = 2
	now = now.Add(justAfterNextDue)
	f.refreshIfDue(now)
	f.wantList(2, "")

	f.table.lists = backup
	f.start(f.feed)
	now = now.Add(config.MinFeedInterval)
	f.refreshIfDue(now)
	f.wantList(2, "")

	// After an ordinary restart, the request is conditional.
	f.start(f.feed)
	f.refreshIfDue(now.Add(justAfterNextDue))
	f.wantRequests(4)
	if downloads != 3 {
		t.Errorf("the list was downloaded %d times, want 3", downloads)
	}
}

func TestRestoredListIsReadAgainFromFile(t *testing.T) {
	f := newFeedFixture(t)
	feed := Feed{Name: "bad", File: filepath.Join(t.TempDir(), "list.txt")}
	publish := func(prefixes int, now time.Time) {
		if err := os.WriteFile(feed.File, []byte(addressList(prefixes)), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(feed.File, now, now.Add(-fileSettleTime)); err != nil {
			t.Fatal(err)
		}
		f.refreshIfDue(now)
		f.wantList(prefixes, "")
	}

	f.start(feed)
	publish(3, testStart)
	backup := maps.Clone(f.table.lists)
	publish(2, testStart.Add(filePollInterval))

	f.table.lists = backup
	f.start(feed)
	f.refreshIfDue(testStart.Add(2 * filePollInterval))
	f.wantList(2, "")
}
