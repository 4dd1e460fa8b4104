package engine

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file has the inputs that come from DNSBLs and PTR records. The engine makes no queries itself. It asks for them
// in its Effects, and its driver returns the results. A listing can lead to a block in three ways:
//
//   - It adds points to the client's score (DNSResult and ConfirmedRejections). The agent queries the lists of the
//     config key dns.lists for that.
//   - The MTA keeps rejecting the client because of a DNSBL of its own (RejectedClient).
//   - The client is found to be listed before its first connection is accepted (ListedSYN).
//
// A blocked client gets trials: from time to time, it may connect again, so that the block ends if it was delisted.

// missingPTRPoints holds the penalties for a client without forward-confirmed reverse DNS. They are small, because some
// legitimate hosts have none.
var missingPTRPoints = map[resolve.State]float64{resolve.StateNone: 5, resolve.StateMismatch: 3}

// requestListQueries asks for the DNSBL queries that an event needs.
func (e *Engine) requestListQueries(event *maillog.Event) {
	// Old lines cause no queries, so that reading a log from the beginning does not use up the daily budget. The age is
	// computed in seconds, because subtracting two time.Time values would cost more than the rest of this function.
	age := e.at.Trusted().Unix() - event.Time.Unix()
	if age > int64(e.opts.Scoring.Block.HalfLife/time.Second) && !event.Time.IsZero() {
		return
	}

	if event.Kind == maillog.DNSBLReject {
		// The MTA may apply a DNSBL only to bounces and sender verification callouts.
		e.out.ConfirmRejection = !event.AutomatedSender
	} else {
		e.out.QueryLists = event.Kind != maillog.Disconnect
	}
}

// DNSResult is the input for the answers of dns.lists and the PTR record of a client.
type DNSResult struct{ *dnslist.Finding }

func (in DNSResult) apply(e *Engine) {
	history := e.opts.History

	v, ok := history.ObserveMissingPTR(in.Source, missingPTRPoints[in.RDNS], e.at.Now)
	if ok {
		e.decideScored(&v, in.Source)
	}

	v, ok = history.ObserveListing(in.Source, in.TotalPoints, in.Describe(), e.at.Now)
	if ok {
		e.decideScored(&v, in.Source)
	}

	if in.PendingRejects > 0 && in.Listed() {
		ConfirmedRejections{Client: in.Source, Count: in.PendingRejects}.apply(e)
	}
}

// ConfirmedRejections is the input for DNSBL rejections by the MTA whose client is listed on one of dns.lists. They add
// to the client's score.
type ConfirmedRejections struct {
	Client netip.Addr
	Count  int
}

func (in ConfirmedRejections) apply(e *Engine) {
	points := e.opts.Scoring.Weights[maillog.DNSBLReject]
	v, ok := e.opts.History.ObserveConfirmedRejects(in.Client, in.Count, points, e.at.Now)
	if ok {
		e.decideScored(&v, in.Client)
	}
}

// RejectedClient is the input for a client that the MTA has repeatedly rejected because one of its own DNSBLs lists it.
// The client is blocked regardless of its score.
type RejectedClient mtareject.Rejection

func (in RejectedClient) apply(e *Engine) {
	if e.activity(in.Source).IsKnown() {
		return // the client has had accepted mail or logins, so it is left to the MTA to reject it
	}

	// The rejections in a trial renew a block only if it would end before the next trial.
	current := e.opts.Table.Decide(singleAddress(in.Source), e.at.Now)
	if current.Drop && current.Until.After(e.at.Now.Add(block.DNSBLTrialInterval)) {
		return
	}

	v := e.newVerdict(e.sourceOf(in.Source), block.DNSBL, e.opts.Scoring.Block.Duration)
	v.List = dnsbl.ListNumber(in.List)
	v.Evidence = score.Evidence{Lists: in.Description, First: in.First, Last: in.Last}
	v.Evidence.Counts[maillog.DNSBLReject] = uint32(in.Sessions)
	e.decide(&v, in.Source, mayWaitForPTR)
}

// limitWithoutTrials shortens a DNSBL block to the interval between trials, unless trials can free every sender that it
// covers. They cannot in an IPv6 network, whose listed hosts could end each trial before an unlisted one connects.
func (e *Engine) limitWithoutTrials(v *score.Verdict) {
	hasTrials := e.givesTrialsToAll() && v.Prefix.IsSingleIP()
	limit := v.Since.Add(block.DNSBLTrialInterval)
	isForList := v.List != 0
	if isForList && !hasTrials && v.Until.After(limit) {
		v.Until = limit
	}
}

// ListedSYN is the input for a listed client whose first SYN is being held; see dns.before_accept. The SYN may be
// spoofed, so the block is neither stored nor shared. It must be in place when the SYN is retransmitted, so the engine
// waits for nothing, and the driver must already have passed the client's PTR names to the DNS-based allowlist.
type ListedSYN struct {
	Client netip.Addr
	TTL    time.Duration // duration of the block
}

func (in ListedSYN) apply(e *Engine) {
	if e.activity(in.Client).HasAcceptedMail() {
		return
	}

	v := e.newVerdict(e.sourceOf(in.Client), block.DNSBL, in.TTL)
	v.IsUnconfirmed = true
	e.decide(&v, in.Client, neverWait)
}

// CanBlockSYN reports whether a ListedSYN may block a client. If not, there is no need to query the lists.
func (e *Engine) CanBlockSYN(client netip.Addr, now time.Time) bool {
	_, isAllowlisted := e.opts.Allowlist.Covers(client)
	isExempt := isAllowlisted || e.opts.Table.CheckExemption(singleAddress(client), now) != nil
	return !isExempt && !e.opts.History.Activity(client, now).HasAcceptedMail()
}

// InvalidListing is the input for a prefix that a ListedSYN has blocked because of a list that is now suspended.
type InvalidListing netip.Prefix

func (in InvalidListing) apply(e *Engine) {
	// Replace the block with one that ends now.
	expired := block.Entry{
		Prefix: netip.Prefix(in),
		Kind:   block.Block,
		Cause:  block.DNSBL,
		Scope:  block.DNSBL.Scope(),
		Until:  e.at.Now,
	}
	// The table rejects this only if the prefix has become exempt, and retries a failed update of the kernel.
	_, _ = e.opts.Table.ApplyLocal(expired, e.at.Now)
}
