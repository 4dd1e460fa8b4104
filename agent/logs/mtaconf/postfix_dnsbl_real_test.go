//go:build linux

package mtaconf_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestDNSBLsAreReadFromRealPostfix queries a real Postfix with two instances. The second uses variables and overrides
// in master.cf.
func TestDNSBLsAreReadFromRealPostfix(t *testing.T) {
	testenv.Require(t, testenv.Slow, testenv.Kernel)
	root, err := lab.PostfixRoot(t.Context(), lab.CacheDir(), func(s string) { t.Log(s) })
	testenv.Require(t, testenv.Packages(err))

	network, err := lab.New()
	must(t, err)
	t.Cleanup(func() {
		if err := network.Close(); err != nil {
			t.Errorf("cannot close the lab: %v", err)
		}
	})
	top, err := network.StandardTopology()
	must(t, err)

	postfix, err := lab.StartPostfix(t.Context(), top.MX[0], root, filepath.Join(network.Dir(), "mta"), lab.Options{
		Postscreen: true,
		Main: map[string]string{
			"postscreen_dnsbl_action":    "enforce",
			"postscreen_dnsbl_threshold": "4",
			"postscreen_dnsbl_sites":     "key.zen.example.net=127.0.0.[2..11]*3, bl.example.net*2, wl.example.net*-2",
			"smtpd_client_restrictions": "permit_mynetworks, reject_rbl_client bl.example.net, " +
				"warn_if_reject reject_rbl_client new.example.net",
		},
	})
	must(t, err)

	// Add a second instance, and a third one that is not enabled.
	main, err := os.ReadFile(filepath.Join(postfix.ConfDir(), "main.cf"))
	must(t, err)
	instances := fmt.Sprintf("multi_instance_directories = %[1]s/second %[1]s/off\n", postfix.ConfDir())
	for name, text := range map[string]string{
		"main.cf": string(main) + instances,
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
		path := filepath.Join(postfix.ConfDir(), name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		must(t, os.WriteFile(path, []byte(text), 0o644))
	}

	postconf := filepath.Join(postfix.Bin(), "postconf")
	got, err := mtaconf.RejectingDNSBLs(t.Context(), mtaconf.DiscoverOptions{Postconf: postconf})
	must(t, err)

	want := []mtaconf.DNSBL{
		// The first instance: postscreen's lists with a positive weight, and then smtpd's.
		{Name: "key.zen.example.net", Filter: "127.0.0.[2..11]", Weight: 3},
		{Name: "bl.example.net", Weight: 2},
		{Name: "bl.example.net"},

		// The second instance: master.cf overrides main.example.net, and the submission service does not count.
		{Name: "own.example.net"},
		{Name: "secret.zen.example.net", Filter: "127.0.0.[2..11]"},
		{Name: "strict.example.net"},
	}
	if diff := cmp.Diff(want, got.Sites); diff != "" {
		t.Errorf("Sites mismatch (-want +got):\n%s", diff)
	}
	if got.Threshold != 4 {
		t.Errorf("Threshold = %d, want 4", got.Threshold)
	}

	// A snapshot, which is used for containers, must agree with postconf.
	compareWithPostconf(t, postconf, filepath.Join(postfix.ConfDir(), "second"))
}

// compareWithPostconf checks that a snapshot of the configuration in dir gives the same results as the real postconf.
func compareWithPostconf(t *testing.T, postconf, dir string) {
	t.Helper()

	// Add every form of conditional expansion.
	mainCF, err := os.ReadFile(filepath.Join(dir, "main.cf"))
	must(t, err)
	mainCF = append(mainCF, `myhostname = mx.example.org
empty =
relay_domains = ${key?{a.example}:{b.example}} ${empty?{c.example}:{d.example}} ${key:{e.example}} ${empty:f.example}
	$(key).example ${key?${empty:g.$mydomain}}
`...)

	must(t, os.WriteFile(filepath.Join(dir, "main.cf"), mainCF, 0o644))
	wrapper := filepath.Join(dir, "postconf")
	must(t, os.WriteFile(wrapper, []byte("#!/bin/sh\nexec "+postconf+" -c "+dir+` "$@"`), 0o755))

	snapshot, err := mtaconf.ReadSnapshot(dir, os.ReadFile)
	must(t, err)

	describe := func(o mtaconf.DiscoverOptions) string {
		ctx := t.Context()
		return fmt.Sprintln(mtaconf.RejectingDNSBLs(ctx, o)) + fmt.Sprintln(mtaconf.MailDomains(ctx, o)) +
			fmt.Sprintln(mtaconf.QueryProcessLimit(ctx, []uint16{25}, o)) + fmt.Sprintln(mtaconf.HeloName(ctx, o))
	}
	got := describe(mtaconf.DiscoverOptions{Container: snapshot})
	want := describe(mtaconf.DiscoverOptions{Postconf: wrapper})
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the snapshot differs from postconf (-want +got):\n%s", diff)
	}
}
