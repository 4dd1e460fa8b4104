package allowance

import (
	"cmp"
	"math"
	"time"
)

// A gateway that passes on a dictionary attack writes the same log lines as a bot with forged senders. But a gateway
// takes the place of the site's other senders. This file compares a client's mail with theirs. Its times are those of
// the log, so that old lines count too.

const (
	// fewMisses is how many more misses than hits a client may have before the comparison begins.
	fewMisses = 10
	// recentMissTime is how long after a miss a client counts as attacking.
	recentMissTime = 15 * time.Minute
	// averageDays is the time constant of the average that gives the site's usual mail.
	averageDays = 3
	// minUsualMail is the number of messages a day below which the usual mail shows nothing.
	minUsualMail = 2

	// The mail of other clients counts once it has minOtherMail messages, and minOtherShare of a usual day.
	minOtherMail  = 5
	minOtherShare = 0.005
	// The usual mail goes on if it has minUsualShare of its rate. A night can have less.
	minUsualShare = 0.25
)

// siteMail counts the messages of the clients that are not attacking. It is stored in this form.
type siteMail struct {
	Total       int64
	Recent      float64 // each message decays with averageDays
	First, Last int64
}

// weight returns what is left of a message in siteMail.Recent after some time.
func weight(seconds int64) float64 {
	return math.Exp(-float64(max(0, seconds)) / (averageDays * secondsPerDay))
}

// perDay returns the site's usual mail at a time, or 0 if that is unknown.
func (s *siteMail) perDay(at int64) float64 {
	if at-s.First < secondsPerDay {
		return 0
	}
	return s.Recent * weight(at-s.Last) / averageDays / (1 - weight(at-s.First))
}

// Traffic is the start of the comparison for one client. It is stored in this form.
type Traffic struct {
	Since     int64
	SiteTotal int64   // siteMail.Total at that time
	UsualMail float64 // siteMail.perDay at that time
	OwnMail   int64   // messages of the client since then
}

// CountMessages counts inbound messages. l is the ledger of their client, or nil. A client with recent misses may be
// another address of a gateway, so its mail is not the site's other mail.
func (t *Table) CountMessages(l *Ledger, n int, at time.Time) (isOtherMail bool) {
	if l != nil {
		l.Traffic.OwnMail += int64(n)
		hasRecentMiss := l.Guesses > 0 && at.Sub(time.Unix(l.Traffic.Since, 0)) < recentMissTime
		if l.excess() > 0 || hasRecentMiss {
			return false
		}
	}

	s := &t.site
	s.Total += int64(n)
	s.Recent = s.Recent*weight(at.Unix()-s.Last) + float64(n)
	s.First = min(cmp.Or(s.First, at.Unix()), at.Unix())
	s.Last = min(max(s.Last, at.Unix()), at.Unix()+secondsPerDay) // the clock may have been ahead
	t.isSiteUnsaved = true
	return true
}

// StartComparison is called before a miss. It starts the comparison over, unless the client's attack has begun.
func (t *Table) StartComparison(l *Ledger, at time.Time) {
	if l.excess() < fewMisses || l.Traffic.Since == 0 {
		l.Traffic = Traffic{Since: at.Unix(), SiteTotal: t.site.Total, UsualMail: t.site.perDay(at.Unix())}
	}
}

// SiteAtMiss holds what was known about the site at a client's last miss. It is stored in this form.
type SiteAtMiss struct {
	// HadOtherMail shows that the user table worked. Later mail does not, because the table may have been repaired.
	HadOtherMail bool
	IsDirect     bool // the MX records of the attacked domains name only this host and its peers
	Doubt        int8 // rises with each miss in another domain, and falls with each in a direct one
}

// A client's attack is not direct if about a tenth of its misses are in other domains. A stray miss must not count,
// because the host's own name is usually a local domain without MX records.
const (
	doubtPerMiss = 10
	maxDoubt     = 5 * doubtPerMiss
)

// RecordSite is called after a miss. Domains are given by their hashes, and 0 means that the log shows none.
func (t *Table) RecordSite(l *Ledger, domain uint32, directDomains map[uint32]bool) {
	site := &l.Site
	site.HadOtherMail = t.hasOtherMail(l)
	switch {
	case len(directDomains) == 0:
		site.IsDirect = false
	case directDomains[domain]:
		site.Doubt = max(0, site.Doubt-1)
		site.IsDirect = site.IsDirect || site.Doubt == 0
	default:
		site.Doubt = min(site.Doubt+doubtPerMiss, maxDoubt)
		site.IsDirect = site.IsDirect && site.Doubt < maxDoubt
	}
}

// hasOtherMail reports whether other clients have delivered more than a few messages since a client's attack began.
func (t *Table) hasOtherMail(l *Ledger) bool {
	return float64(t.site.Total-l.Traffic.SiteTotal) >= max(minOtherMail, minOtherShare*l.Traffic.UsualMail)
}

// A Comparison describes the site's mail since a client's attack began.
type Comparison struct {
	KnowsUsualMail  bool
	UsualMailGoesOn bool // it is known, and they still deliver it
	HasMostMail     bool // the client has delivered more than they have
}

// Compare returns the comparison for a client.
func (t *Table) Compare(l *Ledger, now time.Time) Comparison {
	usual := l.Traffic.UsualMail
	other := float64(t.site.Total - l.Traffic.SiteTotal)
	expected := usual * float64(now.Unix()-l.Traffic.Since) / secondsPerDay

	return Comparison{
		KnowsUsualMail:  usual >= minUsualMail,
		UsualMailGoesOn: t.hasOtherMail(l) && usual >= minUsualMail && other >= minUsualShare*expected,
		HasMostMail:     float64(l.Traffic.OwnMail) > other,
	}
}
