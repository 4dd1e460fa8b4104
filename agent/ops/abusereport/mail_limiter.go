package abusereport

import (
	"encoding/json"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/store"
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

// MailLimiter limits the abuse reports that are mailed within 24 hours: one about each network (a /24 or /48),
// MaxMailsPerContact to each recipient, and MaxMailsPerDay in all. It is safe for concurrent use.
type MailLimiter struct {
	mu            sync.Mutex
	sentByNetwork map[netip.Prefix]SentMail
	dirty         bool // sentByNetwork has changed since the last Save
}

// NewMailLimiter returns a MailLimiter. saved is the result of Save before the last restart.
func NewMailLimiter(saved []byte) *MailLimiter {
	l := &MailLimiter{}
	if json.Unmarshal(saved, &l.sentByNetwork) != nil || l.sentByNetwork == nil {
		l.sentByNetwork = map[netip.Prefix]SentMail{}
	}
	return l
}

// Check returns an error that explains which limit prevents the planned mail, or nil if it may be sent.
func (l *MailLimiter) Check(planned SentMail) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.checkLocked(planned)
}

func (l *MailLimiter) checkLocked(planned SentMail) error {
	l.expireLocked(planned.Time)

	network := Network(planned.Source)
	if earlier, ok := l.sentByNetwork[network]; ok {
		return conflictError("try again later; the limit is one report per network in 24 hours",
			"a report for network %s was already sent at %s (about %s)",
			network, control.LocalTime(earlier.Time), earlier.Source)
	}

	sentToContact := 0
	for _, sent := range l.sentByNetwork {
		if strings.EqualFold(sent.To, planned.To) {
			sentToContact++
		}
	}
	if sentToContact >= MaxMailsPerContact {
		return conflictError("try again tomorrow",
			"daily limit reached: %s was sent %d reports in the last 24 hours", planned.To, sentToContact)
	}

	if total := len(l.sentByNetwork); total >= MaxMailsPerDay {
		return conflictError("try again tomorrow",
			"daily limit reached: %d reports were sent in the last 24 hours", total)
	}
	return nil
}

// Reserve records a mail before it is sent, so that two concurrent requests cannot both send one. If a limit is
// reached, it records nothing and returns the same error as Check.
func (l *MailLimiter) Reserve(planned SentMail) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if err := l.checkLocked(planned); err != nil {
		return err
	}
	l.sentByNetwork[Network(planned.Source)] = planned
	l.dirty = true
	return nil
}

// Release cancels the reservation for a mail that the MTA did not accept.
func (l *MailLimiter) Release(addr netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.sentByNetwork, Network(addr))
	l.dirty = true
}

// expireLocked removes records after a day. A record with a future time was made while the clock was wrong, and is
// reset to now.
func (l *MailLimiter) expireLocked(now time.Time) {
	for network, sent := range l.sentByNetwork {
		if sent.Time.After(now) {
			sent.Time = now
			l.sentByNetwork[network] = sent
			l.dirty = true
		} else if now.Sub(sent.Time) >= networkMailInterval {
			delete(l.sentByNetwork, network)
		}
	}
}

// Save returns the encoded records. It returns false if they have not changed since the last call.
func (l *MailLimiter) Save() ([]byte, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return store.EncodeIfDirty(l.sentByNetwork, &l.dirty)
}
