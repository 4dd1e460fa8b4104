package feeds

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestTitleOfDownloadIsReported(t *testing.T) {
	f := newFeedFixture(t)
	f.handler = func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "List for "+secret+"\n"+addressList(10))
	}
	f.refreshIfDue(testStart)
	f.wantList(10, "")
	if log := f.log.String(); !strings.Contains(log, "List for ") {
		t.Errorf("the log is %q, want it to quote the title", log)
	}

	f.start(f.feed)
	if got := f.feeds.States()[0].SkippedTitle; !strings.HasPrefix(got, "List for ") || strings.Contains(got, secret) {
		t.Errorf("after a restart, the status has the title %q, want the title without the secret", got)
	}

	f.handler = func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, addressList(10)) }
	f.refreshIfDue(testStart.Add(48 * time.Hour))
	if got := f.feeds.States()[0].SkippedTitle; got != "" {
		t.Errorf("after a download without a title, the status has the title %q, want none", got)
	}
}

func TestTitleOfFileIsReported(t *testing.T) {
	const want = "Blocked senders"
	feed := Feed{Name: "bad", File: filepath.Join(t.TempDir(), "bad.txt")}
	if err := os.WriteFile(feed.File, []byte(want+"\n"+addressList(10)), 0o600); err != nil {
		t.Fatal(err)
	}

	if got, err := Check(t.Context(), feed, t.TempDir(), "mxshield/1"); got != want || err != nil {
		t.Errorf("Check = %q, %v, want %q, nil", got, err, want)
	}

	f := newFeedFixture(t)
	f.start(feed)
	f.refreshIfDue(testStart)
	if got := f.feeds.States()[0].SkippedTitle; got != want {
		t.Errorf("the status has the title %q, want %q", got, want)
	}
}
