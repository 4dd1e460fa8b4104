package engine

import (
	"hash/maphash"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A block for the points of dns.lists gives an unknown client trials only if the mail server has also rejected it.
// Otherwise the server may not use these lists, and would accept spam in each trial. The DNS answer races with the
// client's first session, so the rejection may be logged before or after the block. In both cases it is recorded in the
// block's summary, which is stored and replicated.

// These constants limit Engine.rejectedAt.
const (
	maxRejectedSources = 32_768
	maxRejectionAge    = 24 * time.Hour
)

// rejectsMail reports whether an event is a permanent rejection of mail on an MX port. postscreen's rank line counts,
// because the block keeps the client from getting as far as the reply.
func rejectsMail(event *maillog.Event) bool {
	switch event.Kind {
	case maillog.Greylisted, maillog.RateLimit, maillog.TooManyErrors:
		return false
	}

	isRejection := event.Kind.Info().Rejection != "" || event.Fault == maillog.ClientFault
	return isRejection && !event.Temporary && event.Service() == maillog.ServiceMX
}

// recordRejection records an event if it rejects mail.
func (e *Engine) recordRejection(event *maillog.Event) {
	if !rejectsMail(event) || e.isOld(event) {
		return
	}

	source := e.sourceHash(event.Source)
	if last, _ := e.rejectedAt.Get(source); last == e.at.Now.Unix() {
		return // saves a search of the block table for each line of a flood
	}
	e.rejectedAt.Put(source, e.at.Now.Unix(), maxRejectedSources)

	for _, b := range e.opts.Table.CoveringBlocks(singleAddress(event.Source), e.at.Now) {
		if NeedsRecheck(&b) && b.Origin == e.opts.Node {
			e.markRejected(b)
		}
	}
}

// markRejected adds a rejection to the summary of one of this node's blocks.
func (e *Engine) markRejected(b block.Entry) {
	summary, _ := score.DecodeSummary(b.Grounds)
	if summary.WasRejected || summary.Points == 0 { // the summary of a network cannot hold it
		return
	}

	summary.WasRejected = true
	b.Grounds = summary.Encode()
	_, _ = e.opts.Table.Apply(b, e.at.Now) // if the table rejects the update, the next rejection repeats it
}

func (e *Engine) sourceHash(a netip.Addr) uint64 {
	return maphash.Comparable(e.storms.seed, e.sourceOf(a))
}

// wasRejected reports whether this host has recently rejected a client, or one of its blocks shows a rejection.
func (e *Engine) wasRejected(a netip.Addr, now time.Time) bool {
	at, _ := e.rejectedAt.Get(e.sourceHash(a))
	if now.Sub(time.Unix(at, 0)) < maxRejectionAge {
		return true
	}
	return slices.ContainsFunc(e.opts.Table.CoveringBlocks(singleAddress(a), now), showsRejection)
}

// showsRejection reports whether a block shows that a mail server has rejected its client. Points for spam show that
// too, because the summary of a stored or relayed block may lack WasRejected.
func showsRejection(b block.Entry) bool {
	summary, _ := score.DecodeSummary(b.Grounds)
	hasSpam := slices.ContainsFunc(summary.Rules, func(r score.SummaryRule) bool { return r.Rule == rules.Spam })
	return b.IsForListing() || summary.WasRejected || hasSpam
}
