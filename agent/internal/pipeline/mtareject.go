package pipeline

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// OnMTAReject applies the policy to a source that the MTA rejects because of a DNSBL, after the listing has been
// confirmed.
func (p *Pipeline) OnMTAReject(r mtareject.Rejection) {
	defer p.opts.Panics.Recover("DNS answer", nil)
	now := time.Now()
	prefix := p.opts.Config.SourceOf(r.Source)
	v := score.Verdict{Prefix: prefix, Source: prefix, Cause: block.DNSBL, Scope: block.ScopeMX, Since: now, Until: now.Add(mtareject.BlockDuration), List: dnslist.ListNumber(r.List)}
	v.Evidence = score.Evidence{Lists: r.Description, First: r.First, Last: r.Last}
	v.Evidence.Counts[maillog.DNSBLReject] = uint32(r.Sessions)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.EvaluateLocked(&v, r.Source, now)
}

// MTARejectStatus adds the DNSBLs that the MTA uses for rejections to the status.
func (p *Pipeline) MTARejectStatus(s *control.Status, warnings map[string]string) {
	if !p.opts.MTARejects.Confirms() {
		return
	}
	if s.DNS == nil {
		s.DNS = &control.DNS{Lists: []control.DNSList{}}
	}
	if p.opts.MTARejects.RejectsByUnknownLists() {
		warnings["unknown lists"] = "the mail server rejects clients by DNSBL, but mxshield cannot tell which lists it uses and adds no blocks for them; copy the lists from its configuration to dns.lists"
	}
	for _, l := range p.opts.MTARejects.Status() {
		x := listStatus(&l.ZoneStatus)
		x.Refuses, x.Blocks, x.Reason = true, l.CanBlock, l.NoBlockReason
		if l.Problem != "" {
			x.Reason, x.Hint = l.Problem, l.Hint
			warnings["refusals "+l.Zone] = "DNSBL " + l.Zone + " is used by the mail server to reject clients, but mxshield adds no blocks for it: " + l.Problem + control.Parenthesize(l.Hint)
		}
		s.DNS.Lists = append(s.DNS.Lists, x)
	}
}
