package engine

import (
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/mtareject"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file has the inputs that come from DNSBLs and PTR records. The engine makes no queries itself. It asks for them
// in its Effects, and its driver returns the results. A listing can lead to a block in three ways:
//
//   - The MTA keeps rejecting the client because of it (RejectedClient). A trial ends the block after a delisting.
//   - It adds points to the client's score, if the list is one of dns.lists (DNSResult). A Recheck ends the block.
//   - It is found before the client's first connection is accepted (ListedSYN). The block expires with the answer.

// missingPTRPoints holds the penalties for a client without forward-confirmed reverse DNS. They are small, because some
// legitimate hosts have none.
var missingPTRPoints = map[resolve.State]float64{resolve.StateNone: 5, resolve.StateMismatch: 3}

// isRank reports whether postscreen has logged only a client's DNSBL rank. That is no rejection: postscreen may still
// pass or defer the client, and logs a rejected recipient separately.
func isRank(event *maillog.Event) bool { return event.FromPostscreen && event.DNSBLZone == nil }

// requestListQueries asks for the DNSBL queries that an event needs.
func (e *Engine) requestListQueries(event *maillog.Event) {
	// Old lines cause no queries, so that reading a log from the beginning does not use up the daily budget.
	if e.isOld(event) {
		return
	}

	// The MTA may apply a DNSBL only to bounces and sender verification callouts.
	isRejectedBounce := event.Kind == maillog.DNSBLReject && event.AutomatedSender
	e.out.QueryLists = event.Kind != maillog.Disconnect && !isRejectedBounce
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
}

// NeedsRecheck reports whether a block is for the points of dns.lists. A trial cannot show that its listings have
// ended, because the MTA may not use these lists, and would accept the spam.
func NeedsRecheck(b *block.Entry) bool { return b.IsScored() && b.Cause == block.DNSBL }

const endedListingReason = "client whose DNSBL listing has ended"

// Recheck is the input for the current listings of a block that NeedsRecheck; see dnslist.Engine.Recheck. It lifts the
// block if a listing that counted towards it has ended, and the others are worth less than half the threshold.
type Recheck struct {
	Block  block.Entry
	Points map[uint16]float64
	Failed []uint16
}

func (in Recheck) apply(e *Engine) {
	summary, _ := score.DecodeSummary(in.Block.Grounds)
	if len(summary.Lists) == 0 && (len(in.Failed) > 0 || len(in.Points) == 0) {
		return // any list may have counted
	}

	listed := 0.0
	for _, points := range in.Points {
		listed += points
	}
	remaining := listed * e.opts.Scoring.ListingWeight()

	// Fewer points show that one of a list's return codes has ended, unless a peer has counted them by its own config.
	// If a stored rule has Times, its points include some for rejections, and so cannot be compared.
	isOwn := in.Block.Origin == e.opts.Node
	hasEnded := listed == 0 || isOwn && slices.ContainsFunc(summary.Rules, func(r score.SummaryRule) bool {
		return r.Rule == rules.DNSBLListed && r.Times == 0 && math.Round(remaining) < float64(r.Points)
	})
	for _, list := range summary.Lists {
		// A list that is no longer in dns.lists ends this node's own blocks, but says nothing about a peer's.
		points, hasAnswered := in.Points[list]
		if slices.Contains(in.Failed, list) || !hasAnswered && !isOwn {
			return
		}
		hasEnded = hasEnded || points == 0
	}
	if !hasEnded || remaining >= e.opts.Scoring.Block.Threshold/2 {
		return
	}

	if e.liftListing(in.Block.Prefix, endedListingReason) {
		e.opts.History.ResetMany([]netip.Prefix{in.Block.Prefix})
	}
}

// RejectedClient is the input for a client that the MTA has repeatedly rejected because a DNSBL lists it.
// The client is blocked regardless of its score.
type RejectedClient mtareject.Rejection

func (in RejectedClient) apply(e *Engine) {
	if e.activity(in.Source).IsKnown() {
		return // the client has had accepted mail or logins, so it is left to the MTA to reject it
	}

	// If a rejection in a trial mentions no DNSBL, only this confirmation may show that the client is still listed.
	event := maillog.Event{Kind: maillog.DNSBLReject, Source: in.Source, Time: in.Last, Count: 1}
	blocked := e.trialOf(&event)
	if blocked != nil && blocked.IsListing && e.opts.Trials.IsRunning(blocked.Client, maillog.ServiceMX, e.at.Now) {
		e.observeInTrial(blocked, &event)
	}

	// The rejections in a trial renew a block only if it would end before the next trial.
	current := e.opts.Table.Decide(singleAddress(in.Source), e.at.Now)
	if current.Until.After(e.at.Now.Add(block.DNSBLTrialInterval)) {
		return
	}

	v := e.newVerdict(e.sourceOf(in.Source), block.DNSBL, e.opts.Scoring.Block.Duration)
	v.List = dnsbl.ListNumber(in.List)
	v.Evidence = score.Evidence{Lists: in.Description, First: in.First, Last: in.Last}
	v.Evidence.Counts[maillog.DNSBLReject] = uint32(in.Sessions)
	e.decide(&v, in.Source, mayWaitForPTR)
}

// WildcardListing is the input for a prefix that a RejectedClient has blocked, on any node, because of a list that
// lists every address. It lifts the block, although this node ignores the blocks of a suspended list.
type WildcardListing netip.Prefix

func (in WildcardListing) apply(e *Engine) {
	const reason = "client of a DNSBL that has listed every address"
	e.storeLift(block.NewLift(netip.Prefix(in), block.DNSBL, block.ScopeNone, reason))
}

// EndedListing is the input for a prefix that a RejectedClient has blocked, on any node, and that its list no longer
// has. Like a WildcardListing, it lifts the block although this node ignores it.
type EndedListing netip.Prefix

func (in EndedListing) apply(e *Engine) {
	e.storeLift(block.NewLift(netip.Prefix(in), block.DNSBL, block.ScopeNone, endedListingReason))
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
