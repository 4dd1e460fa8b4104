package score

import (
	"math"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file has what speaks for a source: accepted mail, its recipients, and logins.

// credit takes in an event that speaks for its source. Mail of users who logged in is none, and its recipients are not ours.
func (s *Scorer) credit(k key, h uint64, e *maillog.Event, at, now uint32) {
	if e.Submission && e.Kind != maillog.AuthSuccess {
		return
	}
	s.site.crowds.note(k, h, e, at, now)
	if e.Kind == maillog.Recipient {
		s.site.noteReader(e, at)
		if _, slot, found := s.sources.find(k, h); found {
			r := s.sources.rec(slot)
			worth := s.rules.goodFades.left(s.rules.forward(r, at, now))
			s.rules.creditRecipient(r, s.sources.ledger(slot, h, r), e, worth)
			s.sources.changed.add(slot)
		}
		return
	}
	slot, r, _ := s.sources.open(k, h, at, true)
	worth := s.rules.goodFades.left(s.rules.forward(r, at, now))
	hadLogin := r.flags&flagLogin != 0
	s.first = r.firstToday(e, at)
	s.site.noteGoodNetworks(k, e, at)
	l := s.sources.ledger(slot, h, r)
	if e.Kind == maillog.AuthSuccess {
		dailyUsers := 0
		if !hadLogin && r.flags&flagLogin != 0 {
			dailyUsers = max(1, s.site.users(k, at))
		}
		s.rules.creditLogin(r, l, e, dailyUsers, worth)
		return
	}
	n := min(max(e.Count, 1), maxCount)
	s.site.share.add(k, uint32(n), at, now)
	s.site.written.from(uint32(e.User), at)
	s.rules.creditMail(r, l, n, worth)
}

// takeBack takes back the credit for a message that was not accepted in the end (see maillog.Event.Undone).
func (s *Scorer) takeBack(k key, h uint64, at, now uint32) {
	s.site.share.takeBack(k, at, now)
	if _, slot, ok := s.sources.find(k, h); ok {
		r := s.sources.rec(slot)
		s.rules.takeBack(r, s.sources.ledger(slot, h, r))
		r.flags &^= flagMail
		s.sources.changed.add(slot)
	}
}

// creditMail takes in n accepted messages. Those whose recipients the log may still name have their full credit at once, up to
// unnamedCredit.
func (b *rulebook) creditMail(r *record, l *ledger, count int, worth float64) {
	b.forgive(r, l)
	r.clearFloor(NoServer)
	n := float64(count)
	full := min(n, max(0, unnamedCredit-float64(r.unnamed)))
	b.apply(r, l, accepted, full, worth)
	b.apply(r, l, acceptedUnnamed, n-full, worth)
	r.unnamed = uint8(min(math.MaxUint8, float64(r.unnamed)+n))
}

// forgive takes off points for bad manners. If the mail server accepts the message all the same, they were no attack.
func (b *rulebook) forgive(r *record, l *ledger) {
	if l == nil || r.balance[NoServer] <= 0 {
		return
	}
	left := -float32(l.times[forgiven])
	for _, rule := range [...]Rule{talksFirst, protocolError, loginNotOffered, tooManyErrors, nameRefused, greetingRefused, senderRefused, overLimit} {
		left += b.rows[rule].points[NoServer] * float32(l.times[rule])
	}
	if off := min(left, r.balance[NoServer], forgivenAtOnce); off >= 1 {
		b.apply(r, l, forgiven, float64(off), 1)
	}
}

// creditRecipient takes in that a message reached a recipient. Some messages had their full credit already when they were accepted, see
// unnamedCredit. For those it corrects the credit if the recipient is not new.
func (b *rulebook) creditRecipient(r *record, l *ledger, e *maillog.Event, worth float64) {
	isNew, hadLess, same := r.addRecipient(e), r.unnamed > unnamedCredit, sameReader
	if r.readers.Len() >= regularReaders {
		same = regularReader
	}
	switch {
	case isNew && (hadLess || r.unnamed == 0):
		b.apply(r, l, newReader, 1, worth)
	case isNew || r.unnamed == 0:
	case hadLess:
		b.apply(r, l, namedLate, 1, worth)
	default:
		b.apply(r, l, same, 1, worth)
	}
	r.unnamed -= min(1, r.unnamed)
}

// takeBack takes back the credit for one message.
func (b *rulebook) takeBack(r *record, l *ledger) {
	switch {
	case r.unnamed > unnamedCredit:
		b.apply(r, l, namedLate, 1, 1)
		fallthrough
	case r.unnamed == 0:
		r.add(Spams, -float64(b.rows[accepted].points[Spams]))
	default:
		b.apply(r, l, takenBack, 1, 1)
	}
	r.unnamed -= min(1, r.unnamed)
}
