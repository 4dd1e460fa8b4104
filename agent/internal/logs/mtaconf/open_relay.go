package mtaconf

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// IsOverbroadNetwork reports whether p is too large to belong to one organization. With 0.0.0.0/0 in mynetworks, for
// example, Postfix trusts every client.
func IsOverbroadNetwork(p netip.Prefix) bool {
	if p.Addr().Is4() {
		return p.Bits() < 8
	}
	// Unique local (fc00::/7) and link-local (fe80::/10) addresses cannot be reached from the Internet.
	return p.Bits() < 16 && !(p.Bits() >= 7 && p.Addr().IsPrivate() || p.Bits() >= 10 && p.Addr().IsLinkLocalUnicast())
}

// CheckOpenRelay inspects the Postfix or Exim configuration and describes the setting that makes this host an open
// relay. It returns "" if it finds no such setting.
func CheckOpenRelay(ctx context.Context, opts DiscoverOptions) string {
	var values [3]string
	for i, name := range []string{"mynetworks", "smtpd_relay_restrictions", "smtpd_recipient_restrictions"} {
		v, err := opts.postconf(ctx, "-x", "-h", name)
		if err != nil {
			return checkEximRelay(ctx, opts.eximPrograms())
		}
		values[i] = v
	}
	return checkPostfixRelay(values[0], values[1], values[2])
}

const openRelayWarning = "this mail server is an open relay, which spammers will abuse: "

// checkPostfixRelay evaluates the relay and recipient restrictions as Postfix does (see smtpd_relay_restrictions in
// postconf(5)). A message must pass both lists.
func checkPostfixRelay(networks, relay, recipient string) string {
	nets, _ := parseNetworks(networks)
	i := slices.IndexFunc(nets, IsOverbroadNetwork)
	for _, list := range []string{relay, recipient} {
		words := splitList(strings.ToLower(list))
		for n, word := range words {
			if n > 0 && words[n-1] == "warn_if_reject" {
				continue
			}
			if word == "permit" || word == "permit_mynetworks" && i >= 0 {
				break
			}
			switch word {
			case "reject_unauth_destination", "defer_unauth_destination", "reject", "defer", "check_relay_domains":
				return ""
			}
			if isRestrictionClass(word) {
				return "" // the restriction class may reject untrusted clients
			}
		}
	}
	if i >= 0 {
		return fmt.Sprintf(openRelayWarning+"mynetworks in Postfix's main.cf contains %s; restrict it to your own networks", nets[i])
	}
	return openRelayWarning + "add reject_unauth_destination before permit in smtpd_relay_restrictions in Postfix's main.cf"
}

// isRestrictionClass reports whether a word in a Postfix restriction list may be the name of a restriction class
// (smtpd_restriction_classes). Any word qualifies except built-in restrictions and their arguments, such as tables,
// DNSBL zones and numbers.
func isRestrictionClass(word string) bool {
	for _, own := range []string{"permit", "reject", "defer", "check_", "warn_if_reject", "sleep"} {
		if strings.HasPrefix(word, own) {
			return false
		}
	}
	return !strings.ContainsAny(word, ":/.=[{}") && strings.Trim(word, "0123456789") != ""
}

// checkEximRelay checks relay_from_hosts, the host list that permits relaying in Exim's example config and in Debian's
// config. `exim -bP +NAME` prints a named list.
func checkEximRelay(ctx context.Context, programs []string) string {
	for _, program := range programs {
		if v, err := privsep.Output(ctx, program, "-bP", "+relay_from_hosts"); err == nil {
			return checkRelayFromHosts(v)
		}
	}
	return ""
}

// checkRelayFromHosts checks a line such as "hostlist relay_from_hosts = 127.0.0.1 : 192.0.2.0/24".
func checkRelayFromHosts(value string) string {
	_, list, _ := strings.Cut(value, "=")
	for _, word := range splitEximList(list) {
		if p, ok := parseNetwork(word); word == "*" || ok && IsOverbroadNetwork(p) {
			return fmt.Sprintf(openRelayWarning+"relay_from_hosts in the Exim config contains %s; restrict it to your own networks", word)
		}
	}
	return ""
}
