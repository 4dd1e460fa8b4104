package score

import (
	"math"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A ledger explains the balances of a source: how often each rule counted since the source began to offend, and the balances before. The
// difference to today's balances is what has faded. Only the sources that offended last have one, up to one in 55 that the table can hold.
// The score works without it.
type ledger struct {
	first, last uint32 // offence
	start       [numCharges]float32
	times       [numRules]uint16
	counts      [countKinds - 1]uint16 // events by kind, see countSlot
}

const countKinds = 17

// countSlot says where a kind of event is counted; 0 is nowhere.
var countSlot = [maillog.NumKinds]uint8{
	maillog.UnknownRecipient: 1, maillog.DNSBLReject: 2, maillog.RelayDenied: 3, maillog.AuthFailure: 4,
	maillog.NoRDNS: 5, maillog.HeloReject: 6, maillog.SenderReject: 7, maillog.Pregreet: 8, maillog.ProtocolError: 9,
	maillog.TooManyErrors: 10, maillog.RateLimit: 11, maillog.Greylisted: 12, maillog.SpamReject: 13,
	maillog.LostConnection: 14, maillog.Trap: 15, maillog.DNSListed: 16,
}

// ledgerAge is how long after the last offence a ledger begins anew, in seconds.
const ledgerAge = 86400

// add notes that a rule counted. A nil ledger notes nothing.
func (l *ledger) add(rule Rule, times float64) {
	if l != nil && times > 0 {
		l.times[rule] = uint16(min(math.MaxUint16, float64(l.times[rule])+max(1, math.Round(times))))
	}
}

// count notes n events of a kind.
func (l *ledger) count(k maillog.Kind, n int) {
	if i := countSlot[k]; l != nil && i > 0 {
		l.counts[i-1] = uint16(min(math.MaxUint16, int(l.counts[i-1])+n))
	}
}

// cause is that of the rule with the most points of a charge. listedPoints are those of DNS lists, which are not in the ledger.
func (l *ledger) cause(rows *[numRules]row, c Charge, listedPoints float32) block.Cause {
	cause, most := defaultCause[c], float32(0)
	if c == Spams && listedPoints > 0 {
		cause, most = rows[listed].cause, listedPoints
	}
	if l == nil {
		return cause
	}
	for i, n := range l.times {
		if p := rows[i].points[c] * float32(n); p > most && rows[i].cause != block.NoCause {
			cause, most = rows[i].cause, p
		}
	}
	return cause
}

// defaultCause is the cause if there is no ledger.
var defaultCause = [numCharges]block.Cause{Guesses: block.Dictionary, Spams: block.ProtocolAbuse, NoServer: block.ProtocolAbuse, Passwords: block.AuthBrute}

// ledgers is a cache of sets with four places. The hash of a source says which set is its.
type ledgers struct {
	sets []ledgerSet
}

// ledgerSet begins with what is read to find a place, so that it is in one line of the processor's cache.
type ledgerSet struct {
	owner   [4]uint32 // slot + 1, 0 is free
	used    [4]uint32 // the last offence of each
	ledgers [4]ledger
}

func (t *ledgers) init(limit int) { t.sets = make([]ledgerSet, max(64, limit/220)) }

func (t *ledgers) set(h uint64) *ledgerSet { return &t.sets[bucket(h, len(t.sets))] }

func (set *ledgerSet) find(slot int) int {
	for i, o := range set.owner {
		if o == uint32(slot+1) {
			return i
		}
	}
	return -1
}

// oldest is the place whose source offended longest ago.
func (set *ledgerSet) oldest() (i int) {
	for j, u := range set.used {
		if u < set.used[i] {
			i = j
		}
	}
	return i
}

// get returns the ledger of a source, nil if it has none.
func (t *ledgers) get(slot int, h uint64) *ledger {
	set := t.set(h)
	if i := set.find(slot); i >= 0 {
		return &set.ledgers[i]
	}
	return nil
}

// open returns the ledger for an offence at a time. A new one takes the place of the oldest.
func (t *ledgers) open(slot int, h uint64, r *record, at uint32) *ledger {
	set := t.set(h)
	i := set.find(slot)
	if i < 0 || set.ledgers[i].last+ledgerAge < at {
		if i < 0 {
			i = set.oldest()
		}
		set.owner[i], set.ledgers[i] = uint32(slot+1), ledger{first: at, last: at, start: r.balance}
	}
	r.flags |= flagLedger
	l := &set.ledgers[i]
	l.first, l.last = min(l.first, at), max(l.last, at)
	set.used[i] = l.last
	return l
}

func (t *ledgers) drop(slot int, h uint64) {
	set := t.set(h)
	if i := set.find(slot); i >= 0 {
		set.owner[i], set.used[i], set.ledgers[i] = 0, 0, ledger{}
	}
}

// put gives a source that has no ledger a stored one.
func (t *ledgers) put(slot int, h uint64, l ledger) {
	set := t.set(h)
	i := set.oldest()
	set.owner[i], set.used[i], set.ledgers[i] = uint32(slot+1), l.last, l
}
