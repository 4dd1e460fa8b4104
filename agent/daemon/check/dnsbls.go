package check

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/mtareject"
	"github.com/mxshield/mxshield/agent/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// checkDNSBLs prints which DNSBLs and DNSWLs are queried.
func (c *checker) checkDNSBLs(ctx context.Context) {
	if c.cfg.DNS.DetectLists && !c.cfg.RejectionRule().IsOff {
		c.printMTALists(ctx)
	}
	for _, list := range c.cfg.DNS.Lists {
		c.printLine("list", "%s, at most %s per day", list.Name, hint.Count(list.DailyBudget, "query", "queries"))
		c.addError(list.LoadKey())
		if list.ConfirmOnly {
			c.printNotes("only confirms the mail server's rejections, and adds no points")
		}
	}
	c.printBlockingListings()
}

// printBlockingListings prints the listings whose points block a client that the mail server has not rejected.
func (c *checker) printBlockingListings() {
	threshold := c.cfg.Block.Threshold
	var strong, weak []string
	weakPoints := 0.0
	for _, list := range dnsbl.Scoring(c.cfg.DNS.Lists) {
		for _, code := range list.Codes {
			points := code.Points * c.cfg.ListingWeight()
			text := fmt.Sprintf("%s %s (%.0f)", list.Name, cmp.Or(code.Description, code.Pattern.String()), points)
			if points >= threshold {
				strong = append(strong, text)
			} else if points > 0 {
				weak = append(weak, text)
				weakPoints += points
			}
		}
	}

	if len(strong) > 0 {
		c.printLine("listings", "each of these blocks a client by itself: %s", strings.Join(strong, ", "))
	}
	if weakPoints >= threshold {
		c.printLine("listings", "these block a client if they add up to %g: %s", threshold, strings.Join(weak, ", "))
	}
	if len(strong) > 0 || weakPoints >= threshold {
		c.printNotes("to block only clients that the mail server rejects, write {zone: ZONE, confirm_only: true}")
	}
}

// printMTALists prints the DNSBLs in the mail server's configuration.
func (c *checker) printMTALists(ctx context.Context) {
	settings, err := mtareject.ReadPostfixSettings(ctx, c.containers.MTA)
	if err != nil {
		c.printNotes(err.Error())
	}

	var zones []string
	for _, site := range settings.Sites {
		zones = append(zones, dnsbl.ZoneWithoutKey(site.Name))
	}
	slices.Sort(zones)
	text := strings.Join(slices.Compact(zones), ", ")

	const none = "DNSBLs that appear in its log will be used; check can list only those in a Postfix configuration"
	c.printLine("lists", "from the mail server: %s", cmp.Or(text, none))
}

// printPreAccept describes the DNSBL lookups that the agent makes before a new client's connection is accepted.
func (c *checker) printPreAccept() {
	if !c.cfg.DNS.BeforeAccept {
		return
	}

	threshold := c.cfg.DNS.BeforeAcceptThreshold(c.cfg.Block.Threshold)
	c.printLine("before", "%s", preaccept.Describe(threshold, c.cfg.DNS.Lists))
	if c.cfg.DryRun {
		c.printNotes("disabled in a dry run, because it would delay clients")
	}
}
