package pipeline

import (
	"slices"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
)

// MTARejectStatus adds to the status whether the MTA's rejections by each DNSBL cause blocks. It must run after
// DNSLists.Status, which adds the lists of dns.lists.
func (p *Pipeline) MTARejectStatus(s *control.Status, warnings map[string]string) {
	if s.DNS == nil {
		s.DNS = &control.DNS{Lists: []control.DNSList{}}
	}
	if p.opts.MTARejects.RejectsByUnknownLists() {
		warnings["unknown lists"] = "the mail server rejects clients by DNSBL, " +
			"but mxshield cannot tell which lists it uses and adds no blocks for them; " +
			"name each of them in the config, as in dns: {lists: [{zone: zen.spamhaus.org, confirm_only: true}]}"
	}

	for _, zone := range p.opts.MTARejects.Status() {
		isSameList := func(l control.DNSList) bool { return dnsbl.ZoneWithoutKey(l.Zone) == zone.Zone }
		i := slices.IndexFunc(s.DNS.Lists, isSameList)
		if i < 0 {
			i = len(s.DNS.Lists)
			s.DNS.Lists = append(s.DNS.Lists, listStatus(&zone.ZoneStatus))
			s.DNS.Lists[i].Refuses = true
		}

		list := &s.DNS.Lists[i]
		list.Blocks = zone.CanBlock
		if list.ConfirmOnly { // the tracker makes its queries
			list.Asked = zone.Queried
			list.Listed = zone.Listed
			list.Errors += zone.Errors
		}
		if list.Reason != "" {
			continue // it is suspended, and has a warning
		}

		list.Reason = zone.Reason
		list.Hint = zone.Hint
		if zone.IsFault {
			warnings["refusals "+zone.Zone] = "DNSBL " + zone.Zone + " is used by the mail server to reject clients, " +
				"but mxshield adds no blocks for it: " + zone.Reason + control.Parenthesize(zone.Hint)
		}
	}
}
