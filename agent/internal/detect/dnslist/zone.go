package dnslist

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

const (
	backoffFirst = time.Minute // a suspended list is tested again after this time, which doubles up to backoffMost
	backoffMost  = time.Hour
	maxErrors    = 5  // failed queries in a row that suspend a list
	maxAnswers   = 16 // codes at once
	budget6Share = 2  // IPv6 may use one in so many of the day's queries, because an attacker with a /32 has very many sources
)

// State of a list, for one address family.
type State string

// The states.
const (
	New         State = "new"         // not tested yet
	OK          State = "ok"          // its test entries are right
	Suspended   State = "suspended"   // it is in error, and not asked until its test entries are right again
	Unsupported State = "unsupported" // the list has no IPv6
)

// family is the state of a list for IPv4 or IPv6.
type family struct {
	state        State
	reason, hint string
	since        time.Time
	next         time.Time // of the next probe
	backoff      time.Duration
	canary       time.Time // when the list was last right about a canary
	testing      bool
	tested       chan struct{} // closed after the first test
}

// zone is a list with its state and its budget.
type zone struct {
	List
	e *Engine

	canaries sync.Mutex // one canary at a time
	mu       sync.Mutex
	fam      [2]family // IPv4, IPv6
	tokens   float64
	filled   time.Time
	day      int64
	used     [2]int // queries of the day
	asked    uint64
	listed   uint64
	welcomed uint64
	errs     uint64
	skipped  uint64
	streak   int     // errors in a row
	silent   [2]bool // by family: the last query had no answer
	millis   float64
	seen     [window]mark // a ring, see tally
	seenN    int
	before   before
}

func famOf(a netip.Addr) int {
	if a.Is4() {
		return 0
	}
	return 1
}

// settled wakes the questions that wait for the first test, once that is done. The zone's lock is held.
func (f *family) settled() {
	if f.state == New {
		return
	}
	select {
	case <-f.tested:
	default:
		close(f.tested)
	}
}

// outcome is the result of one query, or why there is none.
type outcome struct {
	codes        []netip.Addr
	ttl          time.Duration
	clean        bool
	reason, hint string // set: the list is in error
	off          bool   // the list was not asked, because it is suspended
	unsupported  bool   // the list was not asked, because it has no IPv6
	err          *resolve.Error
}

// read reads an answer: no entry, or codes of 127/8. One error code or one address outside 127/8 makes all of it an error of the list.
func (l *List) read(ans resolve.Answer) outcome {
	o := outcome{ttl: ans.TTL, clean: ans.NXDomain || ans.NoData || len(ans.Records) == 0}
	if len(ans.Records) > maxAnswers {
		return outcome{reason: fmt.Sprintf("it answers with %d codes at once", len(ans.Records)), hint: "no list does; is the resolver's answer rewritten?"}
	}
	for _, rr := range ans.Records {
		a, ok := resolve.Addr(rr)
		if !ok || !a.Is4() {
			continue
		}
		if a.As4()[0] != 127 {
			return outcome{reason: fmt.Sprintf("it answers %s, which is outside 127.0.0.0/8", a), hint: "the answer is rewritten: an expired or parked domain, or a resolver that makes up answers"}
		}
		if reason, hint, bad := l.ErrorCode(a); bad {
			return outcome{reason: reason, hint: hint}
		}
		o.ttl = min(o.ttl, time.Duration(rr.Header().Ttl)*time.Second) // the cache keeps it a minute at least
		if !slices.Contains(o.codes, a) {
			o.codes = append(o.codes, a)
		}
	}
	slices.SortFunc(o.codes, netip.Addr.Compare)
	return o
}

// Points adds up the points of codes, and returns their meaning in words. Codes that match no pattern have no points.
func (l *List) Points(codes []netip.Addr) (points float64, words string) {
	var w []string
	for i := range l.Codes {
		c := &l.Codes[i]
		if slices.ContainsFunc(codes, c.Pattern.Match) {
			points += c.Points
			if c.Words != "" {
				w = append(w, c.Words)
			}
		}
	}
	return points, strings.Join(w, ", ")
}

var errBudget = errors.New("over the rate or the day's budget")

// query asks the list about an address. It waits for the rate limit until ctx ends. With fresh, the answer does not come from the cache.
func (z *zone) query(ctx context.Context, a netip.Addr, fresh bool) outcome {
	wait, ok := z.take(famOf(a), fresh)
	if !ok {
		return outcome{err: &resolve.Error{Kind: resolve.Stopped, Err: errBudget}}
	}
	if wait > 0 {
		t := time.NewTimer(wait)
		defer t.Stop()
		select {
		case <-t.C:
		case <-ctx.Done():
			z.give(famOf(a))
			return outcome{err: &resolve.Error{Kind: resolve.Stopped, Err: errBudget}}
		}
	}
	ask := z.e.o.Resolver.Lookup
	if fresh {
		ask = z.e.o.Resolver.Fresh
	}
	ans, err := ask(ctx, queryName(a, z.suffix()), dns.TypeA)
	z.mu.Lock()
	z.silent[famOf(a)] = err != nil
	z.mu.Unlock()
	if err != nil {
		var e *resolve.Error
		if !errors.As(err, &e) {
			e = &resolve.Error{Kind: resolve.Network}
		}
		return outcome{err: e}
	}
	if ans.Cached && !fresh {
		z.give(famOf(a)) // the list was not asked
	} else {
		z.mu.Lock()
		if ms := float64(ans.Took) / float64(time.Millisecond); z.millis == 0 {
			z.millis = ms
		} else {
			z.millis += (ms - z.millis) / 16
		}
		z.mu.Unlock()
	}
	return z.read(ans)
}

// take reserves a query of the day's budget, and returns how long to wait for the rate limit, a token bucket for two seconds.
// Tests are counted but never refused, because without them the list is not believed.
func (z *zone) take(fam int, test bool) (wait time.Duration, ok bool) {
	z.mu.Lock()
	defer z.mu.Unlock()
	now := z.e.o.Now()
	if day := now.Unix() / 86400; day != z.day {
		z.day, z.used = day, [2]int{}
	}
	if test {
		z.used[fam]++
		return 0, true
	}
	if z.used[0]+z.used[1] >= z.Daily || fam == 1 && z.used[1] >= z.Daily/budget6Share {
		z.skipped++
		return 0, false
	}
	burst := max(1, 2*z.Rate)
	if z.filled.IsZero() {
		z.tokens = burst
	} else if dt := now.Sub(z.filled).Seconds(); dt > 0 {
		z.tokens = min(burst, z.tokens+dt*z.Rate)
	}
	z.filled = now
	z.tokens--
	if z.tokens < 0 {
		wait = time.Duration(-z.tokens / z.Rate * float64(time.Second))
		if wait > z.e.o.Timeout {
			z.tokens++
			z.skipped++
			return 0, false
		}
	}
	z.used[fam]++
	return wait, true
}

// give returns a query that take has reserved.
func (z *zone) give(fam int) {
	z.mu.Lock()
	defer z.mu.Unlock()
	if z.tokens++; z.used[fam] > 0 {
		z.used[fam]--
	}
}

// suspend suspends the list for the time out; 0 means the next step of the backoff. fam is an address family, or -1 for both.
func (z *zone) suspend(fam int, reason, hint string, out time.Duration) {
	z.mu.Lock()
	now := z.e.o.Now()
	news := false
	for i := range z.fam {
		f := &z.fam[i]
		if fam >= 0 && i != fam || f.state == Unsupported {
			continue
		}
		if f.state == Suspended && now.Before(f.next) {
			continue // another question met the same error
		}
		if f.state != Suspended {
			news, f.since = true, now
		}
		if f.backoff = min(backoffMost, max(backoffFirst, 2*f.backoff)); out == 0 {
			f.next = now.Add(f.backoff)
		} else {
			f.next = now.Add(out)
		}
		f.state, f.reason, f.hint, f.canary = Suspended, reason, hint, time.Time{}
		f.settled()
	}
	z.streak, z.seenN = 0, 0
	z.mu.Unlock()
	if news {
		z.e.o.Log.Warn("a DNS list is suspended: its answers do not count", "list", z.Name, "reason", reason, "hint", hint)
		z.e.forget() // what it said before may be wrong too
	}
}

// ready says whether the list may be asked about a family. It waits for the first test.
func (z *zone) ready(ctx context.Context, fam int) bool {
	f := &z.fam[fam]
	select {
	case <-f.tested:
	case <-ctx.Done():
		return false
	}
	z.mu.Lock()
	defer z.mu.Unlock()
	return f.state == OK
}
