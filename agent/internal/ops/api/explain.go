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

	History  *history.History
	Evidence *evidence.Reader
	Inputs   *inputs.Logs
	Cluster  *cluster.Cluster

	Resolver   *resolve.Resolver
	Lists      *pipeline.DNSLists
	MTARejects *mtareject.Tracker
	Names      *allowlist.DNSEntries
	MXs        *allowlist.OwnMXs

	Preaccept *preaccept.Checker // nil unless dns.before_accept is set
	Floods    flood.PortGroups   // nil if limits.flood is off
	Engine    *engine.Engine
	Probation *probation.Listener // nil if this node gives no trials

	Reporter  *abusereport.Reporter
	Page      *responder.Page // nil unless blocked_page is set
	Networks  *Networks
	Accounts  *dispatch.AccountMonitor
	Logins    *accounts.Tracker
	HashLogin func(login string) accounts.LoginHash // nil without a cluster
}

// Explainer serves `mxshieldctl why`, `mxshieldctl lookup` and helpdesk queries.
type Explainer struct{ opts ExplainerOptions }

// NewExplainer returns a new Explainer that uses the dependencies in o.
func NewExplainer(o ExplainerOptions) *Explainer { return &Explainer{o} }

// These are the maximum numbers of audit records, and of blocks within a network, that Why returns.
const (
	maxWhyHistory = 20
	maxWhyInside  = 5
)

// Why returns the decision for an address or prefix, with its evidence and a readable explanation.
func (h *Explainer) Why(p netip.Prefix) (control.Why, error) {
	now := time.Now()
	addr := p.Addr()
	isClient := !isNetwork(&h.opts.Block, p)
	w := control.Why{
		Prefix:   p,
		Now:      now.UTC(),
		Decision: h.opts.Table.Decide(p, now),
		Entries:  h.opts.Table.CoveringEntries(p),
		Owner:    h.opts.Networks.lookupOwner(addr),
	}
	w.Decision.Until = w.Decision.Until.UTC()

	// Add what the client has done.
	h.addEvidence(&w)
	h.addScoreDetails(&w, now)
	if isClient {
		w.Activity = activityOf(h.opts.History, addr, now)
	}

	// Add what happens to its connections.
	w.Before = h.opts.Preaccept.Explain(p)
	w.NoWait = h.opts.Floods.ExplainKnownSender(addr)
	if !w.Decision.Drop && w.NoWait == "" {
		w.Waits = h.opts.Floods.ExplainDelay(addr)
	}
	w.Ports = h.opts.Ports.BlockedPorts(&w.Decision)
	if w.Decision.Drop {
		h.addEnforcement(&w, now)
	}
	w.Warnings = append(w.Warnings, h.opts.Ports.UnfilteredWarnings(w.Ports)...)
	if w.Decision.Unenforced != "" {
		w.Warnings = append(w.Warnings, "this is not yet enforced by the eBPF filter: "+w.Decision.Unenforced)
	}

	h.addSummary(&w, isClient, now)

	// Add the ways in which a block can end early.
	if w.Decision.Drop {
		h.addProbation(&w, now)
		if isClient {
			w.Page = h.opts.Page.Link(addr, w.Decision.Until)
		}
		w.Unblock = h.describeUnblock(p)
	}
	return w, nil
}

// addEvidence adds the evidence for the block in w, if there is one, and the audit trail of the prefix.
func (h *Explainer) addEvidence(w *control.Why) {
	if by := w.Decision.By; by != nil && by.Kind == block.Block {
		w.Drops = datapath.DropCount(h.opts.Shield, by.Prefix)
		w.Evidence = h.opts.Evidence.ForEntry(by)
		w.Grounds = h.opts.Evidence.ExplainBlock(by, w.Prefix.Addr())
	}

	var err error
	w.History, err = h.opts.State.History(w.Prefix, maxWhyHistory)
	if err != nil {
		w.Warnings = append(w.Warnings, "cannot read the block history: "+err.Error())
	}
}

// addSummary describes the decision in w and the DNSBL results as text. For a range, it also adds the blocks within it.
func (h *Explainer) addSummary(w *control.Why, isClient bool, now time.Time) {
	p := w.Prefix
	rejection := ""
	if isClient {
		rejection = h.opts.MTARejects.DescribeRejection(p.Addr())
	}
	w.Words = DescribeDecision(w, h.opts.Node, rejection, now)

	w.Lists = h.opts.Lists.Describe(p.Addr())
	if w.Lists != "" && rejection != "" {
		w.Lists += "; "
	}
	w.Lists += rejection

	if p.IsSingleIP() {
		return
	}
	inside, n := h.opts.Table.Inside(p, maxWhyInside, now)
	w.Entries = append(w.Entries, inside...)
	if n > 0 {
		w.Words = fmt.Sprintf("%s contains %s (see `mxshieldctl list %s`). As a whole, %s",
			p, hint.Count(n, "block", "blocks"), p, w.Words)
	}
}

// describeUnblock tells how to unblock p, and what that does.
func (h *Explainer) describeUnblock(p netip.Prefix) string {
	text := "run `mxshieldctl unblock " + control.ShortPrefix(p) + "` to end the block immediately"
	if h.opts.Clustered {
		text += " on all nodes"
	}
	return text + ", reset the score to 0 and start a 1h grace period without automatic blocks (see --hold)"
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

// addScoreDetails adds the client's current score and its evidence to w.
func (h *Explainer) addScoreDetails(w *control.Why, now time.Time) {
	standing := h.opts.History.Standing(w.Prefix.Addr(), now)
	if !standing.IsScored {
		return
	}
	if standing.ExemptReason != "" {
		w.Warnings = append(w.Warnings, "exempt from automatic blocks: "+standing.ExemptReason)
	}

	source := h.opts.Block.SourceOf(w.Prefix.Addr())
	current := evidence.ForAPI(source, &standing.Evidence, h.opts.History.Samples(source))

	// Omit a score that an unblock has reset, and one that would repeat the evidence of a block that was not lifted.
	wasReset := current.Score == 0 && current.Accepted == 0 && len(current.Counts) == 0
	wasLifted := w.Decision.Clear != nil && w.Decision.Clear.IsDelisting()
	isRepeat := !wasLifted && isSameEvidence(w.Evidence, current)
	if !wasReset && !isRepeat {
		w.Known = current
	}
}

// isSameEvidence reports whether the client has done nothing since the earlier evidence, which may be nil.
func isSameEvidence(earlier, current *control.Evidence) bool {
	return earlier != nil && earlier.Last.Equal(current.Last) && maps.Equal(earlier.Counts, current.Counts)
}

// DescribeDecision returns the decision and its consequences as text that helpdesk staff can read to a customer. The
// rejection is a clause about why the mail server itself rejects the client, or "".
func DescribeDecision(w *control.Why, node, rejection string, now time.Time) string {
	subject := control.ShortPrefix(w.Prefix)
	if w.Waits != "" {
		return fmt.Sprintf("%s %s. It will retry automatically. "+
			"To admit it immediately, run: mxshieldctl allow add %s --for 1d", subject, w.Waits, subject)
	}

	advice := ". If its mail is being rejected, check the mail server's log"
	if rejection != "" {
		advice = "; however, " + rejection
	}

	d := &w.Decision
	switch d.Rule {
	case block.RuleBlock, block.RuleManualBlock:
		return w.DescribeBlock(now) + blockCaveats(w, node)
	case block.RuleNever, block.RuleConfig:
		return fmt.Sprintf("%s is never blocked: %s (%s)%s", subject, d.Never.Rule, d.Never.Prefix, advice)
	case block.RuleSender:
		return subject + describeExemption(w) + advice
	case block.RuleManualAllow, block.RuleCleared:
		if !control.RecentUnblockTime(d, now).IsZero() {
			advice = ". " + strings.TrimSuffix(control.RetryNotice, ".")
		}
		return subject + " is not blocked: " + describeRelease(w, node, now) + advice
	}

	score := ""
	if known := w.Known; known != nil {
		score = fmt.Sprintf(": its score is %.0f and the threshold is %.0f (%s)",
			known.Score, known.Threshold, known.Words)
	} else if rejection == "" {
		score = ": there is no evidence against it"
	}
	return subject + " is not blocked" + score + advice
}

// describeExemption returns the predicate of a sentence about a client that is exempt as a legitimate sender.
func describeExemption(w *control.Why) string {
	never := w.Decision.Never
	exemption := "exempt because of"
	if config.IsDNSAllow(never.Rule) {
		exemption = "allowlisted by"
	}
	exemption += fmt.Sprintf(" %s (%s)", never.Rule, never.Prefix)

	if offence := describeOffence(w); offence != "" {
		return " would be blocked because " + offence + ", but it is " + exemption
	}
	return " is not blocked: " + exemption
}

// describeRelease returns a clause about when and where a client was allowlisted or unblocked.
func describeRelease(w *control.Why, node string, now time.Time) string {
	d := &w.Decision
	where := func(e *block.Entry) string {
		if e.Origin == node {
			return ""
		}
		return fmt.Sprintf(" on node %.64s", e.Origin)
	}

	if d.Rule == block.RuleManualAllow {
		subject := "it"
		if d.By.Prefix != w.Prefix {
			subject = control.ShortPrefix(d.By.Prefix)
		}
		return subject + " has been allowlisted" + where(d.By) + " since " + control.FormatClock(d.By.Since, now)
	}
	if d.Clear.IsDelisting() {
		return "its block was lifted" + where(d.Clear) + " " + control.DescribeLift(d.Clear, now)
	}

	text := "it was unblocked" + where(d.Clear) + " at " + control.FormatClock(d.Clear.Since, now)
	if d.Clear.Until.Sub(now) > time.Second { // the end is rounded up to a whole second
		text += " and is exempt from automatic blocks until " + control.FormatClock(d.Clear.Until, now)
	}
	return text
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
		words += fmt.Sprintf("; for details, run `mxshieldctl why` on node %.64s "+
			"(an older release created or forwarded this block)", by.Origin)
	}

	if w.PassReason != "" {
		words += "; " + w.PassReason
	}
	return words
}
