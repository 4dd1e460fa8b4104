// Package abusereport reports what a source did to this host: by mail to the abuse desk of its network when an operator
// asks for it, and to AbuseIPDB.
//
//	reporter.go   which sources may be reported; abuseipdb_report.go: the automatic reports
//	evidence.go   what this host saw
//	letter.go     the mail to an abuse desk; xarf.go: the same for machines
//	contact.go    finds the abuse desk, by DNS and RDAP
//	diary.go      which networks were reported, so that each gets one mail a day
//	abuseipdb.go  asks AbuseIPDB and reports to it; outbox.go: what waits for that
//
// No text that goes out has a name of a recipient, a login, a message or one of our hosts, unless the operator wrote it into the config:
// the texts are made of our own words, numbers, times and the address of the source.
package abusereport

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Evidence is what this host saw a source do. It has nothing of what DNS lists, feeds or other members say.
type Evidence struct {
	Source      netip.Addr
	Counts      map[maillog.Kind]uint32
	First, Last time.Time
	Lines       []maillog.Excerpt
}

// offences are the kinds of events that others hear of. A trap is not told apart: its owner would take it off his list.
var offences = []struct {
	kinds     []maillog.Kind
	one, many string
	category  string // of AbuseIPDB (https://www.abuseipdb.com/categories)
}{
	{[]maillog.Kind{maillog.AuthFailure}, "failed login", "failed logins", bruteForce},
	{[]maillog.Kind{maillog.UnknownRecipient, maillog.Trap}, "message to a mailbox that takes no mail", "messages to mailboxes that take no mail", emailSpam},
	{[]maillog.Kind{maillog.SpamReject}, "message refused as spam", "messages refused as spam", emailSpam},
	{[]maillog.Kind{maillog.RelayDenied}, "attempt to send mail to others through our server", "attempts to send mail to others through our server", emailSpam},
	{[]maillog.Kind{maillog.Pregreet, maillog.ProtocolError, maillog.TooManyErrors}, "violation of the SMTP protocol", "violations of the SMTP protocol", emailSpam},
}

const (
	emailSpam  = "11"
	bruteForce = "18"
)

// deed is one line of what a source did.
type deed struct {
	times    uint32
	words    string
	category string
}

// deeds returns what the source did, the most frequent first.
func (e *Evidence) deeds() (list []deed) {
	for _, o := range offences {
		d := deed{words: o.many, category: o.category}
		for _, k := range o.kinds {
			d.times += e.Counts[k]
		}
		if d.times == 1 {
			d.words = o.one
		}
		if d.times > 0 {
			list = append(list, d)
		}
	}
	slices.SortStableFunc(list, func(a, b deed) int { return cmp.Compare(b.times, a.times) })
	return list
}

// fewest is how often a source must have offended before others hear of it: anybody can mistype an address.
const fewest = 5

// Enough says whether others may hear of the source. One message to a trap is enough, because nobody has a reason to write there.
func (e *Evidence) Enough() bool {
	var n uint32
	for _, d := range e.deeds() {
		n += d.times
	}
	return n >= fewest || e.Counts[maillog.Trap] > 0
}

// summary says in one line what the source did, and when.
func (e *Evidence) summary() string {
	var list []string
	for _, d := range e.deeds() {
		list = append(list, fmt.Sprintf("%d %s", d.times, d.words))
	}
	return strings.Join(list, ", ") + ", " + e.span()
}

// stamp writes a time for people in other zones.
func stamp(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

// span says when it happened.
func (e *Evidence) span() string {
	if !e.Last.After(e.First) {
		return stamp(e.Last)
	}
	return fmt.Sprintf("%s to %s", stamp(e.First), stamp(e.Last))
}
