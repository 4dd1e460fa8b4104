package api

import (
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/enforce/flood"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/enforce/probation"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/ops/abusereport"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// ExplainerOptions holds the dependencies of Explainer.
type ExplainerOptions struct {
	Config     *config.Config
	Node       string
	State      *store.Writer
	Table      *block.Table
	Shield     *bpf.Shield // nil in a dry run
	Attachment *datapath.Attachment
	Ports      *datapath.Ports
	Pipeline   *pipeline.Pipeline
	Inputs     *inputs.Logs
	Cluster    *cluster.Cluster
	Resolver   *resolve.Resolver
	Lists      *pipeline.DNSLists
	MTARejects *mtareject.Tracker // nil if dns.lists is set
	Names      *allowlist.Names
	MXs        *allowlist.OwnMXs
	Preaccept  *preaccept.Checker // nil without dns.before_accept
	Floods     flood.PortGroups   // nil without limits.flood
	Probation  *probation.Tracker // nil in a dry run
	Reporter   *abusereport.Reporter
	Page       *responder.Page // nil without blocked_page
	Networks   *Networks
}

// Explainer answers why, lookup and helpdesk questions.
type Explainer struct{ o ExplainerOptions }

// NewExplainer returns a handler that uses the components in o.
func NewExplainer(o ExplainerOptions) *Explainer { return &Explainer{o} }

// Why explains the decision about an address or prefix in words.
func (h *Explainer) Why(p netip.Prefix) (control.Why, error) {
	now := time.Now()
	w := control.Why{Prefix: p, Now: now.UTC(), Decision: h.o.Table.Decide(p, now), Entries: h.o.Table.About(p)}
	w.Decision.Until = w.Decision.Until.UTC()
	w.Owner = h.o.Networks.owner(p.Addr())
	if by := w.Decision.By; by != nil && by.Kind == block.Block {
		w.Drops = datapath.DropsOf(h.o.Shield, by.Prefix)
		w.Evidence, w.Grounds = h.o.Pipeline.EvidenceFor(by), h.o.Pipeline.Grounds(by, p.Addr())
	}
	history, err := h.o.State.History(p, 20)
	if err != nil {
		w.Warnings = append(w.Warnings, "the history cannot be read: "+err.Error())
	}
	for _, a := range history {
		w.History = append(w.History, control.Audit(a))
	}
	off := h.scoreOf(&w, p, now)
	w.Before = h.o.Preaccept.Why(p)
	if w.NoWait = h.o.Floods.WhyKnown(p.Addr()); !w.Decision.Drop && w.NoWait == "" {
		w.Waits = h.o.Floods.Why(p.Addr())
	}
	w.Ports = h.o.Ports.Closed(&w.Decision)
	w.Words = WhyWords(&w, h.o.Node, now)
	w.Lists = h.o.Lists.Why(p.Addr())
	if h.o.MTARejects != nil {
		w.Lists = strings.TrimPrefix(w.Lists+"; "+h.o.MTARejects.Why(p.Addr()), "; ")
		w.Lists = strings.TrimSuffix(w.Lists, "; ")
	}
	if !p.IsSingleIP() {
		inside, n := h.o.Table.Inside(p, 5, now)
		w.Entries = append(w.Entries, inside...)
		if n > 0 {
			w.Words = fmt.Sprintf("%s inside %s (mxshieldctl list %s); the rest of it: %s", hint.Count(n, "block stands", "blocks stand"), p, p, w.Words)
		}
	}
	if w.Decision.Unenforced != "" {
		w.Warnings = append(w.Warnings, "the kernel does not have this yet: "+w.Decision.Unenforced)
	}
	if w.Decision.Drop {
		w.Passes(off != nil, h.o.Config.DryRun)
		if by := w.Decision.By; by != nil {
			w.Parole = h.o.Probation.Words(by.Prefix, now)
		}
		if p.Bits() >= h.o.Config.SourceOf(p.Addr()).Bits() {
			w.Page = h.o.Page.Link(p.Addr(), w.Decision.Until)
		}
		everywhere := ""
		if h.o.Config.Cluster != nil {
			everywhere = " on all hosts"
		}
		w.Unblock = "mxshieldctl unblock " + control.ShortPrefix(p) + ": its packets pass at once" + everywhere + ", its score starts at 0, and no automatic block is made for an hour (--hold)"
	}
	return w, nil
}

// scoreOf adds to w what the score knows about p. It returns who switched the shield off, or nil if it is on.
func (h *Explainer) scoreOf(w *control.Why, p netip.Prefix, now time.Time) *control.Marker {
	source := h.o.Config.SourceOf(p.Addr())
	if a, ok := h.o.Pipeline.Lookup(p.Addr(), now); ok {
		w.Known = policy.Evidence(source, &a.Evidence, h.o.Pipeline.SampleLines(p.Addr()))
		c := w.Decision.Clear
		if e := w.Evidence; e != nil && (c == nil || !c.OwnWish()) && e.Last.Equal(w.Known.Last) && maps.Equal(e.Counts, w.Known.Counts) {
			w.Known = nil // nothing has happened since the block, so the evidence is the same
		} else if w.Known.Score == 0 && w.Known.Accepted == 0 && len(w.Known.Counts) == 0 {
			w.Known = nil // the score was reset by an unblock
		}
		if a.Spared != "" {
			w.Warnings = append(w.Warnings, "no automatic block is made: "+a.Spared)
		}
	}
	if by := w.Decision.By; w.Decision.Drop && by != nil {
		w.Shortened = h.shortened(by)
	}
	return h.o.Attachment.Off()
}

// shortened explains an automatic block that a new installation has limited, and returns "" for any other entry.
func (h *Explainer) shortened(e *block.Entry) string {
	made := e.Stamp.Time()
	limited := (e.Until.Sub(made)-score.NewInstallFor).Abs() < time.Minute && h.o.Config.Block.For > score.NewInstallFor
	if !e.Automatic() || e.Local || e.List != 0 || e.Cause == block.Feed || !limited {
		return ""
	}
	if e.Origin != h.o.Node {
		return fmt.Sprintf("host %.64s blocked it for %s, as a new installation does: `mxshieldctl status` there shows its settings", e.Origin, control.Brief(score.NewInstallFor))
	}
	if n := pipeline.NewInstallation(h.o.Pipeline.Installed(), made); n != nil {
		return n.String()
	}
	return ""
}

// WhyWords returns the decision as a sentence that a helpdesk can read out, and what follows from it.
func WhyWords(w *control.Why, node string, now time.Time) string {
	d, who := &w.Decision, control.ShortPrefix(w.Prefix)
	on := func(e *block.Entry) string {
		if e.Origin == node {
			return ""
		}
		return fmt.Sprintf(" on host %.64s", e.Origin)
	}
	const notUs = ". If its mail is refused, the mail server does that, and its log says why"
	if w.Waits != "" {
		return fmt.Sprintf("%s %s. Its server tries again by itself. To let it in at once: mxshieldctl allow add %s --for 1d", who, w.Waits, who)
	}
	switch d.Rule {
	case block.RuleBlock, block.RuleManualBlock:
		return w.Blocked(now) + besides(w, node)
	case block.RuleNever, block.RuleConfig:
		return fmt.Sprintf("%s is never blocked: %s (%s)%s", who, d.Never.Rule, d.Never.Prefix, notUs)
	case block.RuleSender:
		if why := offending(w); why != "" {
			return fmt.Sprintf("%s would be blocked because %s, but it is allowed by %s (%s)%s", who, why, d.Never.Rule, d.Never.Prefix, notUs)
		}
		return fmt.Sprintf("%s is not blocked: allowed by %s (%s)%s", who, d.Never.Rule, d.Never.Prefix, notUs)
	case block.RuleManualAllow:
		by := "it is"
		if d.By.Prefix != w.Prefix {
			by = control.ShortPrefix(d.By.Prefix) + " is"
		}
		return fmt.Sprintf("%s is not blocked: %s allowed%s since %s%s", who, by, on(d.By), control.Clock(d.By.Since, now), afterLetIn(d, now, notUs))
	case block.RuleCleared:
		hold := ""
		if d.Clear.Until.After(now) {
			hold = ", and will not be blocked automatically before " + control.Clock(d.Clear.Until, now)
		}
		return fmt.Sprintf("%s is not blocked any more: it was unblocked%s at %s%s%s", who, on(d.Clear), control.Clock(d.Clear.Since, now), hold, afterLetIn(d, now, notUs))
	}
	known := "nothing is known against it"
	if w.Known != nil {
		known = fmt.Sprintf("it has %.0f of the %.0f points that block it (%s)", w.Known.Score, w.Known.Threshold, w.Known.Words)
	}
	return fmt.Sprintf("%s is not blocked: %s%s", who, known, notUs)
}

// afterLetIn says when mail comes that was refused before its sender was let in, or otherwise what else there is to know.
func afterLetIn(d *block.Decision, now time.Time, otherwise string) string {
	if control.LetIn(d, now).IsZero() {
		return otherwise
	}
	return ". " + strings.TrimSuffix(control.NextTry, ".")
}

// offending says what a source does that is allowed all the same, or "".
func offending(w *control.Why) string {
	switch {
	case w.Because() != "":
		return w.Because()
	case w.Known != nil && w.Known.Score >= w.Known.Threshold:
		return "of " + w.Known.Words
	}
	return ""
}

// besides says what else matters of a block: the ports that stay open, and on which host to ask for more.
func besides(w *control.Why, node string) (words string) {
	d := &w.Decision
	if d.Never != nil && d.Never.Ports != 0 {
		words = "; the other ports stay open to it because of " + d.Never.Rule
	}
	switch by := d.By; {
	case by.Local:
		words += "; this is for this host only, and ends with the listing"
	case by.Automatic() && by.Origin != node && w.Grounds == nil:
		words += fmt.Sprintf("; an older release made this block or passed it on, so only host %.64s knows more: ask `mxshieldctl why` there", by.Origin)
	}
	return words
}
