package api

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/accounts"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/evidence"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/enforce/flood"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/enforce/probation"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/ops/abusereport"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// ExplainerOptions holds the dependencies of Explainer.
type ExplainerOptions struct {
	Block     config.Block
	Clustered bool // whether this node is a member of a cluster
	DryRun    bool

	Node       string
	State      *store.Writer
	Table      *block.Table
	Shield     *bpf.Shield // nil in dry-run mode
	Attachment *datapath.Attachment
	Ports      *datapath.Ports
	History    *history.History
	Evidence   *evidence.Reader
	Inputs     *inputs.Logs
	Cluster    *cluster.Cluster
	Resolver   *resolve.Resolver
	Lists      *pipeline.DNSLists
	MTARejects *mtareject.Tracker
	Names      *allowlist.DNSEntries
	MXs        *allowlist.OwnMXs
	Preaccept  *preaccept.Checker // nil unless dns.before_accept is set
	Floods     flood.PortGroups   // nil if limits.flood is off
	Engine     *engine.Engine
	Probation  *probation.Listener // nil if this node gives no trials
	Reporter   *abusereport.Reporter
	Page       *responder.Page // nil unless blocked_page is set
	Networks   *Networks
	Accounts   *dispatch.AccountMonitor
	Logins     *accounts.Tracker
	HashLogin  func(login string) accounts.LoginHash // nil without a cluster
}

// Explainer serves `mxshieldctl why`, `mxshieldctl lookup` and helpdesk queries.
type Explainer struct{ opts ExplainerOptions }

// NewExplainer returns a new Explainer that uses the dependencies in o.
func NewExplainer(o ExplainerOptions) *Explainer { return &Explainer{o} }

// Why returns the decision for an address or prefix, with its evidence and a readable explanation.
func (h *Explainer) Why(p netip.Prefix) (control.Why, error) {
	now := time.Now()
	w := control.Why{
		Prefix:   p,
		Now:      now.UTC(),
		Decision: h.opts.Table.Decide(p, now),
		Entries:  h.opts.Table.CoveringEntries(p),
	}
	w.Decision.Until = w.Decision.Until.UTC()
	w.Owner = h.opts.Networks.lookupOwner(p.Addr())
	if by := w.Decision.By; by != nil && by.Kind == block.Block {
		w.Drops = datapath.DropCount(h.opts.Shield, by.Prefix)
		w.Evidence, w.Grounds = h.opts.Evidence.ForEntry(by), h.opts.Evidence.ExplainBlock(by, p.Addr())
	}
	history, err := h.opts.State.History(p, 20)
	if err != nil {
		w.Warnings = append(w.Warnings, "cannot read the block history: "+err.Error())
	}
	w.History = history
	h.addScoreDetails(&w, p, now)
	if p.Bits() >= h.opts.Block.SourceOf(p.Addr()).Bits() {
		w.Activity = activityOf(h.opts.History, p.Addr(), now)
	}
	w.Before = h.opts.Preaccept.Explain(p)
	w.NoWait = h.opts.Floods.ExplainKnownSender(p.Addr())
	if !w.Decision.Drop && w.NoWait == "" {
		w.Waits = h.opts.Floods.ExplainDelay(p.Addr())
	}
	w.Ports = h.opts.Ports.BlockedPorts(&w.Decision)
	if w.Decision.Drop {
		h.addEnforcement(&w, now)
	}

	rejection := ""
	if p.Bits() >= h.opts.Block.SourceOf(p.Addr()).Bits() {
		rejection = h.opts.MTARejects.DescribeRejection(p.Addr())
	}
	w.Words = DescribeDecision(&w, h.opts.Node, rejection, now)
	w.Lists = h.opts.Lists.Describe(p.Addr())
	if w.Lists != "" && rejection != "" {
		w.Lists += "; "
	}
	w.Lists += rejection

	if !p.IsSingleIP() {
		inside, n := h.opts.Table.Inside(p, 5, now)
		w.Entries = append(w.Entries, inside...)
		if n > 0 {
			w.Words = fmt.Sprintf("%s contains %s (see `mxshieldctl list %s`). As a whole, %s", p, hint.Count(n, "block", "blocks"), p, w.Words)
		}
	}
	w.Warnings = append(w.Warnings, h.opts.Ports.UnfilteredWarnings(w.Ports)...)
	if w.Decision.Unenforced != "" {
		w.Warnings = append(w.Warnings, "this is not yet enforced by the eBPF filter: "+w.Decision.Unenforced)
	}
	if w.Decision.Drop {
		h.addProbation(&w, now)
		if p.Bits() >= h.opts.Block.SourceOf(p.Addr()).Bits() {
			w.Page = h.opts.Page.Link(p.Addr(), w.Decision.Until)
		}
		everywhere := ""
		if h.opts.Clustered {
			everywhere = " on all nodes"
		}
		w.Unblock = "run `mxshieldctl unblock " + control.ShortPrefix(p) + "` to end the block immediately" + everywhere + ", reset the score to 0 and start a 1h grace period without automatic blocks (see --hold)"
	}
	return w, nil
}

// addEnforcement adds to w which nodes enforce its block, if not all of them do.
func (h *Explainer) addEnforcement(w *control.Why, now time.Time) {
	if by := w.Decision.By; h.opts.Clustered && by.Cause != block.Feed && !by.Local {
		isInReplicationLog := func(e block.Entry) bool { return e.Seq != 0 }
		w.Unshared = !slices.ContainsFunc(h.opts.Table.CoveringBlocks(w.Prefix, now), isInReplicationLog)
	}

	w.PassReason = control.PassReason(h.opts.Attachment.OffMarker() != nil, h.opts.DryRun)
	if w.PassReason == "" {
		return
	}
	w.EnforcedBy = enforcingPeers(h.opts.Table, h.opts.Cluster, w.Prefix, now)
	if len(w.EnforcedBy) > 0 {
		w.PassReason += ", but they are dropped on " + control.SummarizeNames(w.EnforcedBy)
	}
	w.Warnings = append(w.Warnings, w.PassReason)
}

// enforcingPeers returns the peers that enforce a block of p.
func enforcingPeers(table *block.Table, peers *cluster.Cluster, p netip.Prefix, now time.Time) []string {
	isShared := func(e block.Entry) bool {
		// Peers ignore automatic blocks of networks.
		isNetwork := e.Automatic() && e.Prefix.Bits() < block.SourceOf(e.Prefix.Addr(), block.SourceBits6).Bits()
		isReplicated := e.Seq != 0 && block.ListEpoch(e.Epoch) != block.ListEpoch(0)
		hasEndedOnPeers := e.List != 0 && !e.UntilWithoutTrials().After(now)
		return isReplicated && !isNetwork && !hasEndedOnPeers
	}
	if !slices.ContainsFunc(table.CoveringBlocks(p, now), isShared) {
		return nil
	}
	return peers.EnforcingPeers()
}

// addScoreDetails adds the score and evidence for p to the response w.
func (h *Explainer) addScoreDetails(w *control.Why, p netip.Prefix, now time.Time) {
	source := h.opts.Block.SourceOf(p.Addr())
	if a := h.opts.History.Standing(p.Addr(), now); a.IsScored {
		w.Known = evidence.ForAPI(source, &a.Evidence, h.opts.History.Samples(h.opts.Block.SourceOf(p.Addr())))
		c := w.Decision.Clear
		if e := w.Evidence; e != nil && (c == nil || !c.IsDelisting()) && e.Last.Equal(w.Known.Last) && maps.Equal(e.Counts, w.Known.Counts) {
			w.Known = nil // nothing happened since the block, so the Known field would duplicate the Evidence field
		} else if w.Known.Score == 0 && w.Known.Accepted == 0 && len(w.Known.Counts) == 0 {
			w.Known = nil // the score was reset by an unblock
		}
		if a.ExemptReason != "" {
			w.Warnings = append(w.Warnings, "exempt from automatic blocks: "+a.ExemptReason)
		}
	}
}

// DescribeDecision returns the decision and its consequences as text that helpdesk staff can read to a customer. The
// rejection is a clause about why the mail server itself rejects the client, or "".
func DescribeDecision(w *control.Why, node, rejection string, now time.Time) string {
	d := &w.Decision
	subject := control.ShortPrefix(w.Prefix)
	on := func(e *block.Entry) string {
		if e.Origin == node {
			return ""
		}
		return fmt.Sprintf(" on node %.64s", e.Origin)
	}
	seeMTALog := ". If its mail is being rejected, check the mail server's log"
	if rejection != "" {
		seeMTALog = "; however, " + rejection
	}

	if w.Waits != "" {
		return fmt.Sprintf("%s %s. It will retry automatically. To admit it immediately, run: mxshieldctl allow add %s --for 1d", subject, w.Waits, subject)
	}
	switch d.Rule {
	case block.RuleBlock, block.RuleManualBlock:
		return w.DescribeBlock(now) + blockCaveats(w, node)
	case block.RuleNever, block.RuleConfig:
		return fmt.Sprintf("%s is never blocked: %s (%s)%s", subject, d.Never.Rule, d.Never.Prefix, seeMTALog)
	case block.RuleSender:
		exemption := "exempt because of " + d.Never.Rule
		if config.IsDNSAllow(d.Never.Rule) {
			exemption = "allowlisted by " + d.Never.Rule
		}
		if why := describeOffence(w); why != "" {
			return fmt.Sprintf("%s would be blocked because %s, but it is %s (%s)%s", subject, why, exemption, d.Never.Prefix, seeMTALog)
		}
		return fmt.Sprintf("%s is not blocked: %s (%s)%s", subject, exemption, d.Never.Prefix, seeMTALog)
	case block.RuleManualAllow:
		by := "it has"
		if d.By.Prefix != w.Prefix {
			by = control.ShortPrefix(d.By.Prefix) + " has"
		}
		return fmt.Sprintf("%s is not blocked: %s been allowlisted%s since %s%s", subject, by, on(d.By), control.FormatClock(d.By.Since, now), deliveryNoticeOrDefault(d, now, seeMTALog))
	case block.RuleCleared:
		if d.Clear.IsDelisting() {
			return fmt.Sprintf("%s is not blocked: its block was lifted%s %s%s",
				subject, on(d.Clear), control.DescribeLift(d.Clear, now), deliveryNoticeOrDefault(d, now, seeMTALog))
		}
		hold := ""
		if d.Clear.Until.Sub(now) > time.Second { // the end is rounded up to a whole second
			hold = " and is exempt from automatic blocks until " + control.FormatClock(d.Clear.Until, now)
		}
		return fmt.Sprintf("%s is not blocked: it was unblocked%s at %s%s%s", subject, on(d.Clear), control.FormatClock(d.Clear.Since, now), hold, deliveryNoticeOrDefault(d, now, seeMTALog))
	}

	known := ""
	if w.Known != nil {
		known = fmt.Sprintf(": its score is %.0f and the threshold is %.0f (%s)", w.Known.Score, w.Known.Threshold, w.Known.Words)
	} else if rejection == "" {
		known = ": there is no evidence against it"
	}
	return fmt.Sprintf("%s is not blocked%s%s", subject, known, seeMTALog)
}

// deliveryNoticeOrDefault returns a sentence about when deferred mail will arrive if the sender was recently unblocked
// or allowlisted. Otherwise it returns fallback.
func deliveryNoticeOrDefault(d *block.Decision, now time.Time, fallback string) string {
	if control.RecentUnblockTime(d, now).IsZero() {
		return fallback
	}
	return ". " + strings.TrimSuffix(control.RetryNotice, ".")
}

// describeOffence returns the reason why an allowlisted source would otherwise be blocked, or "" if there is none.
func describeOffence(w *control.Why) string {
	switch {
	case w.BlockReason() != "":
		return w.BlockReason()
	case w.Known != nil && w.Known.Score >= w.Known.Threshold:
		return "its score has reached the threshold (" + w.Known.Words + ")"
	}
	return ""
}

// blockCaveats returns additional notes about a block: which ports stay open, where it applies, and which host has more
// details.
func blockCaveats(w *control.Why, node string) (words string) {
	d := &w.Decision
	if d.Never != nil && d.Never.Ports != 0 {
		words = "; the other ports remain open to it because of " + d.Never.Rule
	}
	switch by := d.By; {
	case by.Local:
		words += "; the block applies only to this node and is lifted when the DNSBL listing ends"
	case w.Unshared:
		words += "; the block applies only to this node (cluster.share_blocks: false)"
	case by.Automatic() && by.Origin != node && w.Grounds == nil:
		words += fmt.Sprintf("; for details, run `mxshieldctl why` on node %.64s (an older release created or forwarded this block)", by.Origin)
	}
	if w.PassReason != "" {
		words += "; " + w.PassReason
	}
	return words
}
