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
	// MaxMailsPerContact is the daily limit on reports to one abuse contact. Without it, the owner of many networks
	// could list a victim as their abuse contact and have it flooded with reports.
	MaxMailsPerContact = 10
)

// MailLimiter enforces the daily limits on report mails by recording which networks were reported in the last day. It
// is safe for concurrent use.
type MailLimiter struct {
	mu            sync.Mutex
	sentByNetwork map[netip.Prefix]SentMail
	dirty         bool
}

// NewMailLimiter returns a MailLimiter. saved is the result of Save before the last restart.
func NewMailLimiter(saved []byte) *MailLimiter {
	l := &MailLimiter{}
	if json.Unmarshal(saved, &l.sentByNetwork) != nil || l.sentByNetwork == nil {
		l.sentByNetwork = map[netip.Prefix]SentMail{}
	}
	return l
}

// MailUsage counts the report mails sent in the last day. It shows which limit prevents another mail.
type MailUsage struct {
	// NetworkMail is the report that was mailed about the same network in the last 24 hours, if any.
	NetworkMail  SentMail
	ContactCount int // number of mails to the same abuse contact
	TotalCount   int // number of mails to all contacts
}

// Check returns nil if the mail s may be sent now. Otherwise it returns the counts that show which limit was reached.
func (l *MailLimiter) Check(s SentMail) *MailUsage {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.checkLocked(s)
}

func (l *MailLimiter) checkLocked(s SentMail) *MailUsage {
	l.expireLocked(s.Time)

	usage := &MailUsage{NetworkMail: l.sentByNetwork[Network(s.Source)], TotalCount: len(l.sentByNetwork)}
	for _, sent := range l.sentByNetwork {
		if strings.EqualFold(sent.To, s.To) {
			usage.ContactCount++
		}
	}

	if usage.NetworkMail.Time.IsZero() && usage.ContactCount < MaxMailsPerContact && usage.TotalCount < MaxMailsPerDay {
		return nil
	}
	return usage
}

// Reserve records a mail before it is sent, so that two concurrent requests cannot both send one. If a limit is
// reached, it records nothing and returns the usage.
func (l *MailLimiter) Reserve(s SentMail) *MailUsage {
	l.mu.Lock()
	defer l.mu.Unlock()

	if usage := l.checkLocked(s); usage != nil {
		return usage
	}
	l.sentByNetwork[Network(s.Source)] = s
	l.dirty = true
	return nil
}

// Release cancels the reservation for a mail that the MTA did not accept.
func (l *MailLimiter) Release(a netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.sentByNetwork, Network(a))
	l.dirty = true
}

// expireLocked removes records after a day. A record with a future time was made while the clock was wrong, and is
// reset to now.
func (l *MailLimiter) expireLocked(now time.Time) {
	for p, s := range l.sentByNetwork {
		if s.Time.After(now) {
			s.Time = now
			l.sentByNetwork[p] = s
			l.dirty = true
		} else if now.Sub(s.Time) >= networkMailInterval {
			delete(l.sentByNetwork, p)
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
	b, err := json.Marshal(l.sentByNetwork)
	return b, err == nil
}
