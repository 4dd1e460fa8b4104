package feeds

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
	"github.com/mxshield/mxshield/agent/listfile"
)

const (
	// maxListBytes limits the size of a list. It is enough for a million addresses. Parsing a JSON list takes ten times
	// this much memory.
	maxListBytes = 16 << 20

	downloadTimeout  = 2 * time.Minute
	filePollInterval = time.Minute     // how often a file feed is checked for changes
	fileSettleTime   = 5 * time.Second // how long a file must be unchanged before it is read

	// unreachableRetryInterval is the first retry delay if a feed's server is unreachable. The delay doubles with each
	// failure, up to the shortest refresh interval that the config allows.
	unreachableRetryInterval = 5 * time.Minute
	maxErrorLength           = 200 // length limit for error texts, in characters
)

// nextFetch returns the time at which the list should be fetched next.
func (w *feedWorker) nextFetch(now time.Time) time.Time {
	w.feeds.applyMu.Lock()
	defer w.feeds.applyMu.Unlock()
	r := w.loadRecord()
	return w.nextFetchLocked(&r, now)
}

func (w *feedWorker) nextFetchLocked(r *sourceRecord, now time.Time) time.Time {
	if w.File != "" {
		return r.LastRequest.Add(filePollInterval)
	}

	// A request time this far in the future was saved while the system clock was wrong.
	if latest := now.Add(2 * config.MaxFeedInterval); r.NextRequest.After(latest) {
		return now
	}

	// Fetch as early as allowed if the list is not available locally: the feed was removed and added again, or a restart
	// lost the list that awaited approval.
	earliest := r.LastRequest.Add(config.MinFeedInterval)
	if earliest.Before(r.NextRequest) && r.LastError == "" && !w.hasLocalCopy(r) {
		return earliest
	}
	return r.NextRequest
}

// refresh fetches the feed's list and, if the list has changed, activates it.
func (w *feedWorker) refresh(ctx context.Context, now time.Time) {
	if w.File != "" {
		w.pollFile(now)
		return
	}

	// Persist the request time before sending the request, so that a crash loop cannot exceed the publisher's rate
	// limit.
	var before sourceRecord
	err := w.updateRecord(func(r *sourceRecord) {
		r.LastRequest = now
		r.NextRequest = now.Add(config.MinFeedInterval)
		before = *r
		if !w.hasLocalCopy(r) {
			before.clearValidators() // "304 Not Modified" would be of no use
		}
	})
	if err != nil {
		_ = w.updateRecord(func(r *sourceRecord) {
			r.recordFailure(now, "download skipped: cannot write the state file")
		})
		return
	}

	resp, err := w.download(ctx, &before)
	if ctx.Err() != nil {
		return
	}
	var list *block.FeedList
	if err == nil {
		list, err = w.parseResponse(resp)
	}

	// A write error is ignored, because the component that writes the state file already warns about a full disk.
	_ = w.updateRecord(func(r *sourceRecord) {
		if err != nil {
			w.scheduleRetry(r, err, now)
			return
		}

		r.NextRequest = now.Add(w.Interval + rand.N(w.Interval/10))
		if list == nil {
			w.confirmUnchanged(r, now)
			return
		}
		r.ETag = resp.Header.Get("ETag")
		r.LastModified = resp.Header.Get("Last-Modified")
		w.submitList(r, list, now)
	})
}

// hasLocalCopy reports whether the agent still has the last version of the list that it fetched, either active or
// awaiting approval.
func (w *feedWorker) hasLocalCopy(r *sourceRecord) bool {
	if r.Pending != nil {
		return w.pendingList != nil
	}
	_, ok := w.activeList()
	return ok
}

// download requests the feed's list. If r has cache validators, the request is conditional (RFC 9110, section 13.1).
func (w *feedWorker) download(ctx context.Context, r *sourceRecord) (*fetch.Response, error) {
	req, err := http.NewRequest(http.MethodGet, w.URL, nil)
	if err != nil {
		return nil, errors.New("invalid URL") // err is not wrapped, because it contains the full URL
	}

	req.Close = true
	if r.ETag != "" {
		req.Header.Set("If-None-Match", r.ETag)
	}
	if r.LastModified != "" {
		req.Header.Set("If-Modified-Since", r.LastModified)
	}
	return w.newClient().Do(ctx, req)
}

func (w *feedWorker) newClient() *fetch.Client {
	return fetch.New(fetch.Options{
		UserAgent:       w.feeds.opts.UserAgent,
		MaxBytes:        maxListBytes,
		Timeout:         downloadTimeout,
		Secrets:         urlSecrets(w.URL),
		FollowRedirects: true,
	})
}

// parseResponse returns the list in an HTTP response, or nil if the list has not changed.
func (w *feedWorker) parseResponse(resp *fetch.Response) (list *block.FeedList, err error) {
	defer w.feeds.recoverPanic(&err)

	if resp.Status == http.StatusNotModified {
		return nil, nil
	}
	if resp.Status != http.StatusOK {
		return nil, errors.New("the server returned " + resp.StatusText())
	}

	list, err = parseList(resp.Body)
	if err != nil {
		return nil, errors.New(w.newClient().Redact(err.Error()))
	}
	return list, nil
}

// parseList parses a blocklist. It rejects HTML pages and empty lists.
func parseList(text []byte) (*block.FeedList, error) {
	if bytes.HasPrefix(bytes.TrimSpace(text), []byte("<")) {
		return nil, errors.New("got an HTML page instead of an IP list")
	}

	parsed, err := listfile.Read(bytes.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("invalid IP list: %w", err)
	}

	list := new(block.FeedList)
	for _, p := range parsed.Prefixes {
		if err := list.List.Add(p); err != nil {
			return nil, err
		}
	}
	if list.List.Len() == 0 {
		return nil, errors.New("the list is empty")
	}
	return list, nil
}

// scheduleRetry records a failed download and sets the time of the next attempt.
func (w *feedWorker) scheduleRetry(r *sourceRecord, err error, now time.Time) {
	doublings := min(r.Failures, 10)
	wait := min(config.MinFeedInterval<<doublings, max(w.Interval, config.MinFeedInterval))
	if later, ok := errors.AsType[*fetch.RetryAfterError](err); ok {
		wait = max(wait, time.Until(later.Until))
	} else if errors.Is(err, fetch.ErrNotReached) {
		wait = min(unreachableRetryInterval<<doublings, config.MinFeedInterval)
	}

	r.recordFailure(now, shortError(err))
	r.NextRequest = now.Add(wait)
}

// shortError formats err as a single line that is short enough for the status output.
func shortError(err error) string {
	text := strings.Join(strings.Fields(hint.Text(err)), " ")
	if r := []rune(text); len(r) > maxErrorLength {
		return string(r[:maxErrorLength-1]) + "…"
	}
	return text
}

// pollFile reads a file feed if the file has changed.
func (w *feedWorker) pollFile(now time.Time) {
	version := ""
	info, err := os.Stat(w.File)
	if err == nil {
		if age := now.Sub(info.ModTime()); age >= 0 && age < fileSettleTime {
			return // the file may still be incomplete; it is checked again in a second
		}
		version = fmt.Sprint(info.ModTime().UnixNano(), " ", info.Size())
	}

	_ = w.updateRecord(func(r *sourceRecord) {
		r.LastRequest = now
		if err == nil && version == r.ETag && w.hasLocalCopy(r) {
			w.confirmUnchanged(r, now)
			return
		}

		var list *block.FeedList
		if err == nil {
			list, err = w.readFile()
		}
		if err != nil {
			r.recordFailure(now, shortError(err))
			return
		}
		r.ETag = version
		w.submitList(r, list, now)
	})
}

func (w *feedWorker) readFile() (list *block.FeedList, err error) {
	defer w.feeds.recoverPanic(&err)
	return readFile(w.File)
}

func readFile(path string) (*block.FeedList, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // O_NONBLOCK avoids blocking on a FIFO
	if err != nil {
		return nil, err
	}
	defer f.Close()

	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, cmp.Or(err, errors.New("not a regular file"))
	}

	text, err := io.ReadAll(io.LimitReader(f, maxListBytes+1))
	switch {
	case err != nil:
		return nil, err
	case len(text) > maxListBytes:
		return nil, fmt.Errorf("the file is larger than %d MB", maxListBytes>>20)
	}
	return parseList(text)
}
