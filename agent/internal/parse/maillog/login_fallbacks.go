package maillog

// After a failed login, a mail client sends the same password again with each of its other SASL mechanisms. Thunderbird
// has three. Such a fallback is no new guess, so this file counts the fallbacks in Event.Fallbacks.
//
// The log does not show passwords. Up to maxMechanisms failures in a row count as one password if they have the same
// name and session, and each has another mechanism than the one before. Dovecot, OpenSMTPD and Courier's IMAP
// server do not log each mechanism, so their failures need not show one.

const (
	maxMechanisms = 3
	// maxFallbackSeconds is the longest time between two attempts with one password. Dovecot delays a reply by up to 17
	// seconds.
	maxFallbackSeconds = 20
)

// passwordAttempts describes the latest failures of a source that count as one password.
type passwordAttempts struct {
	count                    int
	user, session, mechanism uint64
	lastAt                   int64 // Unix time
}

// add records the failures of an event, and returns how many of them are fallbacks.
func (p *passwordAttempts) add(report loginReport, e *Event) (fallbacks int) {
	hasOneMechanism := report.mechanism != noName && e.Count == 1
	hasSessionID := (e.MTA == OpenSMTPD || e.MTA == Courier && e.fromMailboxServer) && report.session != noSession
	if !hasOneMechanism && !hasSessionID && e.MTA != Dovecot {
		*p = passwordAttempts{}
		return 0
	}

	// A login process of Dovecot logs all failures of a session in one line, which continues no other session's.
	isSummary := e.MTA == Dovecot && report.reporter == reporterServer
	isSameSession := p.session == report.session || p.session == noSession
	isOtherMechanism := report.mechanism != p.mechanism || report.mechanism == noName
	isSoonAfter := isWithin(maxFallbackSeconds, p.lastAt, e.Time.Unix())

	earlier := 0
	if !isSummary && e.User == p.user && isSameSession && isOtherMechanism && isSoonAfter {
		earlier = p.count
	}

	total := earlier + e.Count
	*p = passwordAttempts{
		count:     total % maxMechanisms,
		user:      e.User,
		session:   report.session,
		mechanism: report.mechanism,
		lastAt:    e.Time.Unix(),
	}
	return e.Count - (passwordsIn(total) - passwordsIn(earlier))
}

// passwordsIn returns the number of passwords in a series of attempts.
func passwordsIn(attempts int) int { return (attempts + maxMechanisms - 1) / maxMechanisms }
