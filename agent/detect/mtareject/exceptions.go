package mtareject

import "net/netip"

// A source that the MTA accepts between two rejections is exempt. It is also an exception from the list, which the site
// may apply only to some recipients. Blocks would delay the mail for the others, so a list with enough exceptions
// causes none.

// An exception has one of these weights. It usually comes from a stale cache, a DNS timeout or mail to postmaster. It
// says more if the mail was for a domain without any DNSBL rejection.
const (
	ordinaryException = 0.25
	domainException   = 1
)

// hasExceptions reports whether a list has too many exceptions: two ordinary ones and 4% of the rejected sources, or
// one for a domain and 1%. The counts are halved weekly.
func (l *trackedList) hasExceptions() bool {
	return l.Accepted >= 2*ordinaryException && l.Accepted >= l.Rejected/100
}

// exceptionWeightLocked returns the weight of a source that has just been rejected as an exception from its lists.
func (t *Tracker) exceptionWeightLocked(source *rejectedSource) float32 {
	// postscreen decides before it knows the recipient, and a spam filter decides by the content.
	if !source.exempt || source.last.kind == byPostscreen || source.last.isSpam {
		return 0
	}

	// An MTA that rejects before RCPT logs no domain.
	hasRejections, _ := t.rejectedDomains.Get(source.servedDomain)
	if source.servedDomain == 0 || hasRejections || t.rejectedDomains.Len() == 0 {
		return ordinaryException
	}
	return domainException
}

// recordRejectedDomain records the hash of the recipient's domain in a DNSBL rejection, which is 0 if there is none.
func (t *Tracker) recordRejectedDomain(domain uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if domain != 0 {
		t.rejectedDomains.Put(domain, true, maxGenerationSize)
	}
}

// recordServedDomain records the hash of a domain that has received mail from a source.
func (t *Tracker) recordServedDomain(a netip.Addr, domain uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	hasRejections, _ := t.rejectedDomains.Get(domain)
	if source := t.sources.get(a); source != nil && domain != 0 && !hasRejections {
		source.servedDomain = domain
	}
}
