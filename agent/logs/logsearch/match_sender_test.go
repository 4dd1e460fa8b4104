package logsearch

import (
	"net/netip"
	"strings"
	"testing"
)

// Nearly every block of a log has mail from a big provider. Parsing them all would make the search ten times slower.
func TestBlockIsParsedOnlyForRejectedConnectionOfServer(t *testing.T) {
	const (
		accepted = "<= kim@other.example H=out.provider.example [198.18.70.1] P=esmtps S=900\n"
		exim     = ` rejected connection in "connect" ACL` + "\n"
	)
	p := newPass(Query{Servers: []netip.Prefix{
		netip.MustParsePrefix("198.18.0.0/15"), netip.MustParsePrefix("2001:db8:70::/48"),
	}})

	for rejection, want := range map[string]bool{
		"":                           false,
		"H=[203.0.113.9]" + exim:     false,
		"H=[198.51.100.9]" + exim:    false,
		"H=[2001:db8:71::25]" + exim: false,

		"H=[203.0.113.9]" + exim + "H=[198.19.0.9]:4000" + exim:                           true,
		"postfix/smtpd[7]: NOQUEUE: reject: CONNECT from unknown[2001:db8:70::25]: 554\n": true,
		"sm-mta[5]: ruleset=check_relay, relay=[IPv6:2001:db8:70:0:0:0:0:25], reject=550": true,
	} {
		if got := p.isRelevant([]byte(accepted + rejection + accepted)); got != want {
			t.Errorf("with %q, the block is parsed: %t, want %t", rejection, got, want)
		}
	}
}

// Sendmail logs IPv6 addresses without "::".
func TestIPv6ClientIsFoundInEveryNotation(t *testing.T) {
	byAddress := byNetwork("2001:db8:70::25/128")
	byHostName := Query{Domain: "out.firm.example", Clients: byAddress.Clients}

	for _, log := range []string{
		strings.Replace(sendmailRemote, "192.0.2.10", "IPv6:2001:db8:70:0:0:0:0:25", 1),
		strings.Replace(eximRemote, "192.0.2.10", "2001:db8:70::25", 1),
		strings.Replace(eximRemote, "192.0.2.10", "2001:0db8:0070:0000:0000:0000:0000:0025", 1),
	} {
		inputs := writeLogInput(t, stamp(log, 1))
		for _, q := range []Query{byAddress, byHostName} {
			if found := newUntimedPass(q).run(t.Context(), inputs)[0]; found.Accepted == nil {
				t.Errorf("domain %q: no accepted message in %q", q.Domain, log)
			}
		}
	}
}

func TestSenderIsFoundWithBATVTag(t *testing.T) {
	for sender, isKim := range map[string]bool{
		"prvs=0123ABCDEF=Kim@firm.example":                            true,
		"msprvs1=20730e3251QZP=kim@firm.example":                      true,
		"btv1==294f11ee0bf==kim@firm.example":                         true,
		"SRS0=ab=cd=firm.example=prvs=0123abcdef=kim@ours.example":    true,
		"SRS0=ab=cd=firm.example=btv1==294f11ee0bf==kim@ours.example": true,

		"prvs=0123abcdef=bob@firm.example":    false,
		"prvs=0123abcdef=joakim@firm.example": false,
		"list=0123abcdef=kim@firm.example":    false,
	} {
		for _, lines := range []string{postfixRemote, postfixDenied, eximRemote, sendmailRemote} {
			peer := newTestPeer(t, "key")
			peer.IsOwnDomain = isOurs
			peer.Inputs = writeLogInput(t, stamp(strings.Replace(lines, "kim@firm.example", sender, 1), 1))

			// With OmitsOthers, only the forms of the mailbox select the lines.
			q := Query{Domain: "firm.example", OmitsOthers: true, IsOwnDomain: isOurs, Hash: hashWith("key")}
			for _, q.Mailbox = range []string{"kim@firm.example", "prvs=0456fedcba=kim@firm.example"} {
				if found := searchOne(t.Context(), peer.Inputs, q); (found.Last() != nil) != isKim {
					t.Errorf("%s, searching for %s in %q: got %+v", sender, q.Mailbox, lines, found.Last())
				}
				if found := SearchPeers(t.Context(), peer, q)[0][0]; (found.Last() != nil) != isKim {
					t.Errorf("%s, asking a peer for %s in %q: got %+v", sender, q.Mailbox, lines, found.Last())
				}
			}
		}
	}
}
