package dnslist

import (
	"fmt"
	"slices"
	"time"
)

// A list can pass its health check and still give harmful answers about real clients. The circuit breaker therefore
// watches a list's recent answers, and suspends it in three cases:
//
//   - It lists nearly all sources, and no other list agrees.
//   - It allowlists nearly all sources.
//   - It lists more than half of the known senders, the sources whose mail was accepted before.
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

// mayBeBotnetHint marks the one suspension that a botnet can cause with a working list. It stops the list's points, but
// not its confirmations, for which checkMTAList tells the two cases apart.
const mayBeBotnetHint = "add a second DNSBL to find out whether this list is faulty or nearly all clients are bots"

// breakerSample is the circuit breaker's record of one answer about a source.
type breakerSample struct {
	source        uint64 // its netkey, or 0 if it is not known
	listed        bool   // the list penalizes the source
	allowlisted   bool   // the list rates the source as trustworthy
	knownSender   bool   // mail from the source was accepted before
	listedByOther bool   // another list penalizes the source too
}

// recordSample adds an answer to the recent answers that the circuit breaker evaluates. If the list must be suspended,
// it returns the reason and a hint for the operator.
func (z *zone) recordSample(sample breakerSample) (reason, hint string) {
	z.mu.Lock()
	defer z.mu.Unlock()

	// Each source counts once, or one listed partner that keeps connecting would suspend the list.
	i := slices.IndexFunc(z.samples[:min(z.sampleCount, breakerWindow)], func(s breakerSample) bool {
		return s.source != 0 && s.source == sample.source
	})
	if i < 0 {
		i = z.sampleCount % breakerWindow
		z.sampleCount++
	}
	z.samples[i] = sample
	total := min(z.sampleCount, breakerWindow)

	var listed, allowlisted, known, knownListed, agreed int
	count := func(counter *int, applies bool) {
		if applies {
			*counter++
		}
	}
	for _, s := range z.samples[:total] {
		count(&listed, s.listed)
		count(&allowlisted, s.allowlisted)
		count(&known, s.knownSender)
		count(&knownListed, s.knownSender && s.listed)
		count(&agreed, s.listed && s.listedByOther)
	}

	isNearlyAll := func(n int) bool {
		return total >= breakerMinSamples && float64(n) >= breakerListedRatio*float64(total)
	}
	switch {
	case knownListed >= breakerMinListedKnownSenders && float64(knownListed) > breakerKnownSenderRatio*float64(known):
		return fmt.Sprintf("the list includes %d of the last %d known clients", knownListed, known),
			"check the list operator's announcements; " +
				"a list that includes your legitimate senders is faulty or unsuitable"
	case isNearlyAll(listed) && float64(agreed) < breakerAgreeRatio*float64(listed):
		return fmt.Sprintf("the list includes %d of the last %d clients, and no other list agrees", listed, total),
			mayBeBotnetHint
	case isNearlyAll(allowlisted):
		return fmt.Sprintf("the list allowlists %d of the last %d clients", allowlisted, total),
			"register with the list operator; some DNSWLs list every IP address once the query limit is exceeded"
	}
	return "", ""
}
