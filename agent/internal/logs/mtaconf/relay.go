package mtaconf

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// WideNetwork says whether a network is too wide to be somebody's own: with 0.0.0.0/0 in mynetworks, Postfix takes the whole world for friends.
func WideNetwork(p netip.Prefix) bool {
	if p.Addr().Is4() {
		return p.Bits() < 8
	}
	return p.Bits() < 16
}

// OpenRelay says how strangers can send mail to others through the mail server of this host, by the settings of Postfix and Exim. It is empty if
// they cannot, as far as these tell.
func OpenRelay(ctx context.Context, opts DiscoverOptions) string {
	opts.defaults()
	var values [3]string
	for i, name := range []string{"mynetworks", "smtpd_relay_restrictions", "smtpd_recipient_restrictions"} {
		v, err := privsep.Output(ctx, opts.Postconf, "-x", "-h", name)
		if err != nil {
			return openExim(ctx, opts.Exim)
		}
		values[i] = v
	}
	return openPostfix(values[0], values[1], values[2])
}

const openWords = "strangers can send mail to others through this mail server, and spammers will: "

// openPostfix walks through both lists of restrictions, as Postfix does (postconf(5), smtpd_relay_restrictions). A mail must pass both.
func openPostfix(networks, relay, recipient string) string {
	nets, _ := parseNetworks(networks)
	i := slices.IndexFunc(nets, WideNetwork)
	for _, list := range []string{relay, recipient} {
		words := configWords(strings.ToLower(list))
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
			if isClass(word) {
				return "" // it may refuse strangers
			}
		}
	}
	if i >= 0 {
		return fmt.Sprintf(openWords+"mynetworks in Postfix's main.cf has %s. Name only your own networks there", nets[i])
	}
	return openWords + "write reject_unauth_destination into smtpd_relay_restrictions in Postfix's main.cf, in front of permit"
}

// isClass says that a word in a list of restrictions may name others (smtpd_restriction_classes): it is neither one of Postfix's own nor a table, a
// DNS list or a number, which stand behind some of those.
func isClass(word string) bool {
	for _, own := range []string{"permit", "reject", "defer", "check_", "warn_if_reject", "sleep"} {
		if strings.HasPrefix(word, own) {
			return false
		}
	}
	return !strings.ContainsAny(word, ":/.=[{}") && strings.Trim(word, "0123456789") != ""
}

// openExim reads the list of hosts that may relay by its name in Exim's example and Debian's config. `exim -bP +NAME` prints a named list.
func openExim(ctx context.Context, programs []string) string {
	for _, program := range programs {
		if v, err := privsep.Output(ctx, program, "-bP", "+relay_from_hosts"); err == nil {
			return openHosts(v)
		}
	}
	return ""
}

// openHosts reads "hostlist relay_from_hosts = 127.0.0.1 : 192.0.2.0/24". Another separator may stand behind "<" (spec.txt, 6.21).
func openHosts(value string) string {
	_, list, _ := strings.Cut(value, "=")
	list, separator := strings.TrimSpace(list), ":"
	if len(list) > 1 && list[0] == '<' {
		list, separator = list[2:], list[1:2]
	}
	for word := range strings.SplitSeq(list, separator) {
		word = strings.TrimSpace(word)
		if p, ok := parseNetwork(word); word == "*" || ok && WideNetwork(p) {
			return fmt.Sprintf(openWords+"relay_from_hosts in Exim's config has %s. Name only your own networks there", word)
		}
	}
	return ""
}
