package mtaconf

import (
	"context"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file finds the DNSBLs by which Postfix rejects clients on port 25. Postfix can use them in two places.
// postscreen, which screens new connections, adds up the weights of the lists that list a client:
//
//	postscreen_dnsbl_sites = zen.spamhaus.org*2, bl.example.net=127.0.0.[2..11]
//	postscreen_dnsbl_threshold = 2
//	postscreen_dnsbl_action = enforce
//
// smtpd rejects a client for a single listing, if one of its restriction lists says so:
//
//	smtpd_client_restrictions = permit_mynetworks, reject_rbl_client zen.spamhaus.org

// A DNSBL is a DNS blocklist that Postfix uses to reject clients.
type DNSBL struct {
	Name   string // zone as configured; may start with a secret API key
	Filter string // reply filter such as 127.0.0.[2..11]; empty matches any reply
	Weight int    // weight in postscreen_dnsbl_sites; 0 if smtpd uses the list
}

// noWeight is the Weight of a list that smtpd uses. A single listing on it rejects a client.
const noWeight = 0

// DNSBLSettings describes how Postfix uses DNSBLs on port 25.
type DNSBLSettings struct {
	Sites []DNSBL // lists by which it rejects clients
	// Threshold is the total weight at which postscreen rejects a client, or 0 if postscreen does not reject by DNSBL.
	Threshold int
	// PostscreenLogsOnly reports that a postscreen service queries DNSBLs but ignores the result.
	PostscreenLogsOnly bool
	// PostscreenDefers reports that soft_bounce turns postscreen's rejections into deferrals.
	PostscreenDefers bool
	// CustomReplies reports that rbl_reply_maps is set, usually to hide an access key. The name in the log
	// can then be another zone or a word, as in "blocked using ZEN".
	CustomReplies bool
}

// RejectingDNSBLs returns Postfix's DNSBL settings. The error wraps exec.ErrNotFound if Postfix is not installed or
// does not run. If only some Postfix instances respond, their settings are returned along with the error.
func RejectingDNSBLs(ctx context.Context, opts DiscoverOptions) (settings DNSBLSettings, err error) {
	if !opts.Running.MayInclude(maillog.Postfix) {
		return settings, exec.ErrNotFound
	}

	params := append([]string{
		"postscreen_dnsbl_action", "postscreen_dnsbl_sites", "postscreen_dnsbl_threshold",
		"smtpd_restriction_classes", "rbl_reply_maps", "soft_bounce",
	}, restrictionParams...)
	err = eachPostfixInstance(ctx, &opts, params, withServices, func(p *postfixSettings) {
		p.addDNSBLSettings(&settings)
	})

	// Several services or instances may use the same list.
	seen := map[DNSBL]bool{}
	settings.Sites = slices.DeleteFunc(settings.Sites, func(site DNSBL) bool {
		duplicate := seen[site]
		seen[site] = true
		return duplicate
	})
	return settings, err
}

// restrictionParams lists the Postfix parameters that can contain reject_rbl_client.
var restrictionParams = []string{
	"smtpd_client_restrictions", "smtpd_helo_restrictions", "smtpd_sender_restrictions",
	"smtpd_relay_restrictions", "smtpd_recipient_restrictions", "smtpd_data_restrictions",
}

// addDNSBLSettings adds the settings of the services that handle port 25 to result.
func (p *postfixSettings) addDNSBLSettings(result *DNSBLSettings) {
	postscreens, smtpds := p.port25Services()
	for _, service := range postscreens {
		sites := parsePostscreenSites(p.serviceParam(service, "postscreen_dnsbl_sites"))
		if len(sites) == 0 {
			continue
		}
		action := strings.ToLower(p.serviceParam(service, "postscreen_dnsbl_action"))
		if action != "enforce" && action != "drop" {
			result.PostscreenLogsOnly = true
			continue
		}

		threshold, _ := strconv.Atoi(p.serviceParam(service, "postscreen_dnsbl_threshold"))
		result.Threshold = minNonZeroLimit(result.Threshold, max(threshold, 1))
		result.Sites = append(result.Sites, sites...)
		if strings.EqualFold(p.serviceParam(service, "soft_bounce"), "yes") {
			result.PostscreenDefers = true
		}
	}

	// Collect the distinct restriction lists of the smtpd services.
	var restrictionLists []string
	for _, service := range smtpds {
		for _, name := range restrictionParams {
			if list := p.serviceParam(service, name); !slices.Contains(restrictionLists, list) {
				restrictionLists = append(restrictionLists, list)
			}
		}
		if p.serviceParam(service, "rbl_reply_maps") != "" {
			result.CustomReplies = true
		}
	}
	result.Sites = append(result.Sites, p.smtpdDNSBLs(restrictionLists)...)
}

// port25Services returns the postscreen and smtpd services that handle port 25. postscreen hands its clients to an
// smtpd service of type "pass".
func (p *postfixSettings) port25Services() (postscreens, smtpds []string) {
	var passServices []string
	for _, s := range smtpServices(p.masterCF) {
		port, ok := s.tcpPort()
		switch {
		case s.kind == "pass" && s.command == "smtpd":
			passServices = append(passServices, s.id())
		case !ok || port != 25: // not a service for other mail servers
		case s.command == "postscreen":
			postscreens = append(postscreens, s.id())
		default:
			smtpds = append(smtpds, s.id())
		}
	}

	if len(postscreens) > 0 {
		smtpds = append(smtpds, passServices...)
	}
	return postscreens, smtpds
}

// parsePostscreenSites parses "ZONE[=FILTER][*WEIGHT], ...". It skips sites with a negative weight, which are
// allowlists.
func parsePostscreenSites(value string) (lists []DNSBL) {
	for _, item := range splitList(value) {
		site, weightText, hasWeight := strings.Cut(item, "*")
		weight := 1
		if hasWeight {
			weight, _ = strconv.Atoi(weightText)
		}
		if weight > 0 {
			lists = appendDNSBL(lists, site, weight)
		}
	}
	return lists
}

// smtpdDNSBLs collects "reject_rbl_client ZONE[=FILTER]" from the given restriction lists. It also searches all
// restriction classes, which are named restriction lists, because an access table can refer to any of them.
// Restrictions that follow warn_if_reject are skipped.
func (p *postfixSettings) smtpdDNSBLs(restrictionLists []string) (lists []DNSBL) {
	if len(restrictionLists) == 0 {
		return nil // without an smtpd service, no restriction class is evaluated either
	}

	// Add the definitions of the classes, except those that a list uses only after warn_if_reject.
	classes := slices.Clone(p.restrictionClasses)
	for _, restrictions := range restrictionLists {
		words := splitList(restrictions)
		classes = slices.DeleteFunc(classes, func(class string) bool {
			return onlyWarns(words, slices.Index(words, class))
		})
	}
	for _, class := range classes {
		restrictionLists = append(restrictionLists, p.mainParams[class])
	}

	for _, restrictions := range restrictionLists {
		words := splitList(restrictions)
		for i, word := range words {
			hasArgument := i+1 < len(words)
			if strings.EqualFold(word, "reject_rbl_client") && hasArgument && !onlyWarns(words, i) {
				lists = appendDNSBL(lists, words[i+1], noWeight)
			}
		}
	}
	return lists
}

// onlyWarns reports whether the restriction words[i] follows warn_if_reject, so that Postfix only logs its result. It
// is false if i is negative.
func onlyWarns(words []string, i int) bool {
	return i > 0 && strings.EqualFold(words[i-1], "warn_if_reject")
}

// appendDNSBL parses "ZONE[=FILTER]" and appends it to lists if ZONE is a valid domain.
func appendDNSBL(lists []DNSBL, text string, weight int) []DNSBL {
	zone, filter, _ := strings.Cut(text, "=")
	if !IsDomain(resolve.NormalizeName(zone)) {
		return lists
	}
	return append(lists, DNSBL{zone, filter, weight})
}
