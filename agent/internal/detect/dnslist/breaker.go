package dnslist

import (
	"fmt"
	"time"
)

// The circuit breaker suspends a DNSBL or DNSWL in three cases: it lists nearly all sources and no other list agrees,
// it allowlists nearly all sources, or it lists more than half of the known senders.
const (
	breakerSuspendDuration = 30 * time.Minute
	breakerWindow          = 128 // number of a list's recent answers that the circuit breaker evaluates
	breakerMinSamples      = 64  // answers needed before a list can be suspended for listing nearly all sources
	// breakerListedRatio is the fraction of the queried sources that a list must list to be suspected of listing every
	// address.
	breakerListedRatio           = 0.95
	breakerMinListedKnownSenders = 5 // a list must list this many known senders before it can be suspended for doing so
	breakerKnownSenderRatio      = 0.5
	// A list that lists nearly all sources stays in use if other lists confirm at least breakerAgreeRatio of its
	// listings.
	breakerAgreeRatio = 0.5
)

// breakerSample is the circuit breaker's record of one answer about a source.
type breakerSample struct {
	listed        bool // the list penalizes the source
	allowlisted   bool // the list rates the source as trustworthy
	knownSender   bool // mail from the source was accepted before
	listedByOther bool // another list penalizes the source too
}

// recordSample adds an answer to the recent answers that the circuit breaker evaluates. If the list must be suspended,
// it returns the reason and a hint for the operator.
func (z *zone) recordSample(m breakerSample) (reason, hint string) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.samples[z.sampleCount%breakerWindow] = m
	z.sampleCount++
	n := min(z.sampleCount, breakerWindow)
	var listed, allowlisted, known, knownListedCount, agreed int
	for _, s := range z.samples[:n] {
		add := func(c *int, b bool) {
			if b {
				*c++
			}
		}
		add(&listed, s.listed)
		add(&allowlisted, s.allowlisted)
		add(&known, s.knownSender)
		add(&knownListedCount, s.knownSender && s.listed)
		add(&agreed, s.listed && s.listedByOther)
	}
	switch {
	case knownListedCount >= breakerMinListedKnownSenders && float64(knownListedCount) > breakerKnownSenderRatio*float64(known):
		return fmt.Sprintf("the list includes %d of the last %d known clients", knownListedCount, known), "check the list operator's announcements; a list that includes your legitimate senders is faulty or unsuitable"
	case n >= breakerMinSamples && float64(listed) >= breakerListedRatio*float64(n) && float64(agreed) < breakerAgreeRatio*float64(listed):
		return fmt.Sprintf("the list includes %d of the last %d clients, and no other list agrees", listed, n), "add a second DNSBL to find out whether this list is faulty or nearly all clients are bots"
	case n >= breakerMinSamples && float64(allowlisted) >= breakerListedRatio*float64(n):
		return fmt.Sprintf("the list allowlists %d of the last %d clients", allowlisted, n), "register with the list operator; some DNSWLs list every IP address once the query limit is exceeded"
	}
	return "", ""
}
