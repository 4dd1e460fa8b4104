package mtaconf

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// An open relay forwards mail from any client to any domain. This file recognizes the usual mistakes that make one: a
// trusted network that covers much of the Internet, a relay domain of Exim that matches every domain, and Postfix
// restrictions that permit before they reject. If the configuration is too complex to judge, the host is assumed not to
// be an open relay.

// IsOverbroadNetwork reports whether p is too large to belong to one organization. With 0.0.0.0/0 in mynetworks, for
// example, Postfix trusts every client.
func IsOverbroadNetwork(p netip.Prefix) bool {
	if p.Addr().Is4() {
		return p.Bits() < 8
	}

	// Unique local (fc00::/7) and link-local (fe80::/10) addresses cannot be reached from the Internet.
	isUniqueLocal := p.Bits() >= 7 && p.Addr().IsPrivate()
	isLinkLocal := p.Bits() >= 10 && p.Addr().IsLinkLocalUnicast()
	return p.Bits() < 16 && !isUniqueLocal && !isLinkLocal
}

// trustsPublicClients reports whether p is overbroad, or wider than the private range in it, as 172.0.0.0/8 is. The
// latter stays exempt from blocks, because some sites use such addresses internally.
func trustsPublicClients(p netip.Prefix) bool {
	exceeds := func(private string) bool {
		r := netip.MustParsePrefix(private)
		return p.Bits() < r.Bits() && p.Overlaps(r)
	}
	return IsOverbroadNetwork(p) || exceeds("172.16.0.0/12") || exceeds("192.168.0.0/16") || exceeds("100.64.0.0/10")
}

// CheckOpenRelay inspects the Postfix or Exim configuration and describes the setting that makes this host an open
// relay. It returns "" if it finds no such setting.
func CheckOpenRelay(ctx context.Context, opts DiscoverOptions) string {
	var values []string
	for _, name := range []string{"smtpd_relay_restrictions", "smtpd_recipient_restrictions"} {
		value, err := opts.postfixValues(ctx, name)
		if err != nil { // this host probably runs another mail server
			return checkEximRelay(ctx, &opts)
		}
		values = append(values, value)
	}

	nets, _, _ := MyNetworks(ctx, opts) // on an error, no network is known to be trusted
	problem := checkPostfixRelay(nets, values[0], values[1])

	// Beside Postfix, Exim is assumed to be unused unless it is known to run.
	if problem == "" && slices.Contains(opts.Running, maillog.Exim) {
		return checkEximRelay(ctx, &opts)
	}
	return problem
}

const openRelayWarning = "this mail server is an open relay, which spammers will abuse: "

// checkPostfixRelay evaluates the relay and recipient restrictions as Postfix does (see smtpd_relay_restrictions in
// postconf(5)). A message must pass both lists.
func checkPostfixRelay(nets []netip.Prefix, relayRestrictions, recipientRestrictions string) string {
	overbroad := slices.IndexFunc(nets, trustsPublicClients)
	trustsAll := overbroad >= 0

	switch {
	case mayRejectRelaying(relayRestrictions, trustsAll), mayRejectRelaying(recipientRestrictions, trustsAll):
		return ""
	case trustsAll:
		return fmt.Sprintf(openRelayWarning+"mynetworks in Postfix's main.cf contains %s; "+
			"restrict it to your own networks", nets[overbroad])
	}
	return openRelayWarning +
		"add reject_unauth_destination before permit in smtpd_relay_restrictions in Postfix's main.cf"
}

// relayRejections lists the Postfix restrictions that reject mail for a remote domain.
var relayRejections = []string{
	"reject_unauth_destination", "defer_unauth_destination", "reject", "defer", "check_relay_domains",
}

// mayRejectRelaying reports whether a restriction list may reject an unknown client's mail for a remote domain. The
// first restriction that permits or rejects decides: "permit_mynetworks, reject_unauth_destination" rejects, unless
// trustsAll says that mynetworks covers such a client.
func mayRejectRelaying(list string, trustsAll bool) bool {
	words := splitList(strings.ToLower(list))
	for i, word := range words {
		switch {
		case onlyWarns(words, i): // the restriction has no effect
		case word == "permit", word == "permit_mynetworks" && trustsAll:
			return false
		case slices.Contains(relayRejections, word), isRestrictionClass(word): // a class may contain a rejection
			return true
		}
	}
	return false
}

// isRestrictionClass reports whether a word in a Postfix restriction list may be the name of a restriction class
// (smtpd_restriction_classes). Any word qualifies except built-in restrictions and their arguments, such as tables,
// DNSBL zones and numbers.
func isRestrictionClass(word string) bool {
	for _, builtIn := range []string{"permit", "reject", "defer", "check_", "warn_if_reject", "sleep"} {
		if strings.HasPrefix(word, builtIn) {
			return false
		}
	}
	return !strings.ContainsAny(word, ":/.=[{}") && strings.Trim(word, "0123456789") != ""
}

// checkEximRelay checks the two named lists that permit relaying in Exim's example config and in Debian's config:
// relay_from_hosts has the clients that may send to any domain, and relay_to_domains has the domains to which any
// client may send.
func checkEximRelay(ctx context.Context, o *DiscoverOptions) string {
	hosts, _ := eximList(ctx, o, "+relay_from_hosts") // after a timeout, the items come from the config file
	for _, item := range hosts {
		p, ok := parseNetwork(item)
		isOverbroad := ok && trustsPublicClients(p)
		if item == "*" || isOverbroad {
			return fmt.Sprintf(openRelayWarning+"relay_from_hosts in the Exim config contains %s; "+
				"restrict it to your own networks", item)
		}
	}

	domains, _ := eximList(ctx, o, "+relay_to_domains")
	if slices.Contains(domains, "*") {
		return openRelayWarning + "relay_to_domains in the Exim config contains *; restrict it to your own domains"
	}
	return ""
}
