package mtaconf

import (
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// readSnapshot returns options for a container that has the given files, with Postfix's config in /conf.
func readSnapshot(files map[string]string) (DiscoverOptions, error) {
	s, err := ReadSnapshot("/conf", func(path string) ([]byte, error) {
		if text, ok := files[path]; ok {
			return []byte(text), nil
		}
		return nil, fs.ErrNotExist
	})
	return DiscoverOptions{Container: s}, err
}

// A snapshot of a container's config files must answer every query for which the host's postconf would be run.
func TestSnapshotAnswersAllQueries(t *testing.T) {
	opts, err := readSnapshot(map[string]string{
		"/etc/hostname": "mail.example.org\n",
		"/conf/main.cf": "mynetworks = 192.0.2.1\r\n" +
			"mynetworks = 127.0.0.0/8\n  # comment\n\n\t[fe80::]/10, 203.0.113.0/24\n" +
			"virtual_mailbox_domains = $config_directory/vhost, proxy:mysql:/conf/sql.cf\n" +
			"relay_domains = proxy:mysql:/conf/relay.cf\n" +
			"virtual_alias_maps = texthash:/conf/virtual\n" +
			"default_process_limit = 40\n" +
			"postscreen_dnsbl_action = drop\n" +
			"postscreen_dnsbl_sites = bl.example.net*2\n",
		"/conf/master.cf": "smtp inet n - n - 1 postscreen\n" +
			"smtpd pass - - n - - smtpd\n" +
			"  -o smtpd_client_restrictions=reject_rbl_client,own.example.net\n" +
			"submission inet n - n - 7 smtpd\n",
		"/conf/vhost":   "Example.COM\n",
		"/conf/virtual": "anna@example.net bert@example.org\nexample.net ok\n",
	})
	must(t, err)
	ctx := t.Context()

	nets, _, err := MyNetworks(ctx, opts)
	must(t, err)
	if want := netip.MustParsePrefix("203.0.113.0/24"); len(nets) != 3 || !slices.Contains(nets, want) {
		t.Errorf("MyNetworks = %v, want three networks that include %s", nets, want)
	}

	domains, notes, err := MailDomains(ctx, opts)
	must(t, err)
	if want := []string{"mail.example.org", "example.net", "example.com"}; !slices.Equal(domains, want) {
		t.Errorf("MailDomains = %q, want %q", domains, want)
	}
	if len(notes) != 1 || !strings.Contains(notes[0], "mysql") {
		t.Errorf("MailDomains returned the notes %q, want one about mysql", notes)
	}
	if strings.Contains(fmt.Sprint(opts.Container.Domains), "anna") {
		t.Errorf("the snapshot holds %v, want no email address", opts.Container.Domains)
	}

	dnsbls, err := RejectingDNSBLs(ctx, opts)
	must(t, err)
	want := DNSBLSettings{Sites: []DNSBL{{Name: "bl.example.net", Weight: 2}, {Name: "own.example.net"}}, Threshold: 1}
	if diff := cmp.Diff(want, dnsbls); diff != "" {
		t.Errorf("RejectingDNSBLs mismatch (-want +got):\n%s", diff)
	}

	for port, want := range map[uint16]ProcessLimit{
		25:  {Server: "postscreen", Limit: 40, RejectsExcess: true, GreetWait: defaultGreetWait},
		587: {Server: "Postfix", Limit: 7},
		465: {},
	} {
		got, err := QueryProcessLimit(ctx, []uint16{port}, opts)
		if err != nil || got != want {
			t.Errorf("QueryProcessLimit(%d) = %+v, %v; want %+v", port, got, err, want)
		}
	}

	if name, err := HeloName(ctx, opts); name != "mail.example.org" {
		t.Errorf("HeloName = %q, %v; want mail.example.org", name, err)
	}
	if warning := CheckOpenRelay(ctx, opts); warning != "" {
		t.Errorf("CheckOpenRelay = %q, want no warning about a link-local range", warning)
	}
}

func TestContainerWithoutPostfixIgnoresHost(t *testing.T) {
	opts := DiscoverOptions{Container: &Snapshot{}, Postconf: "echo", Exim: []string{"echo"}}
	if _, _, err := MyNetworks(t.Context(), opts); !IsNotInstalled(err) {
		t.Errorf("MyNetworks returned %v, want an error about the missing Postfix", err)
	}
	if limit, err := QueryProcessLimit(t.Context(), []uint16{25}, opts); limit != (ProcessLimit{}) || err != nil {
		t.Errorf("QueryProcessLimit = %+v, %v; want no limit", limit, err)
	}
}

func TestSnapshotRejectsOversizedConfig(t *testing.T) {
	// Each parameter is twice as long as the one before, so p60 has 2^60 bytes.
	doubling := "p0 = x\n"
	for i := range 60 {
		doubling += fmt.Sprintf("p%d = $p%d$p%[2]d\n", i+1, i)
	}

	for name, mainCF := range map[string]string{
		"a circular parameter":  "mydestination = $mydestination",
		"a long value":          "mydestination = " + strings.Repeat("example.org ", 10_000),
		"too many classes":      "smtpd_restriction_classes = " + strings.Repeat("class ", maxSnapshotClasses+1),
		"exponential expansion": doubling + "mydestination = $p60",
		"deep nesting":          "a = 1\nmydestination = " + strings.Repeat("${a?", 100_000),
	} {
		_, err := readSnapshot(map[string]string{"/conf/main.cf": mainCF, "/conf/master.cf": ""})
		if err == nil {
			t.Errorf("ReadSnapshot accepted a main.cf with %s, want an error", name)
		}
	}
}

func FuzzSnapshot(f *testing.F) {
	f.Add("a = b\nmydestination = ${a?{x}:{y}} $(a) ${b:$$} /conf/master.cf",
		"smtp inet n - n - - smtpd\n -o { a = ${a} } -ob=c")
	f.Add("smtpd_restriction_classes = -P -M\nmynetworks = ${", "x -o a=$")

	f.Fuzz(func(t *testing.T, mainCF, masterCF string) {
		opts, err := readSnapshot(map[string]string{"/conf/main.cf": mainCF, "/conf/master.cf": masterCF})
		if err != nil {
			return
		}

		_, _ = RejectingDNSBLs(t.Context(), opts)
		_, _ = QueryProcessLimit(t.Context(), []uint16{25}, opts)
		CheckOpenRelay(t.Context(), opts)
		domains, _, _ := MailDomains(t.Context(), opts)
		if slices.ContainsFunc(domains, func(d string) bool { return !IsDomain(d) }) {
			t.Errorf("MailDomains = %q, want only valid domains", domains)
		}
	})
}

// Each case is another way to set a wait of 10 seconds for a server that is not under stress.
func TestSnapshotReadsGreetWait(t *testing.T) {
	for _, tt := range []struct{ main, options string }{
		{main: "postscreen_greet_wait = 10s"},
		{main: "postscreen_greet_wait = ${stress?2}${stress:10}s"},
		{main: "postscreen_greet_wait = ${stress?{2}:{10}}s"},
		{main: "postscreen_greet_wait = 3s", options: "-o postscreen_greet_wait=10"},
		{options: "-osyslog_name=x -opostscreen_greet_wait=${stress?{2}:{10}}s -v"},
		{options: "-o { postscreen_greet_wait = ${stress?{2}:{10}}s }"},
		{options: "-o {postscreen_greet_wait=10s}\n\t-o { postscreen_greet_banner = x -o postscreen_greet_wait=1 }"},
	} {
		opts, err := readSnapshot(map[string]string{
			"/conf/main.cf":   tt.main,
			"/conf/master.cf": "smtp inet n - n - 1 postscreen " + tt.options,
		})
		must(t, err)

		got, err := QueryProcessLimit(t.Context(), []uint16{25}, opts)
		if got.GreetWait != 10*time.Second || err != nil {
			t.Errorf("%+v: GreetWait = %v, %v; want 10s", tt, got.GreetWait, err)
		}
	}
}
