package abusereport

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
)

// Notice is a report to AbuseIPDB.
type Notice struct {
	Source     netip.Addr `json:"source"`
	Categories string     `json:"categories"`
	Comment    string     `json:"comment"`
	Time       time.Time  `json:"time"` // of the last offence
	Due        time.Time  `json:"due"`  // not before
}

// NoticeOf returns the report about a source, or nil if there is too little evidence.
func NoticeOf(e *Evidence, now time.Time) *Notice {
	if !e.Enough() {
		return nil
	}
	var categories []string
	for _, d := range e.deeds() {
		if !slices.Contains(categories, d.category) {
			categories = append(categories, d.category)
		}
	}
	return &Notice{
		Source: e.Source, Categories: strings.Join(categories, ","), Comment: "Mail server: " + e.summary(), Time: e.Last, Due: now.Add(afterBlock),
	}
}

// Bounds of reports to AbuseIPDB. Its free accounts have 1000 a day.
const (
	MostNotices = 500 // a day
	mostWaiting = 1000
	oncePer     = 24 * time.Hour
	tooOld      = 24 * time.Hour

	// afterBlock is how long a report waits: meanwhile the members of a cluster see who of them was the first to block the source, and
	// people can unblock it.
	afterBlock = 2 * time.Minute

	longestLimit = 24 * time.Hour // AbuseIPDB counts by day

	firstPause = 5 * time.Minute // after a failure; doubled each time
	lastPause  = 6 * time.Hour
)

// Receiver gets the reports. *AbuseIPDB is one.
type Receiver interface {
	Report(context.Context, *Notice) error
	TakeBack(context.Context, netip.Addr) error
}

// Rules say whom strangers may hear of.
type Rules struct {
	May    func(netip.Addr) bool                       // asked before a report is sent; false: it is dropped
	Undone func(a netip.Addr, reported time.Time) bool // a person has let the source in since then
}

// Outbox has the reports that wait for AbuseIPDB, and knows those of the last day. Its methods may be called at the same time.
type Outbox struct {
	to    Receiver
	rules Rules

	mu    sync.Mutex // guards the fields below
	box   box
	pause time.Duration // after the last failure
	rests time.Time     // nothing is sent before. A restart ends it: the fault may be mended
	why   string
	holds time.Time // nothing is taken back before
	dirty bool
}

// box is what is stored.
type box struct {
	Waiting []*Notice                `json:"waiting,omitempty"` // the oldest first
	Done    map[netip.Addr]time.Time `json:"done,omitempty"`
	Limit   time.Time                `json:"limit,omitzero"` // AbuseIPDB does not want to be told before
}

// NewOutbox returns an outbox. saved is what Save returned before the restart.
func NewOutbox(to Receiver, rules Rules, saved []byte) *Outbox {
	o := &Outbox{to: to, rules: rules}
	if json.Unmarshal(saved, &o.box) != nil {
		o.box = box{}
	}
	if o.box.Done == nil {
		o.box.Done = map[netip.Addr]time.Time{}
	}
	return o
}

// Add takes a report. It is dropped if the address was reported in the last day, or waits already.
func (o *Outbox) Add(n *Notice, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if t, ok := o.box.Done[n.Source]; ok && now.Sub(t) < oncePer || len(o.box.Waiting) >= mostWaiting {
		return
	}
	for _, w := range o.box.Waiting {
		if w.Source == n.Source {
			return
		}
	}
	o.box.Waiting = append(o.box.Waiting, n)
	o.dirty = true
}

// Step takes a wrong report back, or else sends the next one that is due. It returns false if there is nothing to do now.
func (o *Outbox) Step(ctx context.Context, now time.Time) bool {
	if a, ok := o.wrong(now); ok {
		err := o.to.TakeBack(ctx, a)
		o.tookBack(a, err, now)
		return err == nil
	}
	n := o.next(now)
	if n == nil {
		return false
	}
	if !o.rules.May(n.Source) {
		o.drop(n)
		return true
	}
	err := o.to.Report(ctx, n)
	if ctx.Err() != nil {
		return false // the agent stops
	}
	o.result(n, err, now)
	return true
}

// wrong returns a source that was reported in the last day, and that a person has let in since then.
func (o *Outbox) wrong(now time.Time) (netip.Addr, bool) {
	o.mu.Lock()
	done := maps.Clone(o.box.Done)
	if left := o.holds.Sub(now); left > 0 && left <= longestLimit {
		done = nil
	}
	o.mu.Unlock()
	for a, t := range done {
		if o.rules.Undone(a, t) {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// tookBack notes what came of it. AbuseIPDB takes back few reports a day.
func (o *Outbox) tookBack(a netip.Addr, err error, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	var later *fetch.Later
	switch {
	case err == nil:
		delete(o.box.Done, a)
		o.dirty = true
	case errors.As(err, &later):
		o.holds = later.Until
	default:
		o.holds = now.Add(firstPause)
	}
}

func (o *Outbox) next(now time.Time) *Notice {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.tidyLocked(now)
	for len(o.box.Waiting) > 0 && now.Sub(o.box.Waiting[0].Due) >= tooOld {
		o.box.Waiting, o.dirty = o.box.Waiting[1:], true
	}
	if len(o.box.Waiting) == 0 || now.Before(o.box.Waiting[0].Due) || now.Before(o.restsLocked()) || len(o.box.Done) >= MostNotices {
		return nil
	}
	return o.box.Waiting[0]
}

// tidyLocked forgets reports after a day. A time that is too far away was noted while the clock was wrong.
func (o *Outbox) tidyLocked(now time.Time) {
	for a, t := range o.box.Done {
		if t.After(now) {
			o.box.Done[a], o.dirty = now, true
		} else if now.Sub(t) >= oncePer {
			delete(o.box.Done, a)
		}
	}
	for _, n := range o.box.Waiting {
		if n.Due.Sub(now) > afterBlock {
			n.Due, o.dirty = now.Add(afterBlock), true
		}
	}
	if o.box.Limit.Sub(now) > longestLimit {
		o.box.Limit, o.dirty = now.Add(longestLimit), true
	}
	if o.rests.Sub(now) > lastPause {
		o.rests = now.Add(lastPause)
	}
}

func (o *Outbox) drop(n *Notice) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.dropLocked(n)
}

// dropLocked takes n out. Only Step does that, so it is still the first.
func (o *Outbox) dropLocked(n *Notice) {
	if len(o.box.Waiting) > 0 && o.box.Waiting[0] == n {
		o.box.Waiting, o.dirty = o.box.Waiting[1:], true
	}
}

// result notes what came of a report.
func (o *Outbox) result(n *Notice, err error, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	var (
		later *fetch.Later
		never refused
	)
	switch {
	case err == nil, errors.Is(err, ErrRepeated):
		o.box.Done[n.Source] = now
		o.dropLocked(n)
		o.pause = 0
	case errors.As(err, &never):
		o.dropLocked(n)
	case errors.As(err, &later):
		o.box.Limit, o.dirty = later.Until, true
	default:
		o.pause = min(max(2*o.pause, firstPause), lastPause)
		o.rests, o.why = now.Add(o.pause), hint.Text(err)
	}
}

// restsLocked returns until when nothing is sent.
func (o *Outbox) restsLocked() time.Time {
	if o.box.Limit.After(o.rests) {
		return o.box.Limit
	}
	return o.rests
}

// State is how the reports fare.
type State struct {
	Sent, Waiting int       // Sent in the last day
	Problem       string    // why nothing is sent now
	Next          time.Time // when it is tried again
	Limit         bool      // the problem is the limit of the day, and no fault
}

// State returns how the reports fare.
func (o *Outbox) State(now time.Time) State {
	o.mu.Lock()
	defer o.mu.Unlock()
	s := State{Waiting: len(o.box.Waiting)}
	switch rests := o.restsLocked(); {
	case !now.Before(rests):
	case rests.Equal(o.box.Limit):
		s.Problem, s.Next, s.Limit = "the limit of the day is reached", rests, true
	default:
		s.Problem, s.Next = o.why, rests
	}
	for _, t := range o.box.Done {
		if now.Sub(t) < oncePer {
			s.Sent++
		}
	}
	return s
}

// Save returns what is to be kept over a restart, if it has changed since the last call.
func (o *Outbox) Save() ([]byte, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.dirty {
		return nil, false
	}
	o.dirty = false
	b, err := json.Marshal(o.box)
	return b, err == nil
}
