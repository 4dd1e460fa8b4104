package feeds

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/hint"
)

const (
	lasts     = 7 * 24 * time.Hour // how long a list is in force after it was last known to be the present one
	lastsLAPI = 24 * time.Hour     // CrowdSec's own decisions last four hours, if nothing else is set
	tryAgain  = time.Hour          // how often a list that waits is tried: there may be other senders, or no list in force any more
	putAgain  = 20 * time.Hour     // how old a list in force gets before it is tried again on the senders

	storeLAPI = 10 * time.Minute // how often the decisions of CrowdSec are written; after a start it tells them anew
)

// offer brings a list into force, or lets it wait if it looks wrong. Call it in update.
func (w *watch) offer(r *record, list *block.Prefixes, now time.Time) {
	var was measure
	if old, ok := w.inForce(); ok && w.LAPI == "" { // decisions may end all at once
		was = measureOf(&old.List, &Trial{Known: old.Known})
	}
	r.Tried = now
	t := w.of.o.Table.Try(list)
	is := measureOf(list, &t)
	why := objection(is, &t, was, r.Agreed)
	if why == "" {
		w.put(r, list, &t, now)
		return
	}
	since := now
	if r.Waiting != nil {
		since = r.Waiting.Since
	} else {
		w.of.o.Log.Warn("a new list of a feed waits until somebody agrees", "feed", w.Name, "why", why)
	}
	r.Problem, r.Since, r.Tries = "", time.Time{}, 0
	r.Waiting = &Waiting{Since: since, Why: why, Senders: firstPrefixes(&t.Known, 10), measure: is}
	w.waiting = list
}

// confirm notes that the list has not changed.
func (w *watch) confirm(r *record, now time.Time) {
	if r.Waiting != nil && w.waiting != nil {
		r.Problem, r.Since, r.Tries = "", time.Time{}, 0
		if now.Sub(r.Tried).Abs() >= tryAgain {
			w.offer(r, w.waiting, now)
		}
		return
	}
	l, ok := w.inForce()
	if !ok {
		r.failed(now, "it says that its list has not changed, and there is none here")
		r.ETag, r.Modified = "", ""
		return
	}
	r.worked(now)
	if now.Sub(r.Put).Abs() >= putAgain || l.Until.Sub(now) < w.lasts()/2 {
		t := w.of.o.Table.Try(&l.List)
		w.put(r, &l.List, &t, now)
	}
}

func (w *watch) lasts() time.Duration {
	if w.LAPI != "" {
		return lastsLAPI
	}
	return lasts
}

// put brings a list into force.
func (w *watch) put(r *record, list *block.Prefixes, t *Trial, now time.Time) {
	l := block.FeedList{Name: w.Name, Source: w.Source(), Reason: w.From(), List: *list, Known: t.Known, Until: now.Add(w.lasts()).Round(time.Second)}
	store := true
	if w.LAPI != "" {
		if old, _ := w.inForce(); old.Until.Sub(now) > lastsLAPI*3/4 {
			l.Until = old.Until // with another end the kernel would get all prefixes anew, each ten seconds
		}
		if store = now.Sub(w.stored).Abs() >= storeLAPI; store {
			w.stored = now
		}
	}
	stored, err := w.of.o.Table.Put(l, store)
	if err != nil || !stored { // the list in force is another one, or will be after a restart
		r.ETag, r.Modified = "", ""
	}
	if err != nil {
		r.failed(now, short(err))
		return
	}
	r.worked(now)
	r.Put, r.Waiting, w.waiting = now, nil, nil
	r.Agreed.Prefixes = 0 // the next list is compared with this one
	if w.LAPI == "" {
		w.of.o.Log.Info("a feed is in force", "feed", w.Name, "prefixes", list.Len(), "known_senders", t.Known.Len())
	}
}

// Accept brings the list of a feed into force that waits. If it is not here any more, it returns when it is asked for next; then it comes
// into force if it has not become worse.
func (f *Feeds) Accept(name string, now time.Time) (next time.Time, err error) {
	for _, w := range f.watched() {
		if w.Name != name {
			continue
		}
		failed := w.update(func(r *record) {
			if r.Waiting == nil {
				err = hint.New("`mxshieldctl feed list` shows how it fares", "no list of the feed %s waits", name)
				return
			}
			r.Agreed = r.Waiting.measure
			if w.waiting != nil {
				w.offer(r, w.waiting, now)
				return
			}
			next = w.dueLocked(r, now)
			r.Next, r.Waiting, r.ETag, r.Modified = next, nil, "", ""
		})
		if err == nil && failed != nil {
			err = fmt.Errorf("it is done, but a restart may forget it: %w", failed)
		}
		return next, err
	}
	return next, hint.New("`mxshieldctl feed list` shows all feeds", "the config has no feed %q", name)
}
