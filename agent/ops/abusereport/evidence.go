// Package abusereport reports attacks on this host to third parties: by mail to the abuse contact of the source's
// network, at an operator's request, and automatically to AbuseIPDB.
//
//	reporter.go          decides which sources may be reported
//	evidence.go          summarizes what this host observed
//	message.go, xarf.go  compose the report mail and its machine-readable attachment
//	contact.go           finds the abuse contact by DNS and RDAP
//	mail_limiter.go      limits mails to one per network and day
//	abuseipdb.go         implements the AbuseIPDB client
//	abuseipdb_report.go  reports new blocks to AbuseIPDB
//	outbox.go            queues the reports for AbuseIPDB
//
// Reports never identify a recipient, a login, a message or a local host, unless the operator put the name into the
// config. They consist of fixed phrases, counts, times and the source's IP address.
package abusereport

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Evidence holds this host's own observations of a source, which is the IP address of a client. It excludes information
// from DNSBLs, feeds and peers.
type Evidence struct {
	Source      netip.Addr
	Counts      map[maillog.Kind]uint32 // number of log events of each kind
	First, Last time.Time               // times of the first and the last event
	Lines       []maillog.Excerpt       // sample log lines, without user and host names
}

// offenceTypes holds the wording for each type of abuse that appears in reports. An offence is a log event of one of
// these types. Several kinds of event share a type, and the other kinds, such as a DNSBL rejection, are not reported.
var offenceTypes = [maillog.NumAbuses]struct {
	singular, plural string
	category         string // AbuseIPDB category (https://www.abuseipdb.com/categories)
}{
	maillog.AbuseLogin: {"failed login", "failed logins", categoryBruteForce},
	maillog.AbuseRecipient: {
		"delivery attempt to an unknown recipient",
		"delivery attempts to unknown recipients",
		categoryEmailSpam,
	},
	maillog.AbuseSpam:     {"message rejected as spam", "messages rejected as spam", categoryEmailSpam},
	maillog.AbuseRelay:    {"unauthorized relay attempt", "unauthorized relay attempts", categoryEmailSpam},
	maillog.AbuseProtocol: {"SMTP protocol violation", "SMTP protocol violations", categoryEmailSpam},
}

// These are AbuseIPDB's numbers for the categories.
const (
	categoryEmailSpam  = "11"
	categoryBruteForce = "18"
)

// An offenceCount is one line of a report: a type of offence and the number of times it occurred.
type offenceCount struct {
	count    uint32
	text     string // such as "6 failed logins"
	category string
}

// offences returns the source's offences, the most frequent first.
func (e *Evidence) offences() (list []offenceCount) {
	var counts [maillog.NumAbuses]uint32
	for kind, n := range e.Counts {
		counts[kind.Info().Abuse] += n
	}

	for abuse := maillog.NotReported + 1; abuse < maillog.NumAbuses; abuse++ {
		if count := counts[abuse]; count > 0 {
			wording := offenceTypes[abuse]
			text := hint.Count(count, wording.singular, wording.plural)
			list = append(list, offenceCount{count: count, text: text, category: wording.category})
		}
	}

	slices.SortStableFunc(list, func(a, b offenceCount) int { return cmp.Compare(b.count, a.count) })
	return list
}

// minOffences is the number of offences required for a report. A legitimate sender can cause a few offences by
// mistyping an address.
const minOffences = 5

// IsSufficient reports whether the evidence justifies a report. A single spamtrap hit suffices, because there is no
// legitimate reason to send mail to a spamtrap.
func (e *Evidence) IsSufficient() bool {
	var total uint32
	for _, offence := range e.offences() {
		total += offence.count
	}
	return total >= minOffences || e.Counts[maillog.Trap] > 0
}

// describeOffences returns a one-line description of the offences and their time range, such as
//
//	6 failed logins, 1 unauthorized relay attempt, 2026-03-02 11:59:00 UTC to 2026-03-02 12:00:00 UTC
func (e *Evidence) describeOffences() string {
	var list []string
	for _, offence := range e.offences() {
		list = append(list, offence.text)
	}
	return strings.Join(list, ", ") + ", " + e.timeRange()
}

// timeRange formats the period from the first to the last offence.
func (e *Evidence) timeRange() string {
	if !e.Last.After(e.First) {
		return formatUTC(e.Last)
	}
	return formatUTC(e.First) + " to " + formatUTC(e.Last)
}

// formatUTC formats t in UTC, for recipients in other time zones.
func formatUTC(t time.Time) string { return hint.Time(t.UTC()) }
