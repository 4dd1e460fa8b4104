package mtareject

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/detect/dnslist"
)

// Status describes whether the MTA's rejections by a DNSBL cause blocks.
type Status struct {
	dnslist.ZoneStatus
	CanBlock bool
	Reason   string // why the list causes no blocks or, with CanBlock, fewer than usual
	Hint     string // what to do about the reason
	IsFault  bool   // the reason is no deliberate setup, and needs a warning
}

const (
	listErrorTTL = time.Hour // how long the status reports a list error after it was last logged
	// minUnconfirmedRejections is the number of MTA rejections that a list's answers must contradict before the status
	// reports a problem. A few contradictions are normal: the source may have been delisted, or the MTA may cache the
	// listing longer.
	minUnconfirmedRejections = 10
)

// minUnattributedSources is the number of sources whose rejections must name no list before that is reported although
// other lists are known.
const minUnattributedSources = 10

// RejectsByUnknownLists reports whether the MTA has rejected a client in the last day because of a DNSBL that neither
// its log nor its settings name, and whether that is true of most of its DNSBL rejections.
func (t *Tracker) RejectsByUnknownLists() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.opts.OnlyNamed || t.opts.Rule.IsOff || !t.isRecent(t.unattributed.last, day) {
		return false
	}

	// If a list is known, the unattributed rejections matter only if they are many, and more than those of any list.
	sources := t.unattributed.sources
	for _, list := range t.listsInUseLocked() {
		outweighsList := sources >= minUnattributedSources && sources > list.Rejected
		if !outweighsList {
			return false
		}
	}
	return true
}

// Status returns the status of the lists in use.
func (t *Tracker) Status() (all []Status) {
	zones := map[string]dnslist.ZoneStatus{}
	for _, z := range t.engine.Status().Zones {
		zones[z.Zone] = z
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, list := range t.listsInUseLocked() {
		status := Status{ZoneStatus: zones[list.Zone]}
		status.Zone = list.Name

		status.Reason, status.Hint = t.faultLocked(list, &status.ZoneStatus)
		status.IsFault = status.Reason != "" && (t.isUsedByMTA(list) || list.confirmOnly)
		if status.Reason == "" {
			status.CanBlock, status.Reason, status.Hint = t.limitLocked(list, &status.ZoneStatus)
		}
		all = append(all, status)
	}
	return all
}

// faultLocked returns why a list cannot confirm rejections, or "" if it works.
func (t *Tracker) faultLocked(list *trackedList, health *dnslist.ZoneStatus) (reason, advice string) {
	isSuspended := health.IPv4.State == dnslist.Suspended && !health.IsIPv6Only()
	mayUseDQS := list.IsGuessed && !list.isNamed && list.Includes(keyedZEN)
	isContradicted := list.unconfirmed >= minUnconfirmedRejections && list.unconfirmed > list.confirmed
	switch {
	case t.isRecent(list.lastErrorAt, listErrorTTL):
		return "the list returns an error code to the mail server, which then rejects every client",
			"give the mail server its own resolver, and reject only on valid return codes; " +
				"in Postfix, use reject_rbl_client " + list.Name + "=127.0.0.[2..11]"
	case !t.mayQuery(list):
		return "", ""
	case list.IsMissingKey():
		return "mxshield does not have the list's access key", adviseEntry(list.Zone, withKey)
	case isSuspended && mayUseDQS:
		return "the log links to Spamhaus without naming a zone, and the public zone fails: " + health.IPv4.Reason,
			"if the mail server uses DQS, " + adviseEntry(keyedZEN, withKey)
	case isSuspended:
		return health.IPv4.Reason, health.IPv4.Hint
	case isContradicted:
		return "mxshield's own queries do not confirm the listings",
			"set dns.resolvers to the resolver that the mail server uses"
	}
	return "", ""
}

const withKey = true

// adviseEntry tells how to name a list so that it blocks only clients that the MTA rejects.
func adviseEntry(zone string, needsKey bool) string {
	if needsKey {
		return "put the key into a file, and add {zone: " + zone + ", key_file: FILE, confirm_only: true} to dns.lists"
	}
	return "add {zone: " + zone + ", confirm_only: true} to dns.lists"
}

const (
	keyedZEN   = "zen.dq.spamhaus.net"
	port25Hint = "this ends 30 days after the last such login; offer logins only on ports 465 and 587, " +
		"and let Exim log the port with log_selector = +incoming_interface"
)

// limitLocked reports whether a working list causes blocks, and returns what limits them, if anything.
func (t *Tracker) limitLocked(list *trackedList, health *dnslist.ZoneStatus) (canBlock bool, reason, advice string) {
	residential := list.ResidentialZone()
	switch {
	case t.opts.Rule.IsOff:
		return false, "DNSBL rejections have the weight 0", "to get blocks, remove dnsbl_reject and listed from weights"
	case !t.mayQuery(list):
		return false, "it is not in dns.lists",
			"to get blocks, " + adviseEntry(list.Zone, list.NeedsKey || list.HasKey())
	case list.hasExceptions():
		return false, "the mail server also accepts mail from clients on this list, possibly for other recipients",
			"if that is not intended, apply the list to all recipients; blocks resume by themselves"
	case t.settings.postscreenDefers && t.settings.postscreen.index(list.Zone) >= 0,
		list.Rejected == 0 && t.isRecent(t.lastDeferral, day):
		return false, "the mail server defers listed clients (4xx) instead of rejecting them",
			"to get blocks, let it reject them with 5xx"
	case !list.OK:
		return false, "", "" // its first health check is running
	case list.WasEmpty:
		return false, "it has recovered, and its blocked clients are being looked up again",
			"blocks resume by themselves"
	case health.DailyBudget > 0 && health.BudgetLeft == 0:
		return false, "its daily query limit is used up", "blocks resume at 00:00 UTC; raise daily in dns.lists"
	case residential != "" && t.isRecent(t.lastPort25Login, port25LoginTTL):
		return list.Zone != residential, "clients that are only on the PBL are exempt, " +
			"because users log in on port 25, or the log does not name their port", port25Hint
	case t.opts.Rule.MinRejections > 0:
		return true, fmt.Sprintf("a lowered weight requires %.0f rejections", t.opts.Rule.MinRejections),
			"to block sooner, remove dnsbl_reject and listed from weights"
	}
	return true, "", ""
}
