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

// fakeFeedAgent is an agent that counts its SetFeed calls.
type fakeFeedAgent struct {
	fakeAgent
	setCalls int
}

func (f *fakeFeedAgent) SetFeed(string, FeedRequest, block.Prefixes) (FeedDone, error) {
	f.setCalls++
	return FeedDone{}, nil
}

func uploadFeed(agent Agent, body string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	req := httptest.NewRequest("PUT", "/v1/feeds/drop", strings.NewReader(body))
	newQuietServer(agent).Handler().ServeHTTP(w, req)
	return w
}

func TestFeedUploadReachesAgent(t *testing.T) {
	for _, body := range []string{"198.51.100.0/24\n", "\r\n198.51.100.0/24\r\n"} {
		agent := new(fakeFeedAgent)
		w := uploadFeed(agent, body)

		if agent.setCalls != 1 {
			t.Errorf("upload of %q: %d calls of SetFeed, want 1; response %s", body, agent.setCalls, w.Body)
		}
	}
}

func TestEmptyOrInvalidFeedUploadIsRejected(t *testing.T) {
	longLine := strings.Repeat("1", 2*maxFeedLineLen)

	for body, wantErr := range map[string]string{
		"":                          "the list is empty",
		"\n \n":                     "the list is empty",
		"198.51.100.0/24\n<html>\n": "line 2",
		"0.0.0.0/0\n":               "line 1",
		longLine:                    "line 1",
	} {
		agent := new(fakeFeedAgent)
		w := uploadFeed(agent, body)

		if agent.setCalls != 0 {
			t.Errorf("upload of %.40q: %d calls of SetFeed, want 0", body, agent.setCalls)
		}
		if !strings.Contains(w.Body.String(), wantErr) {
			t.Errorf("upload of %.40q: response %s, want it to contain %q", body, w.Body, wantErr)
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

	if agent.setCalls != 0 {
		t.Error("the incomplete feed was set, want it to be discarded")
	}
	if w.Code != http.StatusBadRequest {
		t.Errorf("status %d (%s), want 400", w.Code, w.Body)
	}
	if margin := w.write.Sub(w.read); margin <= time.Minute {
		t.Errorf("the write deadline is %v after the read deadline, want more than 1m", margin)
	}
}
