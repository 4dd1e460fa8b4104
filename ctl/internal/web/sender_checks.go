package web

import (
	"context"
	"fmt"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file presents the DNSBL, PTR, HELO and SPF checks of a blocked mail server.

// checkSender requests the checks for a block from the agent, which has its own limits for them. ended is true if
// the agent has lifted the block as a result.
func (s *SenderServer) checkSender(
	ctx context.Context, lang *language, token, domain string, own *control.OwnBlock,
) (rows []senderCheckRow, ended bool) {
	req := control.CheckRequest{Token: token, Domain: domain}
	var check control.SenderCheck
	if err := s.agent.Post(ctx, "/v1/own-block/check", req, &check); err != nil {
		check = control.SenderCheck{Incomplete: true}
	}
	return lang.senderCheckRows(&check, own.Cause), check.Ended
}

// blockLiftedPage tells a sender that its block was lifted because its DNSBL listing has ended.
func (l *language) blockLiftedPage(own *control.OwnBlock) senderPage {
	page := l.newBlockPage(&control.OwnBlock{Source: own.Source})
	page.Text = fmt.Sprintf(l.landing.blockEnded, control.ShortPrefix(own.Source)) + " " + page.Text
	return page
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
func (l *language) senderCheckRows(check *control.SenderCheck, cause block.Cause) (rows []senderCheckRow) {
	texts := l.landing
	add := func(name, text string, lists ...control.PublicList) {
		rows = append(rows, senderCheckRow{name, text, lists})
	}

	if check.Address.Is6() { // the rest of the page may name only the /64
		add(texts.addressLabel, check.Address.String())
	}

	switch {
	case len(check.Lists) > 0 && check.OtherList:
		add(texts.dnsblLabel, texts.listedUnnamed+", ", check.Lists...)
	case len(check.Lists) > 0:
		add(texts.dnsblLabel, "", check.Lists...)
	case check.OtherList:
		add(texts.dnsblLabel, texts.listedUnnamed)
	case check.Incomplete:
		add(texts.dnsblLabel, texts.listingUnknown)
	case !check.Asked || cause == block.Feed: // the checks do not cover the feed that lists the server
	case cause == block.DNSBL: // the listing may have ended, or be that of another address or of a peer's DNSBL
		add(texts.dnsblLabel, texts.noCurrentListing)
	default:
		add(texts.dnsblLabel, texts.notListed)
	}

	switch check.RDNS {
	case "verified":
		add(texts.ptrLabel, check.Name)
	case "none":
		add(texts.ptrLabel, texts.ptrMissing)
	case "mismatch":
		add(texts.ptrLabel, fmt.Sprintf(texts.ptrMismatch, check.Name))
	}

	if check.Helo != "" && check.RDNS == "verified" && !strings.EqualFold(check.Helo, check.Name) {
		add(texts.heloLabel, fmt.Sprintf(texts.heloMismatch, check.Helo, check.Name))
	} else if check.Helo != "" {
		add(texts.heloLabel, check.Helo)
	}

	switch check.SPF {
	case "pass":
		add(texts.spfLabel, fmt.Sprintf(texts.spfPass, check.Domain))
	case "fail", "softfail":
		add(texts.spfLabel, fmt.Sprintf(texts.spfFail, check.Domain))
	}

	if check.Tries {
		add(texts.retryLabel, texts.retriesDeliveryText)
	}
	return rows
}
