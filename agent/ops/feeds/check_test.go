package feeds

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/store"
)

// check runs Check with the state that the fixture has saved.
func (f *feedFixture) check(feed Feed) error {
	f.t.Helper()
	stateDir := f.t.TempDir()
	path := filepath.Join(stateDir, store.FeedDir, fetchStateFile)
	if err := os.Mkdir(filepath.Dir(path), 0o700); err != nil {
		f.t.Fatal(err)
	}
	if err := os.WriteFile(path, f.saved, 0o600); err != nil {
		f.t.Fatal(err)
	}

	_, err := Check(f.t.Context(), feed, stateDir, "mxshield/1")
	if err != nil && strings.Contains(err.Error(), "s3cret") {
		f.t.Errorf("the error leaks a secret: %v", err)
	}
	return err
}

func TestCheckReportsUnusableListAtURL(t *testing.T) {
	for want, handler := range map[string]http.HandlerFunc{
		"404":             respondStatus(http.StatusNotFound),
		"HTML page":       respondText("<html>Log in</html>"),
		"empty":           respondText(""),
		"invalid IP list": respondText("198.18.0.1\n198.18.0.300 " + secret + "\n"),
	} {
		f := newFeedFixture(t)
		f.handler = handler
		for _, when := range []string{"before", "after"} {
			if err := f.check(f.feed); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("Check %s the agent's download = %v, want an error with %q", when, err, want)
			}
			f.refreshIfDue(testStart)
		}

		f.handler = respondText("198.18.0.1\n")
		if err := f.check(f.feed); err != nil {
			t.Errorf("Check after the list was repaired: %v", err)
		}
	}
}

func TestCheckDoesNotRepeatSuccessfulDownload(t *testing.T) {
	f := newFeedFixture(t)
	f.handler = respondText("198.18.0.1\n")
	f.refreshIfDue(testStart)

	if err := f.check(f.feed); err != nil {
		t.Errorf("Check of a working feed: %v", err)
	}
	if n := f.requests.Load(); n != 1 {
		t.Errorf("the publisher got %d requests, want only that of the agent", n)
	}

	stopped := httptest.NewServer(nil)
	stopped.Close()
	if err := f.check(Feed{Name: "bad", URL: stopped.URL + "/" + secret}); err == nil {
		t.Error("Check of an unreachable URL succeeded")
	}
}

func TestCheckReportsFailedDownloadOfPreset(t *testing.T) {
	preset := config.FeedPreset("spamhaus-drop")[0]
	record := sourceRecord{LastRequest: testStart, LastError: "the server returned 403 Forbidden"}

	_, err := checkURL(t.Context(), preset, &record, "mxshield/1")
	if err == nil || !strings.Contains(err.Error(), record.LastError) {
		t.Errorf("checkURL = %v, want the agent's error", err)
	}
}
