package anomaly

import (
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// kinds are those that a name may have.
var kinds = [...]maillog.WriterKind{maillog.ByLogin, maillog.ByAddress, maillog.ByProgram}

// keys returns the hashes of all accounts that may have one of some names.
func (b *Detector) keys(names []string) (list []uint64) {
	for _, name := range names {
		for _, kind := range kinds {
			list = append(list, b.key(kind, name))
		}
	}
	return list
}

// About returns how much mail an account sends, nil if it sent none. Its names are logins, an address or a local user.
func (b *Detector) About(at time.Time, names ...string) *control.AccountMail {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := uint32(at.Unix())
	for _, key := range b.keys(names) {
		if a := b.people.find(key); a != nil && a.sender != nil {
			b.turn(a, now)
			return a.sender.about(now)
		}
	}
	return nil
}

func (s *sender) about(now uint32) *control.AccountMail {
	usual := s.usual()
	m := &control.AccountMail{Usual: int(usual.Busiest), Points: int(s.sum()), Limit: alarmPoints}
	if now/3600 == s.Hour {
		m.Hour = int(s.Within)
	}
	for x, p := range s.Points {
		if p >= 1 {
			m.Signs = append(m.Signs, control.MailSign{Sign: signs[x].name, Points: int(p)})
		}
	}
	return m
}

// Hacked reports whether somebody else seems to use an account now.
func (b *Detector) Hacked(at time.Time, names ...string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.keys(names), func(key uint64) bool { return b.alarmed(key, uint32(at.Unix())) != nil })
}

// alarmed returns the sender with a key if somebody else seems to use it now, or nil.
func (b *Detector) alarmed(key uint64, now uint32) *sender {
	a := b.people.find(key)
	if a == nil || a.sender == nil {
		return nil
	}
	if b.turn(a, now); a.sender.Alarmed == 0 {
		return nil
	}
	return a.sender
}

// Forget deletes what is known of accounts.
func (b *Detector) Forget(names ...string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, key := range b.keys(names) {
		b.people.remove(key)
		delete(b.suspects, key)
	}
}

// Alarms returns the present alarms about which there are news since the last call. The text of one from before a restart is empty.
func (b *Detector) Alarms(at time.Time) (list []Alarm) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for key, x := range b.suspects {
		if !x.news {
			continue
		}
		if s := b.alarmed(key, uint32(at.Unix())); s != nil {
			x.news = false
			list = append(list, x.alarm(s))
		}
	}
	return list
}

// sweptAtOnce is how many shards a Tick looks at, so that all are seen within a quarter of an hour.
const sweptAtOnce = shards / 16

// Tick forgets what is too old. It is called every minute.
func (b *Detector) Tick(at time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := uint32(at.Unix())
	b.written.turn(now, b.span)
	for range sweptAtOnce {
		x := &b.people.shards[b.people.next]
		b.people.next = (b.people.next + 1) % shards
		for key, a := range x.of {
			if now > a.seen && now-a.seen >= periods*b.span {
				delete(x.of, key)
				delete(b.suspects, key)
				x.unsaved = true
			} else if now-a.seen > day && b.look(a, now) {
				x.unsaved = true
			}
		}
	}
}

// look brings a quiet account to the present, and reports whether that changed anything.
func (b *Detector) look(a *account, now uint32) bool {
	was := *a
	if a.sender != nil {
		s := *a.sender
		was.sender = &s
	}
	b.turn(a, now)
	return a.homes != was.homes || a.sender != nil && *a.sender != *was.sender
}
