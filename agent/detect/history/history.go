// Package history owns what a node knows about its clients: their scores, the known senders and sample log lines.
// Package engine changes it, and all other components read it. It calls no component, and only reads the block table.
//
//	trust.go     what is known about one client, and the kinds of known client
//	history.go   queries about all clients
//	samples.go   the sample log lines
//	update.go    changes
//	thefts.go    the clients that have logged in with a stolen password
//	persist.go   loading, saving and deleting
package history

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/known"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// A History combines two records of a node's clients, which are IPv4 addresses or IPv6 networks. The scorer has their
// points for offences and their credit for accepted mail and logins. Senders has the days on which they exchanged mail
// or logged in, which offences do not erase.
//
// A History is safe for concurrent use. Its methods take readings of the system clock.
type History struct {
	// Senders serves the components that handle all known senders at once. For a single client, use Activity.
	Senders *known.Sources

	trustedNow func(time.Time) time.Time // corrects a reading of the system clock; see score.Config.TrustedNow

	thefts atomic.Pointer[accounts.Thefts] // nil if there are none

	mu               sync.Mutex // guards the fields below
	scorer           *score.Scorer
	samples          logSamples
	savedInstallTime time.Time // the install time that the state file has

	// observedAt is the trusted time of the current call of Observe, in which the scorer may ask whether a client is
	// known. The scorer's own time cannot serve for that: while old logs are read, it is the time of the log, and a
	// lookup with it would move the clock of Senders back.
	observedAt time.Time
}

// New returns an empty History.
func New(c score.Config) *History {
	h := &History{Senders: known.New(c.Seed), trustedNow: c.TrustedNow}
	if h.trustedNow == nil {
		h.trustedNow = func(now time.Time) time.Time { return now }
	}

	c.IsKnown = func(a netip.Addr, credit score.Credit) bool { return h.activity(a, credit, h.observedAt).IsKnown() }
	h.scorer = score.New(c)
	return h
}

// WithAcceptedMail iterates over the clients for which Activity.HasAcceptedMail is true. No lock is held in the body of
// the loop, so a client may be missed if others are added or removed meanwhile.
func (h *History) WithAcceptedMail(yield func(netip.Prefix) bool) {
	const slotsPerLock = 4096
	var list []netip.Prefix
	from := 0
	for {
		list = list[:0]
		h.mu.Lock()
		from = h.scorer.ScanSenders(from, slotsPerLock, func(p netip.Prefix) { list = append(list, p) })
		h.mu.Unlock()

		for _, p := range list {
			if !yield(p) {
				return
			}
		}
		if from == 0 { // the scan has reached the end
			return
		}
	}
}

// AddSample keeps a copy of a log line that shows an offence by source.
func (h *History) AddSample(source netip.Prefix, line []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.samples.Add(source, line)
}

// Samples returns recent log lines that show offences by source.
func (h *History) Samples(source netip.Prefix) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.samples.Get(source)
}

// Notices returns the scorer's current warnings.
func (h *History) Notices(now time.Time) []score.Notice {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.Notices(now)
}

// Status adds the numbers of clients to the status.
func (h *History) Status(s *control.Status, _ map[string]string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s.Sources = h.scorer.Len()
	s.KnownSenders = h.scorer.SenderCount()
}

// SenderCount returns the number of clients with accepted mail. It scans all clients.
func (h *History) SenderCount() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.SenderCount()
}

// Exemptions returns the clients that are exempt because many senders or users share them.
func (h *History) Exemptions(now time.Time) []score.Exemption {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.Exemptions(now)
}

// Role reports whether a client is exempt for its mail of several hours, and returns its recent sender domains.
func (h *History) Role(a netip.Addr, now time.Time) (isExempt bool, domains sketch.Hashes64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.Role(a, now)
}

// Recipients estimates the recent recipients of a client.
func (h *History) Recipients(a netip.Addr) score.Recipients {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.Recipients(a)
}

// LocalScore returns the points and accepted messages that this node reports to its peers for a client.
func (h *History) LocalScore(a netip.Addr, now time.Time) (score.SharedScore, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.LocalScore(a, now)
}

// LocalUsers returns how many users log in to this node from a client. It is 0 if the logins do not make the client a
// known sender, because their account may be compromised.
func (h *History) LocalUsers(a netip.Addr, now time.Time) int {
	if !h.Senders.Lookup(a, h.trustedNow(now)).Login {
		return 0
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	return max(1, h.scorer.LocalUsers(a, now)) // the log may have no login names
}

// SourcesWithLogins returns the clients that have had a login in the last few days.
func (h *History) SourcesWithLogins(now time.Time) []netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.SourcesWithLogins(now)
}

// ChecksRecipients reports whether the MTA has recently rejected an unknown recipient in a domain.
func (h *History) ChecksRecipients(domain uint32, now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.ChecksRecipients(domain, now)
}

// InstallTime returns the time at which the history starts, or the zero time if that is unknown.
func (h *History) InstallTime() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.InstallTime()
}

// WithCreditIn returns the sources with mail credit that list covers, wholly or in part. sourceOf returns the source
// that contains an address.
func (h *History) WithCreditIn(list *block.Prefixes, sourceOf func(netip.Addr) netip.Prefix) (known block.Prefixes) {
	if list.Len() == 0 {
		return known
	}

	// A source is an IPv4 address or an IPv6 network, such as a /64. First find those that the list covers wholly.
	// Add cannot fail here, because it rejects only wide networks.
	notCovered := map[netip.Prefix]bool{}
	for source := range h.WithAcceptedMail {
		if list.Covers(source) {
			_ = known.Add(source)
		} else if !source.IsSingleIP() {
			notCovered[source] = true
		}
	}
	if len(notCovered) == 0 {
		return known
	}

	// The list may also name single addresses within an IPv6 source.
	for p := range list.Each {
		if source := sourceOf(p.Addr()); notCovered[source] {
			_ = known.Add(source)
			delete(notCovered, source)
		}
	}
	return known
}

// IsUserTableDown reports whether the mail server rejects all recipients in a domain.
func (h *History) IsUserTableDown(domain uint32, now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.IsUserTableDown(domain, now)
}
