package mtaconf

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file collects the trusted hosts and the local domains of the mail servers other than Postfix. As with
// mynetworks, the result never has an address that the server does not trust.

// A RelayHost is a network whose clients may relay mail without a login.
type RelayHost struct {
	Prefix  netip.Prefix
	Setting string // where it is listed, such as "Exim relay_from_hosts"
}

// RelayHosts returns the networks that Exim, Sendmail, Courier and OpenSMTPD trust, without overbroad ones. The notes
// result has a message for the operator about each item that could not be used.
func RelayHosts(ctx context.Context, opts DiscoverOptions) (hosts []RelayHost, notes []string) {
	if opts.Container != nil {
		return nil, nil
	}

	add := func(server maillog.MTA, setting string, items []networkItem, ignored []string) {
		for _, p := range evaluateNetworks(items) {
			if IsOverbroadNetwork(p) {
				ignored = append(ignored, p.String()+", which is too wide")
			} else {
				hosts = append(hosts, RelayHost{p, setting})
			}
		}
		if len(ignored) > 0 && opts.Running.MayInclude(server) {
			list := strings.Join(ignored[:min(len(ignored), maxNetworkNotes)], "; ")
			notes = append(notes, fmt.Sprintf("ignoring entries of %s (%s); "+
				"add networks that must never be blocked to `allow` in the config", setting, list))
		}
	}

	exim := eximListReader{opts: opts.allInstalled()}
	items, _ := exim.hosts(ctx, "+relay_from_hosts")
	if _, err := preprocessEximConfig(&opts); err != nil {
		exim.ignored = slices.Insert(exim.ignored, 0, err.Error())
	}
	add(maillog.Exim, "Exim relay_from_hosts", items, exim.ignored)

	items, ignored := sendmailRelayHosts(&opts)
	add(maillog.Sendmail, "Sendmail access", items, ignored)
	notes = append(notes, virtusertableNotes(&opts)...)
	items, ignored = courierRelayHosts(&opts)
	add(maillog.Courier, "Courier smtpaccess", items, ignored)
	items, ignored = openSMTPDRelayHosts(&opts)
	add(maillog.OpenSMTPD, "OpenSMTPD match rules", items, ignored)
	return hosts, notes
}

// otherServersDomains returns the names for which Exim, Sendmail, Courier and OpenSMTPD accept mail. Some may not be
// valid domains. The notes result describes the files and tables of the last three that could not be read.
func otherServersDomains(ctx context.Context, o *DiscoverOptions) (names, notes []string) {
	if o.Container != nil {
		return nil, nil
	}

	exim := eximListReader{opts: o.allInstalled()}
	local, _ := exim.domains(ctx, "+local_domains")
	relayed, _ := exim.domains(ctx, "+relay_to_domains")
	names = append(local, relayed...)

	add := func(server string, read func(*DiscoverOptions) (names, ignored []string)) {
		found, ignored := read(o)
		names = append(names, found...)
		if len(ignored) > 0 {
			notes = append(notes, fmt.Sprintf("ignoring domains of %s (%s); %s",
				server, strings.Join(ignored, "; "), ownDomainsHint))
		}
	}
	add("Sendmail", sendmailDomains)
	add("Courier", courierDomains)
	add("OpenSMTPD", openSMTPDDomains)
	return names, notes
}

// parseAddressPrefix parses a network, or the leading parts of an address, such as 192.0.2 or 2001:db8:0. A prefix
// length may follow those too, as in 192.0.2/25.
func parseAddressPrefix(text string) (netip.Prefix, bool) {
	if p, ok := parseNetwork(text); ok {
		return p, true
	}

	parts, bits, hasBits := strings.Cut(text, "/")
	octets := strings.Count(parts, ".") + 1
	addr := parts + strings.Repeat(".0", max(0, 4-octets))
	partBits := 8 * octets
	if groups := strings.Count(parts, ":") + 1; groups > 1 {
		addr = parts + "::"
		partBits = 16 * groups
	}

	if !hasBits {
		bits = strconv.Itoa(partBits)
	}
	return parseNetwork(addr + "/" + bits)
}

// mostSpecificFirst sorts items that have one network each, for a table in which the longest match decides.
func mostSpecificFirst(items []networkItem) []networkItem {
	slices.SortStableFunc(items, func(a, b networkItem) int { return b.nets[0].Bits() - a.nets[0].Bits() })
	return items
}
