package web

import (
	"context"
	"fmt"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file presents the DNSBL, PTR, HELO and SPF checks of a blocked mail server.

// checkSender requests the checks for the block o from the agent, which has its own limits for them. ended is true if
// the agent has lifted the block as a result.
func (s *SenderServer) checkSender(ctx context.Context, t *language, token, domain string, o *control.OwnBlock) (rows []senderCheckRow, ended bool) {
	ctx, cancel := context.WithTimeout(ctx, senderAgentTimeout)
	defer cancel()
	var c control.SenderCheck
	if err := s.agent.Post(ctx, "/v1/own-block/check", control.CheckRequest{Token: token, Domain: domain}, &c); err != nil {
		c = control.SenderCheck{Incomplete: true}
	}
	return t.senderCheckRows(&c, o.Cause), c.Ended
}

// blockLiftedPage tells a sender that the block o was lifted because its DNSBL listing has ended.
func (t *language) blockLiftedPage(o *control.OwnBlock) senderPage {
	p := t.newBlockPage(&control.OwnBlock{Source: o.Source})
	p.Text = fmt.Sprintf(t.landing.blockEnded, control.ShortPrefix(o.Source)) + " " + p.Text
	return p
}

// senderCheckRow is one row in the table of a mail server's public reputation and DNS setup.
type senderCheckRow struct {
	Name, Text string
	Lists      []control.PublicList
}

func (r *senderCheckRow) plainText() string {
	text := r.Text
	for i, l := range r.Lists {
		if i > 0 {
			text += ", "
		}
		text += l.Name + " (" + l.URL + ")"
	}
	return control.Printable(text) // DNS names are untrusted, and the output goes to a terminal
}

// senderCheckRows converts the check results for a mail server to table rows. cause is the cause of its block.
func (t *language) senderCheckRows(c *control.SenderCheck, cause block.Cause) (rows []senderCheckRow) {
	f := t.landing
	add := func(name, text string, lists ...control.PublicList) {
		rows = append(rows, senderCheckRow{name, text, lists})
	}
	if c.Address.Is6() { // the rest of the page may name only the /64
		add(f.addressLabel, c.Address.String())
	}
	switch {
	case len(c.Lists) > 0 && c.OtherList:
		add(f.dnsblLabel, f.listedUnnamed+", ", c.Lists...)
	case len(c.Lists) > 0:
		add(f.dnsblLabel, "", c.Lists...)
	case c.OtherList:
		add(f.dnsblLabel, f.listedUnnamed)
	case c.Incomplete:
		add(f.dnsblLabel, f.listingUnknown)
	case !c.Asked || cause == block.Feed: // the checks do not cover the feed that lists the server
	case cause == block.DNSBL: // the listing may have ended, or be that of another address or of a peer's DNSBL
		add(f.dnsblLabel, f.noCurrentListing)
	default:
		add(f.dnsblLabel, f.notListed)
	}
	switch c.RDNS {
	case "verified":
		add(f.ptrLabel, c.Name)
	case "none":
		add(f.ptrLabel, f.ptrMissing)
	case "mismatch":
		add(f.ptrLabel, fmt.Sprintf(f.ptrMismatch, c.Name))
	}
	if c.Helo != "" && c.RDNS == "verified" && !strings.EqualFold(c.Helo, c.Name) {
		add(f.heloLabel, fmt.Sprintf(f.heloMismatch, c.Helo, c.Name))
	} else if c.Helo != "" {
		add(f.heloLabel, c.Helo)
	}
	switch c.SPF {
	case "pass":
		add(f.spfLabel, fmt.Sprintf(f.spfPass, c.Domain))
	case "fail", "softfail":
		add(f.spfLabel, fmt.Sprintf(f.spfFail, c.Domain))
	}
	if c.Tries {
		add(f.retryLabel, f.retriesDeliveryText)
	}
	return rows
}
