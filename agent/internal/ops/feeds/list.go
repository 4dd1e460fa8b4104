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
	maxList    = 16 << 20 // bytes: a million addresses. What JSON becomes in memory is ten times as large
	listTime   = 2 * time.Minute
	lookEvery  = time.Minute     // at files
	still      = 5 * time.Second // for which a file must not have changed
	soonAgain  = 5 * time.Minute // if the server was not reached; doubles up to config.MinEvery
	maxProblem = 200             // characters
)

// due says when the list is to be asked for.
func (w *watch) due(now time.Time) time.Time {
	w.of.apply.Lock()
	defer w.of.apply.Unlock()
	r := w.record()
	return w.dueLocked(&r, now)
}

func (w *watch) dueLocked(r *record, now time.Time) time.Time {
	if w.File != "" {
		return r.Asked.Add(lookEvery)
	}
	if most := now.Add(2 * config.MaxEvery); r.Next.After(most) { // the clock was wrong
		return now
	}
	if soon := r.Asked.Add(config.MinEvery); soon.Before(r.Next) && r.Problem == "" && !w.hasCopy(r) {
		return soon // it was out of the config, or the agent has restarted while a list waited
	}
	return r.Next
}

// refresh asks for the list, and brings it into force if it is new.
func (w *watch) refresh(ctx context.Context, now time.Time) {
	if w.File != "" {
		w.look(now)
		return
	}
	known := false
	var before record
	// That it was asked is on disk before it is: an agent that crashes asks no more often.
	err := w.update(func(r *record) {
		r.Asked, r.Next = now, now.Add(config.MinEvery)
		before, known = *r, w.hasCopy(r)
	})
	if err != nil {
		_ = w.update(func(r *record) { r.failed(now, "it is not asked: the state file cannot be written") })
		return
	}
	a, err := w.get(ctx, &before, known)
	if ctx.Err() != nil {
		return
	}
	list, err := w.read(a, err)
	_ = w.update(func(r *record) { // the keeper warns if the disk is full
		if err != nil {
			w.putOff(r, err, now)
			return
		}
		r.Next = now.Add(w.Every + rand.N(w.Every/10))
		if list == nil {
			w.confirm(r, now)
			return
		}
		r.ETag, r.Modified = a.Header.Get("ETag"), a.Header.Get("Last-Modified")
		w.offer(r, list, now)
	})
}

// hasCopy says whether the list is here that ETag and Modified are about.
func (w *watch) hasCopy(r *record) bool {
	if r.Waiting != nil {
		return w.waiting != nil
	}
	_, ok := w.inForce()
	return ok
}

// get sends the request. If known, the answer may be that the list is still the same (RFC 9110, section 13.1).
func (w *watch) get(ctx context.Context, r *record, known bool) (*fetch.Answer, error) {
	q, err := http.NewRequest(http.MethodGet, w.URL, nil)
	if err != nil {
		return nil, errors.New("its URL cannot be used") // the error has all of it
	}
	q.Close = true
	if known && r.ETag != "" {
		q.Header.Set("If-None-Match", r.ETag)
	}
	if known && r.Modified != "" {
		q.Header.Set("If-Modified-Since", r.Modified)
	}
	return w.client().Do(ctx, q)
}

func (w *watch) client() *fetch.Client {
	return fetch.New(fetch.Options{Agent: w.of.o.Agent, MaxBytes: maxList, Timeout: listTime, Secrets: secrets(w.URL), Redirects: true})
}

// read returns the list of an answer, or nil if the list has not changed.
func (w *watch) read(a *fetch.Answer, err error) (list *block.Prefixes, bad error) {
	defer w.of.survive(&bad)
	switch {
	case err != nil:
		return nil, err
	case a.Status == http.StatusNotModified:
		return nil, nil
	case a.Status != http.StatusOK:
		return nil, errors.New("it answers " + a.Says())
	}
	if list, err = parse(a.Body); err != nil {
		return nil, errors.New(w.client().Redact(err.Error()))
	}
	return list, nil
}

// parse reads a list.
func parse(text []byte) (*block.Prefixes, error) {
	if bytes.HasPrefix(bytes.TrimSpace(text), []byte("<")) {
		return nil, errors.New("it is a web page and no list")
	}
	l, err := listfile.Read(bytes.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("it is no list: %w", err)
	}
	list := new(block.Prefixes)
	for _, p := range l.Prefixes {
		if err := list.Add(p); err != nil {
			return nil, err
		}
	}
	if list.Len() == 0 {
		return nil, errors.New("it is empty")
	}
	return list, nil
}

// putOff notes an error, and when to try again.
func (w *watch) putOff(r *record, err error, now time.Time) {
	wait := min(config.MinEvery<<min(r.Tries, 10), max(w.Every, config.MinEvery))
	var later *fetch.Later
	switch {
	case errors.As(err, &later):
		wait = max(wait, time.Until(later.Until))
	case errors.Is(err, fetch.ErrNotReached):
		wait = min(soonAgain<<min(r.Tries, 10), config.MinEvery)
	}
	r.failed(now, short(err))
	r.Next = now.Add(wait)
}

// short is an error in one line that a status has room for.
func short(err error) string {
	text := strings.Join(strings.Fields(hint.Text(err)), " ")
	if r := []rune(text); len(r) > maxProblem {
		return string(r[:maxProblem-1]) + "…"
	}
	return text
}

// look reads a file if it has changed.
func (w *watch) look(now time.Time) {
	stamp := ""
	info, err := os.Stat(w.File)
	if err == nil {
		if age := now.Sub(info.ModTime()); age >= 0 && age < still {
			return // somebody may write it now; run comes back in a second
		}
		stamp = fmt.Sprint(info.ModTime().UnixNano(), " ", info.Size())
	}
	_ = w.update(func(r *record) {
		r.Asked = now
		if err == nil && stamp == r.ETag && w.hasCopy(r) {
			w.confirm(r, now)
			return
		}
		var list *block.Prefixes
		if err == nil {
			list, err = w.readFile()
		}
		if err != nil {
			r.failed(now, short(err))
			return
		}
		r.ETag = stamp
		w.offer(r, list, now)
	})
}

func (w *watch) readFile() (list *block.Prefixes, err error) {
	defer w.of.survive(&err)
	return readFile(w.File)
}

func readFile(path string) (*block.Prefixes, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a pipe would keep us waiting for a writer
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, cmp.Or(err, errors.New("it is no file"))
	}
	text, err := io.ReadAll(io.LimitReader(f, maxList+1))
	switch {
	case err != nil:
		return nil, err
	case len(text) > maxList:
		return nil, fmt.Errorf("it is larger than %d MB", maxList>>20)
	}
	return parse(text)
}
