package mtaconf

import (
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// hostWithFiles returns options for a host without Postfix, whose Exim cannot be run.
func hostWithFiles(t *testing.T, files map[string]string) DiscoverOptions {
	root := t.TempDir()
	for path, text := range files {
		writeUnderRoot(t, root, path, text)
	}
	return DiscoverOptions{Root: root, Postconf: root + "/none", Exim: []string{fakeCommand(t, "exit 1")}}
}

func joinRelayHosts(hosts []RelayHost) string {
	var words []string
	for _, host := range hosts {
		words = append(words, host.Prefix.String())
	}
	return strings.Join(words, " ")
}

// wantRelayHosts checks the result of RelayHosts. note is a part of the only note, or "" if there must be none.
func wantRelayHosts(t *testing.T, name string, opts DiscoverOptions, want, note string) {
	t.Helper()
	hosts, notes := RelayHosts(t.Context(), opts)
	if got := joinRelayHosts(hosts); got != want {
		t.Errorf("%s: got the hosts %.200q, want %q", name, got, want)
	}

	switch {
	case note == "" && len(notes) > 0:
		t.Errorf("%s: got the notes %q, want none", name, notes)
	case note != "" && (len(notes) != 1 || !strings.Contains(notes[0], note)):
		t.Errorf("%s: got the notes %q, want one with %q", name, notes, note)
	}
}

func TestEximRelayHosts(t *testing.T) {
	for _, tt := range []struct{ list, want, note string }{
		{"localhost : @[] : 192.0.2.80 : 2001::db8::::/32", "192.0.2.80/32 2001:db8::/32", ""},
		{"<; ! 192.0.2.0/25 ; 192.0.2.1/24 ; !192.0.2.200", "192.0.2.128/25", ""},
		{"+office : 192.0.2.0/25", "192.0.2.0/24", ""},
		{"!+office : 192.0.2.0/24", "192.0.2.0/25", ""},
		{"/etc/hosts.txt", "198.51.100.128/25 2001:db8::1/128", ""},
		{"!/etc/hosts.txt : 198.51.100.0/24", "198.51.100.0/25", ""},
		{"net-iplsearch;/etc/keys", "203.0.113.0/25 203.0.113.200/32 2001:db8::2/128", ""},
		{"0.0.0.0/0 : 192.0.2.80", "192.0.2.80/32", "too wide"},
		{"!192.0.2.8 : 0.0.0.0/0", "", "too wide"},
		{"web.example.org : 192.0.2.80", "192.0.2.80/32", "web.example.org"},
		{"192.0.2.80 : !*.example.org : 198.51.100.0/24", "192.0.2.80/32", "all later entries"},
		{"!/etc/missing : 192.0.2.80", "", "all later entries"},
		{"!+others : 198.51.100.0/24", "", "all later entries"},
		{"${if eq{a}{b}{192.0.2.1 : 192.0.2.2 : 192.0.2.3}}", "", "string expansion"},
	} {
		opts := hostWithFiles(t, map[string]string{
			"/etc/exim.conf": "hostlist office = !192.0.2.0/25 : 192.0.2.0/24\nhostlist others = !192.0.2.8\n" +
				"hostlist relay_from_hosts = " + tt.list,
			"/etc/hosts.txt": "# offices\n!198.51.100.0/25\n198.51.100.0/24 # all\n2001:db8::1\n",
			"/etc/keys":      "203.0.113.0/25: a\n203.0.113.200\n\"2001:db8::2\": b\n",
		})

		hosts, notes := RelayHosts(t.Context(), opts)
		if got := joinRelayHosts(hosts); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.list, got, tt.want)
		}
		if got := strings.Join(notes, ""); !strings.Contains(got, tt.note) || tt.note == "" && got != "" {
			t.Errorf("%s: got the notes %q, want %q", tt.list, got, tt.note)
		}
	}
}

func TestDomainsAndRelayHostsOfEachServer(t *testing.T) {
	opts := map[maillog.MTA]map[string]string{
		maillog.Exim: {
			"/etc/exim.conf": "primary_hostname = a.example\ndomainlist relay_to_domains = dsearch;/etc/domains\n" +
				"domainlist local_domains = @ : localhost : !*.old.example : mysql;SELECT 1 : lsearch;/etc/local\n" +
				"hostlist relay_from_hosts = <; 192.0.2.0/24 ; 2001:db8::/32",
			"/etc/local":             "B.example: anna\nx.old.example: anna\n",
			"/etc/domains/c.example": "",
		},
		maillog.Sendmail: {
			"/etc/mail/sendmail.cf": "Fw/etc/mail/local-host-names %[^\\#]\nF{VirtHost}-o /etc/mail/virtual\n" +
				"Kaccess hash -T<TMPF> -o /etc/mail/access.db\nCwlocalhost c.example\n",
			"/etc/mail/local-host-names": "localhost\na.example\n",
			"/etc/mail/virtual":          "b.example\n",
			"/etc/mail/access": "Connect:192.0.2 RELAY\nConnect:IPv6:2001:db8 RELAY\n198.51.100.8 REJECT\n" +
				"GreetPause:203.0.113 0\nTo:203.0.113.1 RELAY\nConnect:example.org RELAY\n",
		},
		maillog.Courier: {
			"/etc/courier/locals":                         "localhost\na.example\n",
			"/etc/courier/hosteddomains/default":          "b.example\ta.example\n",
			"/etc/courier/esmtpacceptmailfor.dir/default": "c.example\n.d.example\n",
			"/etc/courier/smtpaccess/default": "192.0.2\tallow,RELAYCLIENT\n:2001:0db8\tallow,RELAYCLIENT\n" +
				"198.51.100.8\tdeny\n203.0.113\tallow,BLOCK\n",
		},
		maillog.OpenSMTPD: {
			"/etc/smtpd.conf": `table domains file:/etc/domains
table offices { 192.0.2.0/24, "2001:db8::/32" }
match from any for domain <domains> action "local"
match for domain "c.example" from any action "local"
match from any !for domain d.example action "local"
match from local for domain e.example action "relay"
match from src 198.51.100.8 for any reject
match from src 198.51.100.8 for any action "relay"
match from src <offices> for any action "relay"
match from src 203.0.113.0/24 auth for any action "relay"
match !from src 203.0.113.0/24 for any action "relay"`,
			"/etc/domains": "a.example\nb.example\n",
		},
	}

	for server, files := range opts {
		host := hostWithFiles(t, files)
		host.Running = Servers{server}

		domains, _, _ := MailDomains(t.Context(), host)
		slices.Sort(domains)
		if want := []string{"a.example", "b.example", "c.example"}; !slices.Equal(domains, want) {
			t.Errorf("%v: got the domains %q, want %q", server, domains, want)
		}
		hosts, _ := RelayHosts(t.Context(), host)
		if got, want := joinRelayHosts(hosts), "192.0.2.0/24 2001:db8::/32"; got != want {
			t.Errorf("%v: got the relay hosts %q, want %q", server, got, want)
		}

		host.Container = &Snapshot{}
		if hosts, _ := RelayHosts(t.Context(), host); len(hosts) > 0 {
			t.Errorf("%v: a container has the host's relay hosts %v", server, hosts)
		}
	}
}

func TestBCCAddressesOfContainer(t *testing.T) {
	files := map[string]string{
		"/p/main.cf":   "myhostname = mx.example.org\nalways_bcc = archive\nrecipient_bcc_maps = hash:/p/bcc\n",
		"/p/master.cf": "10025 inet n - n - - smtpd\n -o always_bcc=late@example.org\n",
		"/p/bcc":       "@example.net all@example.net\nanna@example.org boss@example.org\n",
	}
	snapshot, err := ReadSnapshot("/p", func(path string) ([]byte, error) { return []byte(files[path]), nil })
	must(t, err)

	got := ServerSettings(t.Context(), DiscoverOptions{Container: snapshot}).BCCAddresses
	if want := []string{"all@example.net", "archive@mx.example.org", "late@example.org"}; !slices.Equal(got, want) {
		t.Errorf("got the BCC addresses %q, want %q", got, want)
	}
}

func TestLessCommonListsOfEachServer(t *testing.T) {
	for server, files := range map[maillog.MTA]map[string]string{
		maillog.Sendmail: {
			"/etc/mail/sendmail.cf": "C{w}a.example\nC{VirtHost}b.example\nCR$={VirtHost}\nC{R}192.0.2.1 c.example\n" +
				"FR-o /etc/mail/relay-domains %[^\\#]\nKaccess cdb -T<TMPF> /etc/mail/access.cdb\n",
			"/etc/mail/relay-domains": "d.example\n",
			"/etc/mail/access": "To:e.example RELAY\nf.example RELAY\n192.0.2.2 RELAY\nTo:x.example REJECT\n" +
				"From:x.example RELAY\nConnect:x.example RELAY\nx.example OK\n198.51.100 REJECT\n",
		},
		maillog.Courier: {
			"/etc/courier/locals":                      "a.example\nb.example\nc.example\n",
			"/etc/courier/hosteddomains/site":          "d.example\ne.example\nf.example\n",
			"/etc/courier/hosteddomains/site~":         "x.example\n",
			"/etc/courier/smtpaccess/site":             "192.0.2.1\tallow,RELAYCLIENT\n192.0.2.2\tallow,RELAYCLIENT=\n",
			"/etc/courier/smtpaccess/site~":            "198.51.100.1\tallow,RELAYCLIENT\n",
			"/etc/courier/smtpaccess/site.dpkg-old":    "198.51.100.2\tallow,RELAYCLIENT\n",
			"/etc/courier/smtpaccess/old/subdirectory": "198.51.100.3\tallow,RELAYCLIENT\n",
		},
		maillog.OpenSMTPD: {
			"/etc/smtpd/smtpd.conf": `table domains { a.example, b.example, c.example, d.example, e.example }
match from any for domain <domains> rcpt-to <users> action "local"
match from any rcpt-to <users> for domain f.example action "relay"
match from any for domain x.example rcpt-to <former> reject
match from any auth for domain x.example action "relay"
match from src 198.51.100.1 for any rcpt-to <partners> action "relay"
match from src { 192.0.2.1, 192.0.2.2 } for any action "relay"`,
		},
	} {
		host := hostWithFiles(t, files)
		host.Running = Servers{server}

		domains, _, _ := MailDomains(t.Context(), host)
		const wantDomains = "a.example b.example c.example d.example e.example f.example"
		if got := strings.Join(slices.Sorted(slices.Values(domains)), " "); got != wantDomains {
			t.Errorf("%v: got the domains %q, want %q", server, got, wantDomains)
		}
		hosts, _ := RelayHosts(t.Context(), host)
		if got, want := joinRelayHosts(hosts), "192.0.2.1/32 192.0.2.2/32"; got != want {
			t.Errorf("%v: got the relay hosts %q, want %q", server, got, want)
		}
	}
}
