package feeds

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/fetch"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/parse/listfile"
)

// This file fetches the list of a feed that has a URL or a file.
//
// Publishers limit how often a list may be downloaded. The times of the last and the next request are therefore kept in
// the feed's sourceRecord, which survives restarts, and requests are conditional where possible. A file has no such
// limit, and is polled for changes.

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

// nextFetchLocked is nextFetch for a caller that holds Feeds.applyMu.
func (w *feedWorker) nextFetchLocked(record *sourceRecord, now time.Time) time.Time {
	if w.File != "" {
		return record.LastRequest.Add(filePollInterval)
	}

	// A request time this far in the future was saved while the system clock was wrong.
	if latest := now.Add(2 * config.MaxFeedInterval); record.NextRequest.After(latest) {
		return now
	}

	// Fetch as early as allowed if the list is not available locally: the feed was removed and added again, or a
	// restart lost the list that awaited approval.
	earliest := record.LastRequest.Add(config.MinFeedInterval)
	if earliest.Before(record.NextRequest) && record.LastError == "" && !w.hasLocalCopy(record) {
		return earliest
	}
	return record.NextRequest
}

// refresh fetches the feed's list and, if the list has changed, activates it.
func (w *feedWorker) refresh(ctx context.Context, now time.Time) {
	if w.File != "" {
		w.pollFile(now)
		return
	}

	// Persist the request time before sending the request, so that a crash loop cannot exceed the publisher's rate
	// limit.
	var atRequest sourceRecord
	err := w.updateRecord(func(record *sourceRecord) {
		record.LastRequest = now
		record.NextRequest = now.Add(config.MinFeedInterval)
		atRequest = *record
		if !w.hasLocalCopy(record) {
			atRequest.clearValidators() // "304 Not Modified" would be of no use
		}
	})
	if err != nil {
		w.recordFailure(errors.New("download skipped: cannot write the state file"), now)
		return
	}

	client := newClient(w.URL, w.feeds.opts.UserAgent)
	resp, err := download(ctx, client, w.URL, &atRequest)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		w.scheduleRetry(err, now)
		return
	}
	list, err := w.parseResponse(client, resp)
	if err != nil {
		w.scheduleRetry(err, now)
		return
	}

	// A write error is ignored, because the component that writes the state file already warns about a full disk.
	_ = w.updateRecord(func(record *sourceRecord) {
		jitter := rand.N(w.Interval / 10)
		record.NextRequest = now.Add(w.Interval + jitter)
		if list == nil { // not modified
			w.confirmUnchanged(record, now)
			return
		}
		record.ETag = resp.Header.Get("ETag")
		record.LastModified = resp.Header.Get("Last-Modified")
		w.submitParsedList(record, list, now)
	})
}

// hasLocalCopy reports whether the agent still has the last version of the list that it fetched, either active or
// awaiting approval.
func (w *feedWorker) hasLocalCopy(record *sourceRecord) bool {
	if record.Pending != nil {
		return w.pendingList != nil
	}
	active, ok := w.activeList()
	return ok && !w.predatesRecord(&active, record)
}

// predatesRecord reports whether a list is older than the one that was last activated, as after the restore of a
// backup. Each activation sets the expiry, so an older list expires too early.
func (w *feedWorker) predatesRecord(list *block.FeedList, record *sourceRecord) bool {
	if w.LAPI != "" { // such a list may keep its expiry, and is fetched whole after each start
		return false
	}
	earliestExpiry := record.LastActivated.Add(w.listTTL()).Truncate(time.Second)
	return list.Until.Before(earliestExpiry)
}

// download requests a list. If record has cache validators, the request is conditional (RFC 9110,
// section 13.1).
func download(ctx context.Context, client *fetch.Client, url string, record *sourceRecord) (*fetch.Response, error) {
	req, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		return nil, errors.New("invalid URL") // err is not wrapped, because it contains the full URL
	}

	req.Close = true
	if record.ETag != "" {
		req.Header.Set("If-None-Match", record.ETag)
	}
	if record.LastModified != "" {
		req.Header.Set("If-Modified-Since", record.LastModified)
	}
	return client.Do(ctx, req)
}

func newClient(url, userAgent string) *fetch.Client {
	return fetch.New(fetch.Options{
		UserAgent:       userAgent,
		MaxBytes:        maxListBytes,
		Timeout:         downloadTimeout,
		Secrets:         urlSecrets(url),
		FollowRedirects: true,
	})
}

// parseResponse returns the list in an HTTP response, or nil if the list has not changed.
func (w *feedWorker) parseResponse(client *fetch.Client, resp *fetch.Response) (list *parsedList, err error) {
	defer w.feeds.recoverPanic(&err)

	if resp.Status == http.StatusNotModified {
		return nil, nil
	}
	_, hasList := w.activeList()
	return parseDownload(client, resp, hasList)
}

// parseDownload returns the list in a response that the client has received. hasList is set if the feed has an active
// list. Only then may the download lack entries, because it otherwise suggests a wrong URL.
func parseDownload(client *fetch.Client, resp *fetch.Response, hasList bool) (*parsedList, error) {
	if resp.Status != http.StatusOK {
		return nil, errors.New("the server returned " + resp.StatusText())
	}

	list, err := parseList(resp.Body)
	if err != nil {
		return nil, errors.New(client.Redact(err.Error()))
	}
	if list.List.Len() == 0 && (!hasList || mayBeFailedDownload(resp.Body)) {
		return nil, errEmptyList
	}
	list.title = client.Redact(list.title)
	return list, nil
}

// A parsedList is the content of a download or a file.
type parsedList struct {
	block.FeedList
	title   string // see listfile.List.Title
	skipped int    // number of entries that block no client, such as exceptions and private addresses
}

// submitParsedList is like submitList, and also reports a skipped title.
func (w *feedWorker) submitParsedList(record *sourceRecord, list *parsedList, now time.Time) {
	record.SkippedTitle = list.title
	if list.title != "" {
		w.feeds.opts.Log.Info("feed title skipped", "feed", w.Name, "title", list.title)
	}
	w.submitList(record, &list.FeedList, now)
}

var errEmptyList = errors.New("the list is empty")

// parseList parses a blocklist. It rejects HTML pages.
func parseList(text []byte) (*parsedList, error) {
	if bytes.HasPrefix(bytes.TrimSpace(text), []byte("<")) {
		return nil, errors.New("got an HTML page instead of an IP list")
	}

	parsed, err := listfile.Read(bytes.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("invalid IP list: %w", err)
	}

	list := &parsedList{title: parsed.Title, skipped: parsed.Spared + parsed.LeftOut}
	for _, p := range parsed.Prefixes {
		if err := list.List.Add(p); err != nil {
			return nil, err
		}
	}
	return list, nil
}

// scheduleRetry records a failed download and sets the time of the next attempt. The delay starts at the shortest
// refresh interval that the config allows, and doubles with each failure up to the feed's own interval. A Retry-After
// header may extend it. If the server was not reached, the attempt did not count against its rate limit, so the delay
// is shorter.
func (w *feedWorker) scheduleRetry(err error, now time.Time) {
	_ = w.updateRecord(func(record *sourceRecord) {
		doublings := min(record.Failures, 10) // the limit keeps the shifts from overflowing
		wait := min(config.MinFeedInterval<<doublings, max(w.Interval, config.MinFeedInterval))
		if retryAfter, ok := errors.AsType[*fetch.RetryAfterError](err); ok {
			wait = max(wait, time.Until(retryAfter.Until))
		} else if errors.Is(err, fetch.ErrNotReached) {
			wait = min(unreachableRetryInterval<<doublings, config.MinFeedInterval)
		}

		record.recordFailure(now, err)
		record.NextRequest = now.Add(wait)
	})
}

// shortError formats err as a single line that is short enough for the status output.
func shortError(err error) string {
	text := strings.Join(strings.Fields(hint.Text(err)), " ")
	if r := []rune(text); len(r) > maxErrorLength {
		return string(r[:maxErrorLength-1]) + "…"
	}
	return text
}

// pollFile reads a file feed if the file has changed. The file's modification time and size serve as its version, which
// the record keeps in place of an ETag.
func (w *feedWorker) pollFile(now time.Time) {
	info, err := os.Stat(w.File)
	if err != nil {
		_ = w.updateRecord(func(record *sourceRecord) {
			record.LastRequest = now
			record.recordFailure(now, err)
		})
		return
	}
	if age := now.Sub(info.ModTime()); age >= 0 && age < fileSettleTime {
		return // the file may still be incomplete; it is checked again in a second
	}

	version := fmt.Sprint(info.ModTime().UnixNano(), " ", info.Size())
	_ = w.updateRecord(func(record *sourceRecord) {
		record.LastRequest = now
		if version == record.ETag && w.hasLocalCopy(record) {
			w.confirmUnchanged(record, now)
			return
		}

		list, err := w.readFile()
		if err != nil {
			record.recordFailure(now, err)
			return
		}
		record.ETag = version
		w.submitParsedList(record, list, now)
	})
}

// readFile reads the feed's file, and turns a panic of the parser into an error.
func (w *feedWorker) readFile() (list *parsedList, err error) {
	defer w.feeds.recoverPanic(&err)
	return readFile(w.File)
}

// readFile reads and parses the list in a regular file. The list may have no entries, because the operator may have
// removed the last one.
func readFile(path string) (*parsedList, error) {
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

	list, err := parseList(text)
	if err != nil {
		return nil, err
	}

	hasEntries := list.List.Len()+list.skipped > 0
	if !hasEntries && mayBeFailedDownload(text) {
		return nil, hint.Add(errEmptyList, "to block no client, leave only a comment in the file")
	}
	return list, nil
}

// mayBeFailedDownload reports whether a text without entries is blank, or is JSON other than an empty array, such as a
// server's error message.
func mayBeFailedDownload(raw []byte) bool {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), raw) // listfile has decoded it without an error
	text = bytes.Join(bytes.Fields(text), nil)
	if len(text) == 0 {
		return true
	}

	isJSON := text[0] == '{' || json.Valid(text) // fail2ban's [{'sshd': []}] is not
	return isJSON && string(text) != "[]"
}

// urlSecrets returns the parts of a URL that may be credentials. They must be redacted, because a server may echo them.
func urlSecrets(text string) []string {
	u, err := url.Parse(text)
	if err != nil {
		return []string{text}
	}

	password, _ := u.User.Password()
	secrets := []string{password, u.User.Username(), u.RawQuery} // some services pass a token as the user name
	for _, values := range u.Query() {
		secrets = append(secrets, values...)
	}
	for segment := range strings.SplitSeq(u.Path, "/") {
		if len(segment) >= 16 { // long path segments are likely to be API keys
			secrets = append(secrets, segment)
		}
	}

	// Redacting very short strings would also hit unrelated text.
	return slices.DeleteFunc(secrets, func(s string) bool { return len(s) < 6 })
}
