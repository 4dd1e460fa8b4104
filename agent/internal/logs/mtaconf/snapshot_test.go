package mtaconf

import (
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

func readSnapshot(files map[string]string) (DiscoverOptions, error) {
	s, err := ReadSnapshot("/conf", func(path string) ([]byte, error) {
		if text, ok := files[path]; ok {
			return []byte(text), nil
		}
		return nil, fs.ErrNotExist
	})
	return DiscoverOptions{Container: s}, err
}

func TestSnapshotAnswersAllQueries(t *testing.T) {
	o, err := readSnapshot(map[string]string{
		"/etc/hostname": "mail.example.org\n",
		"/conf/main.cf": "mynetworks = 192.0.2.1\r\nmynetworks = 127.0.0.0/8\n  # comment\n\n\t[fe80::]/10, 203.0.113.0/24\n" +
			"virtual_mailbox_domains = $config_directory/vhost, proxy:mysql:/conf/sql.cf\nvirtual_alias_maps = texthash:/conf/virtual\n" +
			"default_process_limit = 40\npostscreen_dnsbl_action = drop\npostscreen_dnsbl_sites = bl.example.net*2\n",
		"/conf/master.cf": "smtp inet n - n - 1 postscreen\nsmtpd pass - - n - - smtpd\n  -o smtpd_client_restrictions=reject_rbl_client,own.example.net\n" +
			"submission inet n - n - 7 smtpd\n",
		"/conf/vhost":   "Example.COM\n",
		"/conf/virtual": "anna@example.net bert@example.org\nexample.net ok\n",
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx := t.Context()
	if nets, _, err := MyNetworks(ctx, o); len(nets) != 3 || nets[2] != netip.MustParsePrefix("203.0.113.0/24") {
		t.Errorf("mynetworks: %v, %v", nets, err)
	}
	domains, notes, err := MailDomains(ctx, o)
	if !slices.Equal(domains, []string{"mail.example.org", "example.net", "example.com"}) || len(notes) != 1 || !strings.Contains(notes[0], "mysql") {
		t.Errorf("domains: %q, %q, %v", domains, notes, err)
	}
	if strings.Contains(fmt.Sprint(o.Container.Domains), "anna") {
		t.Errorf("the snapshot has an email address: %v", o.Container.Domains)
	}
	if s, err := RejectingDNSBLs(ctx, o); s.Threshold != 1 ||
		!slices.Equal(s.Sites, []DNSBL{{"bl.example.net", "", 2}, {"own.example.net", "", 0}}) {
		t.Errorf("DNSBLs: %+v, %v", s, err)
	}
	for port, want := range map[uint16]ProcessLimit{25: {Server: "postscreen", Limit: 40, RejectsExcess: true, GreetWait: defaultGreetWait}, 587: {Server: "Postfix", Limit: 7}, 465: {}} {
		if got, err := QueryProcessLimit(ctx, []uint16{port}, o); got != want || err != nil {
			t.Errorf("port %d: got %+v, %v; want %+v", port, got, err, want)
		}
	}
	if name, err := HeloName(ctx, o); name != "mail.example.org" {
		t.Errorf("HELO name: %q, %v", name, err)
	}
	if warning := CheckOpenRelay(ctx, o); warning != "" {
		t.Errorf("a link-local range makes an open relay: %s", warning)
	}
}

func TestContainerWithoutPostfixIgnoresHost(t *testing.T) {
	o := DiscoverOptions{Container: &Snapshot{}, Postconf: "echo", Exim: []string{"echo"}}
	if _, _, err := MyNetworks(t.Context(), o); !IsNotInstalled(err) {
		t.Errorf("got %v", err)
	}
	if limit, err := QueryProcessLimit(t.Context(), []uint16{25}, o); limit != (ProcessLimit{}) || err != nil {
		t.Errorf("got %+v, %v", limit, err)
	}
}

func TestSnapshotRejectsOversizedConfig(t *testing.T) {
	doubling := "p0 = x\n"
	for i := range 60 {
		doubling += fmt.Sprintf("p%d = $p%d$p%[2]d\n", i+1, i)
	}
	for _, mainCF := range []string{
		"mydestination = $mydestination",
		"mydestination = " + strings.Repeat("example.org ", 10_000),
		"smtpd_restriction_classes = " + strings.Repeat("class ", 101),
		doubling + "mydestination = $p60",
		"a = 1\nmydestination = " + strings.Repeat("${a?", 100_000),
	} {
		if _, err := readSnapshot(map[string]string{"/conf/main.cf": mainCF, "/conf/master.cf": ""}); err == nil {
			t.Errorf("%.40q: no error", mainCF)
		}
	}
}

func FuzzSnapshot(f *testing.F) {
	f.Add("a = b\nmydestination = ${a?{x}:{y}} $(a) ${b:$$} /conf/master.cf", "smtp inet n - n - - smtpd\n -o { a = ${a} } -ob=c")
	f.Add("smtpd_restriction_classes = -P -M\nmynetworks = ${", "x -o a=$")
	f.Fuzz(func(t *testing.T, mainCF, masterCF string) {
		o, err := readSnapshot(map[string]string{"/conf/main.cf": mainCF, "/conf/master.cf": masterCF})
		if err != nil {
			return
		}
		_, _ = RejectingDNSBLs(t.Context(), o)
		_, _ = QueryProcessLimit(t.Context(), []uint16{25}, o)
		CheckOpenRelay(t.Context(), o)
		if domains, _, _ := MailDomains(t.Context(), o); slices.ContainsFunc(domains, func(d string) bool { return !isDomain(d) }) {
			t.Errorf("invalid domain in %q", domains)
		}
	})
}

func TestSnapshotReadsGreetWait(t *testing.T) {
	for _, c := range []struct{ main, options string }{
		{main: "postscreen_greet_wait = 10s"},
		{main: "postscreen_greet_wait = ${stress?2}${stress:10}s"},
		{main: "postscreen_greet_wait = ${stress?{2}:{10}}s"},
		{main: "postscreen_greet_wait = 3s", options: "-o postscreen_greet_wait=10"},
		{options: "-osyslog_name=x -opostscreen_greet_wait=${stress?{2}:{10}}s -v"},
		{options: "-o { postscreen_greet_wait = ${stress?{2}:{10}}s }"},
		{options: "-o {postscreen_greet_wait=10s}\n\t-o { postscreen_greet_banner = x -o postscreen_greet_wait=1 }"},
	} {
		o, err := readSnapshot(map[string]string{"/conf/main.cf": c.main, "/conf/master.cf": "smtp inet n - n - 1 postscreen " + c.options})
		must(t, err)
		if got, err := QueryProcessLimit(t.Context(), []uint16{25}, o); got.GreetWait != 10*time.Second || err != nil {
			t.Errorf("%+v: got %v, %v; want 10s", c, got.GreetWait, err)
		}
	}
}
