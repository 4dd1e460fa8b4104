package block

import (
	"cmp"
	"fmt"
	"time"
)

// ledger stores the entries. All nodes that got the same entries store the same, except for local blocks.
type ledger struct {
	records *records
	origins *origins
	tally   *tally
	allows  *allowList
	clears  originClears
	clock   clock
	ahead   Stamp // the latest stamp of other origins that Load brought
	max     int   // the most entries that fit
	manual  int   // number of entries made by people
	wanted  int   // how many of these are blocks and allows
	unsaved journal
	wake    alarm
	refuses map[uint16]bool   // the DNS lists by which the mail server of this host refuses
	linger  map[uint32]uint32 // clears that are still needed after their time, by node, and when to check them again
}

// alarm is when the next entry begins or ends, in seconds since 1970; 0: never.
type alarm uint32

// by sets the alarm to s, unless it is earlier already.
func (a *alarm) by(s uint32) {
	if s != 0 && (*a == 0 || s < uint32(*a)) {
		*a = alarm(s)
	}
}

// rings reports whether the time has come.
func (a alarm) rings(at uint32) bool { return a != 0 && at >= uint32(a) }

// MaxManual is how many manual blocks and allows a cluster can have. Further ones are refused.
const MaxManual = 100_000

// merge adds an entry that this node or another one made. It returns its number, as in a log, or 0 if it is not newer than the
// stored one. latest is what latestAt returns. If it is 0, trust.boot compares the stamp with the clock later.
func (l *ledger) merge(e *Entry, latest Stamp) (uint32, error) {
	if e.Local {
		return 0, fmt.Errorf("%w: it is local to another table", errEntry)
	}
	if err := e.check(); err != nil {
		return 0, err
	}
	by, err := l.origins.add(e.Origin)
	if err != nil {
		return 0, err
	}
	marks := l.observe(e.Stamp, by, latest)
	if e.Kind == OriginClear {
		return l.clears.merge(e, by, marks&early != 0)
	}
	n := nodeOf(e)
	k, as := n.key(), roleOf(e, by)
	old, found := l.records.find(k, as)
	if found && !l.newer(&n, e, old) {
		return 0, nil // also if e must wait for its time, because it would change nothing then
	}
	if as.early = marks&early != 0; as.early {
		if waits, ok := l.records.find(k, as); ok {
			if found = true; !l.newer(&n, e, waits) {
				return 0, nil
			}
		}
	}
	if n := l.records.live; !found && (n >= l.max && e.Automatic() || n >= l.max+2*MaxManual) {
		return 0, fmt.Errorf("%w: %d entries", ErrFull, n)
	}
	if n.log, err = l.origins.addLog(by, e.Epoch); err != nil {
		return 0, err
	}
	l.origins.heard(n.log, e.Seq)
	if by != 0 && n.tooWide() {
		marks |= wide
	}
	n.marks |= marks | l.idleMark(e.List)
	return l.put(&n, as, e), nil
}

// holds does what Table.Holds does.
func (l *ledger) holds(e *Entry) bool {
	id, ok := l.origins.find(e.Origin)
	if !ok || e.Kind == OriginClear {
		return ok
	}
	k, as := keyOf(e.Prefix), roleOf(e, id)
	_, ok = l.records.find(k, as)
	as.early = true
	_, waits := l.records.find(k, as)
	return ok || waits
}

// tooWide reports whether an automatic block of another node is wider than one host. Such blocks are not enforced here: a node
// may close a network for itself, but not for all nodes.
func (n *node) tooWide() bool {
	return n.automatic() && n.bits != 128 && (n.bits < 64 || n.key().is4())
}

// newer reports whether e, whose node is en, replaces node i, which has the same key. This is a total order, so that all nodes keep
// the same entry, whatever arrives first. A node of 0.2.0 passes entries on without their grounds, so those with grounds replace them.
func (l *ledger) newer(en *node, e *Entry, i uint32) bool {
	n := l.records.at(i)
	a := l.records.accountOf(n)
	return cmp.Or(
		cmp.Compare(en.stamp, n.stamp), cmp.Compare(e.Epoch, l.origins.logs[n.log].epoch), cmp.Compare(en.seq, n.seq),
		cmp.Compare(en.until, n.until), cmp.Compare(en.cause, n.cause), cmp.Compare(en.scope, n.scope),
		cmp.Compare(en.hits, a.hits), cmp.Compare(en.since, n.since), cmp.Compare(e.Grounds, a.grounds),
	) > 0
}

// latestAt returns the latest stamp that is not too far ahead of the clock.
func latestAt(now time.Time) Stamp { return StampAt(now.Add(MaxAhead)) | 0xffff }

// observe advances the clock to a stamp. If the stamp is too far ahead, it returns the mark early, and the entry must wait.
func (l *ledger) observe(s Stamp, by uint16, latest Stamp) mark {
	switch {
	case latest == 0 && by != 0:
		l.ahead = max(l.ahead, s)
	case latest != 0 && s > latest:
		return early
	default:
		l.clock.observe(s)
	}
	return 0
}

// due returns when an entry with a stamp ahead of the clock begins to count, in seconds since 1970, rounded up.
func due(s Stamp) uint32 { return unix32(s.Time().Add(-MaxAhead)) }

// put adds an entry, whose node is e, to its log. It replaces the one with the same prefix and role.
func (l *ledger) put(e *node, as role, from *Entry) uint32 {
	i, ok := l.records.find(e.key(), as)
	if ok {
		old := l.records.at(i)
		l.tally.count(old, false)
		l.leave(i, old)
		l.records.forgetAccount(old)
		delete(l.records.reasons, i)
		delete(l.linger, i)
	} else {
		i = l.records.add(e.key(), e.kind)
	}
	l.allows.note(i, e.kind, true)
	n := l.records.at(i)
	e.next = n.next
	l.records.accounts.open(e, from.Grounds)
	*n = *e
	l.enter(i, n)
	if from.Reason != "" {
		l.records.reasons[i] = from.Reason
	}
	l.wake.by(n.until)
	if as.early {
		l.wake.by(due(n.stamp))
	}
	return i
}

// drop removes node i.
func (l *ledger) drop(i uint32) {
	n := l.records.at(i)
	l.allows.note(i, n.kind, false)
	l.tally.count(n, false)
	l.leave(i, n)
	l.records.remove(i)
	delete(l.linger, i)
}

// enter adds node i to its log, and counts it for its origin.
func (l *ledger) enter(i uint32, n *node) {
	log := l.origins.logs[n.log]
	if log.entries++; n.seq != 0 {
		log.numbers.put(n.seq, i)
	}
	l.countManual(n, 1)
	l.origins.of(n).entries.add(n.key(), 1)
	if q := l.origins.quotaOf(n); q != nil {
		q.add(n, l.origins.at)
	}
}

// leave is the reverse of enter.
func (l *ledger) leave(i uint32, n *node) {
	log := l.origins.logs[n.log]
	if log.entries--; n.seq != 0 {
		log.numbers.remove(n.seq, i)
	}
	l.countManual(n, -1)
	l.origins.of(n).entries.add(n.key(), -1)
	if q := l.origins.quotaOf(n); q != nil {
		q.remove()
	}
}

func (l *ledger) countManual(n *node, by int) {
	if n.automatic() {
		return
	}
	l.manual += by
	if n.kind == Block || n.kind == Allow { // only these count towards MaxManual, so that many unblocks leave room for them
		l.wanted += by
	}
}

// logged returns the entry for a node number in a log, which may stand for an origin clear.
func (l *ledger) logged(i uint32) Entry {
	if i >= clearBit {
		return l.clears.entry(int(i - clearBit))
	}
	return l.records.entry(i)
}

// save keeps the entry with that number in a log for the next call of Drain.
func (l *ledger) save(i uint32) {
	if i >= clearBit || l.records.reasons[i] != "" {
		e := l.logged(i)
		l.unsaved.addWhole(&e)
		return
	}
	n := l.records.at(i)
	log := l.origins.logs[n.log]
	l.unsaved.add(n, logKey{log.origin, log.epoch}, l.records.accountOf(n))
}
