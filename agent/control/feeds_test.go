package control

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// fakeFeedAgent is a FeedAgent that counts its SetFeed calls.
type fakeFeedAgent struct {
	fakeAgent
	set int
}

func (f *fakeFeedAgent) Feeds() []Feed                           { return nil }
func (f *fakeFeedAgent) RemoveFeed(string, string) error         { return nil }
func (f *fakeFeedAgent) AcceptFeed(string, string) (Done, error) { return Done{}, nil }
func (f *fakeFeedAgent) SetFeed(string, FeedRequest, block.Prefixes) (FeedDone, error) {
	f.set++
	return FeedDone{}, nil
}

func TestEmptyOrInvalidFeedUploadIsRejected(t *testing.T) {
	// The value is part of the expected error, or empty if the upload is accepted.
	for body, want := range map[string]string{
		"198.51.100.0/24\n":                   "",
		"\r\n198.51.100.0/24\r\n":             "",
		"":                                    "the list is empty",
		"\n \n":                               "the list is empty",
		"198.51.100.0/24\n<html>\n":           "line 2",
		"0.0.0.0/0\n":                         "line 1",
		strings.Repeat("1", 2*maxFeedLineLen): "line 1",
	} {
		agent := new(fakeFeedAgent)
		w := httptest.NewRecorder()
		req := httptest.NewRequest("PUT", "/v1/feeds/drop", strings.NewReader(body))
		newQuietServer(agent).Handler().ServeHTTP(w, req)

		if got, wantSet := agent.set == 1, want == ""; got != wantSet {
			t.Errorf("upload of %.40q: feed was set = %t, want %t; response %s", body, got, wantSet, w.Body)
		}
		if !strings.Contains(w.Body.String(), want) {
			t.Errorf("upload of %.40q: response %s, want it to contain %q", body, w.Body, want)
		}
	}
}

// deadlineRecorder is a ResponseWriter that records its read and write deadlines.
type deadlineRecorder struct {
	*httptest.ResponseRecorder
	read, write time.Time
}

func (d *deadlineRecorder) SetReadDeadline(t time.Time) error {
	d.read = t
	return nil
}

func (d *deadlineRecorder) SetWriteDeadline(t time.Time) error {
	d.write = t
	return nil
}

// TestStalledFeedUploadGetsErrorResponse checks that the write deadline leaves time to send the error after the read
// deadline has passed.
func TestStalledFeedUploadGetsErrorResponse(t *testing.T) {
	agent := new(fakeFeedAgent)
	w := &deadlineRecorder{ResponseRecorder: httptest.NewRecorder()}
	body := io.MultiReader(strings.NewReader("198.51.100.0/24\n"), iotest.ErrReader(os.ErrDeadlineExceeded))

	newQuietServer(agent).Handler().ServeHTTP(w, httptest.NewRequest("PUT", "/v1/feeds/drop", body))

	if agent.set != 0 {
		t.Error("the incomplete feed was set, want it to be discarded")
	}
	if w.Code != http.StatusBadRequest {
		t.Errorf("status %d (%s), want 400", w.Code, w.Body)
	}
	if margin := w.write.Sub(w.read); margin <= time.Minute {
		t.Errorf("the write deadline is %v after the read deadline, want more than 1m", margin)
	}
}
