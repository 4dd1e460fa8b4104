//go:build linux

package mtaconf_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestDNSBLsAreReadFromRealPostfix queries a real Postfix with two instances. The second uses variables and overrides
// in master.cf.
func TestDNSBLsAreReadFromRealPostfix(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	root, err := lab.PostfixRoot(t.Context(), lab.CacheDir(), func(s string) { t.Log(s) })
	testenv.Require(t, testenv.Packages(err))
	l, err := lab.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
	top, err := l.StandardTopology()
	if err != nil {
		t.Fatal(err)
	}
	p, err := lab.StartPostfix(t.Context(), top.MX[0], root, filepath.Join(l.Dir(), "mta"), lab.Options{
		Postscreen: true,
		Main: map[string]string{
			"postscreen_dnsbl_action":    "enforce",
			"postscreen_dnsbl_threshold": "4",
			"postscreen_dnsbl_sites":     "key.zen.example.net=127.0.0.[2..11]*3, bl.example.net*2, wl.example.net*-2",
			"smtpd_client_restrictions":  "permit_mynetworks, reject_rbl_client bl.example.net, warn_if_reject reject_rbl_client new.example.net",
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	main, err := os.ReadFile(filepath.Join(p.ConfDir(), "main.cf"))
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"main.cf": string(main) + fmt.Sprintf("multi_instance_directories = %[1]s/second %[1]s/off\n", p.ConfDir()),
		"second/main.cf": `compatibility_level = 3.6
multi_instance_enable = yes
key = secret
zen = ${key?$key.}zen.example.net
smtpd_restriction_classes = strict
strict = reject_rbl_client
	strict.example.net
smtpd_recipient_restrictions =
	permit_mynetworks,
	reject_rbl_client $zen=127.0.0.[2..11],
	check_client_access { inline:{ {192.0.2.1 = strict} } }
smtpd_client_restrictions = reject_rbl_client main.example.net
`,
		"second/master.cf": `192.0.2.26:smtp inet n - n - - smtpd
  -o { smtpd_client_restrictions = permit_mynetworks, reject_rbl_client own.example.net }
submission inet n - n - - smtpd
  -o smtpd_client_restrictions=reject_rbl_client,users.example.net
`,
		"off/main.cf":   "compatibility_level = 3.6\nsmtpd_client_restrictions = reject_rbl_client off.example.net\n",
		"off/master.cf": "smtp inet n - n - - smtpd\n",
	} {
		path := filepath.Join(p.ConfDir(), name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	s, err := mtaconf.RejectingDNSBLs(t.Context(), mtaconf.DiscoverOptions{Postconf: filepath.Join(p.Bin(), "postconf")})
	got := s.Sites
	threshold := s.Threshold
	want := []mtaconf.DNSBL{
		{Name: "key.zen.example.net", Filter: "127.0.0.[2..11]", Weight: 3}, {Name: "bl.example.net", Weight: 2}, {Name: "bl.example.net"},
		{Name: "own.example.net"}, {Name: "secret.zen.example.net", Filter: "127.0.0.[2..11]"}, {Name: "strict.example.net"},
	}
	if err != nil || threshold != 4 || !slices.Equal(got, want) {
		t.Errorf("got  %v, %d, %v\nwant %v, 4", got, threshold, err, want)
	}

	// A snapshot, which is used for containers, must agree with postconf.
	dir := filepath.Join(p.ConfDir(), "second")
	compareWithPostconf(t, filepath.Join(p.Bin(), "postconf"), dir)
}

// compareWithPostconf checks that a snapshot of the configuration in dir gives the same results as the real postconf.
func compareWithPostconf(t *testing.T, postconf, dir string) {
	t.Helper()
	mainCF, err := os.ReadFile(filepath.Join(dir, "main.cf"))
	if err != nil {
		t.Fatal(err)
	}
	mainCF = append(mainCF, `myhostname = mx.example.org
empty =
relay_domains = ${key?{a.example}:{b.example}} ${empty?{c.example}:{d.example}} ${key:{e.example}} ${empty:f.example}
	$(key).example ${key?${empty:g.$mydomain}}
`...)
	wrapper := filepath.Join(dir, "postconf")
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "main.cf"), mainCF, 0o644),
		os.WriteFile(wrapper, []byte("#!/bin/sh\nexec "+postconf+" -c "+dir+` "$@"`), 0o755)); err != nil {
		t.Fatal(err)
	}
	snapshot, err := mtaconf.ReadSnapshot(dir, os.ReadFile)
	if err != nil {
		t.Fatal(err)
	}
	describe := func(o mtaconf.DiscoverOptions) string {
		ctx := t.Context()
		return fmt.Sprintln(mtaconf.RejectingDNSBLs(ctx, o)) + fmt.Sprintln(mtaconf.MailDomains(ctx, o)) +
			fmt.Sprintln(mtaconf.QueryProcessLimit(ctx, []uint16{25}, o)) + fmt.Sprintln(mtaconf.HeloName(ctx, o))
	}
	if got, want := describe(mtaconf.DiscoverOptions{Container: snapshot}), describe(mtaconf.DiscoverOptions{Postconf: wrapper}); got != want {
		t.Errorf("the snapshot gives\n%s\npostconf gives\n%s", got, want)
	}
}
