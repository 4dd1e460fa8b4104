package abusereport

import (
	"encoding/json"
	"net/netip"
	"strings"
	"sync"
	"time"
)

// SentMail records a report that was mailed to an abuse contact.
type SentMail struct {
	Source netip.Addr `json:"source"`
	To     string     `json:"to"`
	Time   time.Time  `json:"time"`
}

// These constants limit report mails. An abuse desk that receives more than it can read discards all of them.
const (
	networkMailInterval = 24 * time.Hour
	MaxMailsPerDay      = 50 // daily limit for all contacts together
	// MaxMailsPerContact is a daily limit. It is needed because the owner of many networks can list a victim as their
	// abuse contact.
	MaxMailsPerContact = 10
)

// MailLimiter enforces the daily limits on report mails by recording which networks were reported in the last day. It
// is safe for concurrent use.
type MailLimiter struct {
	mu    sync.Mutex
	sent  map[netip.Prefix]SentMail
	dirty bool
}

// NewMailLimiter returns a MailLimiter. saved is the result of Save before the last restart.
func NewMailLimiter(saved []byte) *MailLimiter {
	l := &MailLimiter{}
	if json.Unmarshal(saved, &l.sent) != nil || l.sent == nil {
		l.sent = map[netip.Prefix]SentMail{}
	}
	return l
}

// MailUsage describes the mails of the last day. It explains which limit prevents another mail.
type MailUsage struct {
	NetworkMail  SentMail // the last day's mail about this network, if any
	ContactCount int      // number of mails to this contact
	TotalCount   int      // number of mails to all contacts
}

// Check returns nil if s may be sent now, and otherwise the usage that prevents it.
func (l *MailLimiter) Check(s SentMail) *MailUsage {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.checkLocked(s)
}

func (l *MailLimiter) checkLocked(s SentMail) *MailUsage {
	l.expireLocked(s.Time)
	f := &MailUsage{NetworkMail: l.sent[Network(s.Source)], TotalCount: len(l.sent)}
	for _, x := range l.sent {
		if strings.EqualFold(x.To, s.To) {
			f.ContactCount++
		}
	}
	if f.NetworkMail.Time.IsZero() && f.ContactCount < MaxMailsPerContact && f.TotalCount < MaxMailsPerDay {
		return nil
	}
	return f
}

// Reserve records a mail before it is sent, so that two concurrent requests cannot both send one. If a limit is
// reached, it records nothing and returns the usage.
func (l *MailLimiter) Reserve(s SentMail) *MailUsage {
	l.mu.Lock()
	defer l.mu.Unlock()
	if f := l.checkLocked(s); f != nil {
		return f
	}
	l.sent[Network(s.Source)], l.dirty = s, true
	return nil
}

// Release cancels the reservation for a mail that the MTA did not accept.
func (l *MailLimiter) Release(a netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.sent, Network(a))
	l.dirty = true
}

// expireLocked removes records after a day. A record with a future time was made while the clock was wrong, and is
// reset to now.
func (l *MailLimiter) expireLocked(now time.Time) {
	for p, s := range l.sent {
		if s.Time.After(now) {
			s.Time = now
			l.sent[p], l.dirty = s, true
		} else if now.Sub(s.Time) >= networkMailInterval {
			delete(l.sent, p)
		}
	}
}

// Save returns the encoded records. It returns false if they have not changed since the last call.
func (l *MailLimiter) Save() ([]byte, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.dirty {
		return nil, false
	}
	l.dirty = false
	b, err := json.Marshal(l.sent)
	return b, err == nil
}
