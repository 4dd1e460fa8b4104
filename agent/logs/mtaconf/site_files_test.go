package mtaconf

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

const sendmailAccessConfig = "Kaccess hash -T<TMPF> -o /etc/mail/access.db\nFR-o /etc/mail/relay-domains %[^\\#]\n"

// hostWithServer is like hostWithFiles, for a host on which one server runs.
func hostWithServer(t *testing.T, server maillog.MTA, files map[string]string) DiscoverOptions {
	opts := hostWithFiles(t, files)
	opts.Running = Servers{server}
	opts.Exim = []string{opts.Root + "/none"}
	return opts
}

// commentOfSize returns a line with the given number of bytes.
func commentOfSize(size int) string { return strings.Repeat("#", size-1) + "\n" }

func TestSendmailRelayHosts(t *testing.T) {
	const trusted = "Connect:192.0.2.25 RELAY\n"
	for _, tt := range []struct{ access, want, note string }{
		{"Connect:IPv6:2001:db8:0:0:0:0:0:1 RELAY", "2001:db8::1/128", ""},
		{"IPv6:2001:db8::1 RELAY", "2001:db8::1/128", ""},
		{"192.0.2.0 REJECT\n192.0.2.0 RELAY\n192.0.2.1 RELAY", "192.0.2.1/32", ""},
		{"example.org RELAY\n1-2.example RELAY\nTo:example.net RELAY\nFrom:a@example.org RELAY", "", ""},
		{"Connect:spam.example REJECT\n198.51.100.0/24 REJECT\n" + trusted, "192.0.2.25/32", ""},
		{commentOfSize(maxTableSize-len(trusted)-2) + trusted, "192.0.2.25/32", ""},

		{trusted + "Connect:web.example.org RELAY", "192.0.2.25/32", `line 2 of "/etc/mail/access"`},
		{"Connect:192.0.2.0/24 RELAY", "", "line 1 of"},
		{"192.0.2/24 RELAY", "", "line 1 of"},
		{"192.0.2. RELAY", "", "line 1 of"},
		{"192.0.2.* RELAY", "", "line 1 of"},
		{"[192.0.2] RELAY", "", "line 1 of"},
		{"IPv6:2001:db8::/32 RELAY", "", "line 1 of"},
		{trusted + commentOfSize(maxTableSize), "", `all of "/etc/mail/access": it has 8 MB or more`},
	} {
		files := map[string]string{"/etc/mail/sendmail.cf": sendmailAccessConfig, "/etc/mail/access": tt.access}
		wantRelayHosts(t, fmt.Sprintf("%.60q", tt.access), hostWithServer(t, maillog.Sendmail, files), tt.want, tt.note)
	}
}

func TestSendmailSourcesThatCannotBeRead(t *testing.T) {
	for _, tt := range []struct{ config, path, text, note string }{
		{"Kaccess ldap -1 -T<TMPF> -k (key=%0)", "/unused", "", "which names no file"},
		{"FR|/usr/local/bin/relays", "/unused", "", "which names no file"},
		{sendmailAccessConfig, "/etc/mail/access.db", "", "that text file does not exist"},
		{sendmailAccessConfig, "/etc/mail/relay-domains", "#\n192.0.2.0/24", `line 2 of "/etc/mail/relay-domains"`},
		{"\nCR192.0.2.0/24", "/unused", "", `line 2 of "/etc/mail/sendmail.cf"`},
		{commentOfSize(maxTableSize), "/unused", "", `all of "/etc/mail/sendmail.cf"`},
	} {
		files := map[string]string{"/etc/mail/sendmail.cf": tt.config, tt.path: tt.text}
		wantRelayHosts(t, tt.note, hostWithServer(t, maillog.Sendmail, files), "", tt.note)
		wantRelayHosts(t, tt.note+", after a migration", hostWithServer(t, maillog.Postfix, files), "", "")
	}
}

func TestCourierRelayHosts(t *testing.T) {
	const relay = "\tallow,RELAYCLIENT\n"
	for _, tt := range []struct{ access, want, note string }{
		{"192.0.2.0/25" + relay, "192.0.2.0/25", ""},
		{"192.0.2/24  allow,RELAYCLIENT", "192.0.2.0/24", ""},
		{"192.0.2.7-192.0.2.9" + relay, "192.0.2.7/32 192.0.2.8/31", ""},
		{"198.18.0-198.18.1" + relay, "198.18.0.0/23", ""},
		{"2001:db8::2-2001:db8::3" + relay, "2001:db8::2/127", ""},
		{"192.0.2" + relay + "192.0.2.64-192.0.2.255\tdeny", "192.0.2.0/26", ""},
		{"192.0.2.1\tallow,SIZELIMIT=1,RELAYCLIENT=\"\"\n192.0.2.2\tdeny,RELAYCLIENT", "192.0.2.1/32", ""},
		{"*\tdeny\n198.51.100.1 deny\n198.51.100.2\n192.0.2.1" + relay, "192.0.2.1/32", ""},

		{"192.0.2.1" + relay + "web.example.org" + relay, "192.0.2.1/32", `line 2 of "/etc/courier/smtpaccess/site"`},
		{"192.0.2.1 allow,RELAYCLIENT", "", "line 1 of"},
		{"192.0.2.9-192.0.2.7" + relay, "", "line 1 of"},
		{"192.0.2.1.587" + relay, "", "line 1 of"},
		{"*" + relay, "", "line 1 of"},
		{"192.0.2.1" + relay + commentOfSize(maxTableSize), "", `"site": it has 8 MB or more`},
		{strings.Repeat("::1:0:0:1-fff0::\tdeny\n", 20_000), "", "more than 1000000 networks"},
	} {
		opts := hostWithServer(t, maillog.Courier, map[string]string{"/etc/courier/smtpaccess/site": tt.access})
		wantRelayHosts(t, fmt.Sprintf("%.60q", tt.access), opts, tt.want, tt.note)
	}
}

func TestFilesOfOneServerAreLimitedInAll(t *testing.T) {
	files := map[string]string{
		"/etc/mail/sendmail.cf": "CR192.0.2.1\n" + strings.Repeat("FR/etc/mail/large\n", 1000),
		"/etc/mail/large":       commentOfSize(maxTableSize - 2),
	}
	opts := hostWithServer(t, maillog.Sendmail, files)
	wantRelayHosts(t, "many files", opts, "192.0.2.1/32", "more than 32 MB in all")
}

func TestUnreadableDomainsHaveANote(t *testing.T) {
	large := commentOfSize(maxTableSize)
	for server, files := range map[maillog.MTA]map[string]string{
		maillog.Sendmail: {"/etc/mail/sendmail.cf": "Cwa.example\nFw/etc/mail/names", "/etc/mail/names": large},
		maillog.Courier:  {"/etc/courier/locals": "a.example", "/etc/courier/esmtpacceptmailfor": large},
		maillog.OpenSMTPD: {"/etc/smtpd.conf": "table domains db:/etc/domains.db\n" +
			"match from any for domain <domains> action out\nmatch from any for domain a.example action out"},
	} {
		domains, notes, _ := MailDomains(t.Context(), hostWithServer(t, server, files))
		if !slices.Equal(domains, []string{"a.example"}) {
			t.Errorf("%v: got the domains %q, want a.example", server, domains)
		}
		if len(notes) != 1 || !strings.Contains(notes[0], "own_domains") {
			t.Errorf("%v: got the notes %q, want one about own_domains", server, notes)
		}
	}
}

// The entries are of the kinds that the packages of Debian and RHEL install.
func TestStockConfigsHaveNoNote(t *testing.T) {
	files := map[string]string{
		"/etc/mail/sendmail.cf": sendmailAccessConfig + "Cwlocalhost\nFw/etc/mail/local-host-names %[^\\#]\n",
		"/etc/mail/access": "Connect:localhost RELAY\nConnect:localhost.localdomain RELAY\nConnect:127 RELAY\n" +
			"Connect:[127.0.0.1] RELAY\nConnect:IPv6:::1 RELAY\nConnect:[IPv6:::1] RELAY\nGreetPause:127 0\n" +
			"GreetPause: 5000\nSpam:postmaster@ FRIEND\nreject@ REJECT\nConnect:224 REJECT\n",
		"/etc/courier/smtpaccess/default": "127.0.0.1\tallow,RELAYCLIENT\n10\tallow,RELAYCLIENT\n" +
			":0000:0000:0000:0000:0000:0000:0000:0001\tallow,RELAYCLIENT\n192.168\tallow,RELAYCLIENT\n",
		"/etc/smtpd.conf": "# the server's config\ntable aliases file:/etc/aliases\nlisten on localhost\n" +
			"action \"local\" maildir alias <aliases>\naction \"relay\" relay\nmatch for local action \"local\"\n" +
			"match from local for any action \"relay\"\n",
	}

	opts := hostWithFiles(t, files)
	_, hostNotes := RelayHosts(t.Context(), opts)
	_, domainNotes, _ := MailDomains(t.Context(), opts)
	if notes := append(hostNotes, domainNotes...); len(notes) > 0 {
		t.Errorf("got the notes %q, want none", notes)
	}
}

func TestFirstMatchingItemDecides(t *testing.T) {
	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	address := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}) }

	for range 100 {
		items := make([]networkItem, rnd.IntN(40))
		for i := range items {
			p := netip.PrefixFrom(address(rnd.IntN(256)), 26+rnd.IntN(7)).Masked()
			items[i] = networkItem{[]netip.Prefix{p}, rnd.IntN(2) == 0}
		}

		trusted := trustedAddresses(items)
		for i := range 256 {
			first := slices.IndexFunc(items, func(item networkItem) bool { return item.nets[0].Contains(address(i)) })
			want := first >= 0 && !items[first].isExcluded
			if got := trusted.Contains(address(i)); got != want {
				t.Fatalf("%v trusts %v: %t, want %t", items, address(i), got, want)
			}
		}
	}
}

func TestLargeVirtusertableHasANote(t *testing.T) {
	for size, note := range map[int]string{100: "", maxTableSize + 100: "virtusertable"} {
		opts := hostWithServer(t, maillog.Sendmail, map[string]string{
			"/etc/mail/sendmail.cf":   "CR192.0.2.1\nKvirtuser hash -o /etc/mail/virtusertable.db\n",
			"/etc/mail/virtusertable": commentOfSize(size),
		})
		wantRelayHosts(t, "virtusertable", opts, "192.0.2.1/32", note)
	}
}
