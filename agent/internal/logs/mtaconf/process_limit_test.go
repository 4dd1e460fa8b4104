package mtaconf

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestParseServicesFindsProcessLimit(t *testing.T) {
	const submission = "submission inet n - y - 7 smtpd\n    -o smtpd_tls_security_level=encrypt\nsubmissions inet n - y - - smtpd\n"
	mx := []uint16{25}
	users := []uint16{587, 465}
	for _, c := range []struct {
		services string
		ports    []uint16
		want     ProcessLimit
	}{
		{"", mx, ProcessLimit{}},
		{submission + "smtp inet n - y - - smtpd", mx, ProcessLimit{Server: "Postfix", Limit: 100}},
		{"smtp       inet  n       -       y       -       30      smtpd -o x=y\n", mx, ProcessLimit{Server: "Postfix", Limit: 30}},
		{"192.0.2.25:25 inet n - y - 20 smtpd\n[::]:smtp inet n - y - 30 smtpd", mx, ProcessLimit{Server: "Postfix", Limit: 20}},
		{"[::]:smtp inet n - y - 0 smtpd\n", mx, ProcessLimit{Server: "Postfix"}}, // maxproc 0 means unlimited
		{submission, mx, ProcessLimit{}},
		{submission, users, ProcessLimit{Server: "Postfix", Limit: 7}},
		{"2525 inet n - y - 9 smtpd\n", []uint16{2525}, ProcessLimit{Server: "Postfix", Limit: 9}},
		{"smtp inet n - y - 1 postscreen\nsmtpd pass - - y - 40 smtpd\n" + submission, mx, ProcessLimit{Server: "postscreen", Limit: 40, RejectsExcess: true}},
		{"smtp inet n - y - 1 postscreen\nsmtpd pass - - y - 40 smtpd\n" + submission, users, ProcessLimit{Server: "Postfix", Limit: 7}},
	} {
		if got, postscreens := parseServices(c.services, c.ports, 100); got != c.want || slices.Contains(postscreens, "smtp/inet") != got.RejectsExcess {
			t.Errorf("%q, ports %v: %+v, want %+v", c.services, c.ports, got, c.want)
		}
	}
}

func TestQueryProcessLimitForEachMTA(t *testing.T) {
	postfix := func(services, limits string) string {
		return fmt.Sprintf("case \"$*\" in -M) echo '%s';; %s esac", services, limits)
	}
	const screened = "smtp inet n - y - 1 postscreen\nsmtpd pass - - y - - smtpd"
	for _, c := range []struct {
		name                       string
		postconf, exim             string // scripts for the fake commands; empty if not installed
		eximConfig, sendmailConfig string
		want                       ProcessLimit
	}{
		{name: "no limit reported"},
		{name: "postscreen", postconf: postfix(screened, "*pre_queue*) echo 50;; *wait) echo 1m;; *) echo 100;;"), want: ProcessLimit{"postscreen", 50, true, false, time.Minute}},
		{name: "postscreen with options in master.cf", want: ProcessLimit{"postscreen", 70, true, false, 12 * time.Second},
			postconf: postfix(screened, "*-P) echo smtp/inet/postscreen_greet_wait = 12; echo smtp/inet/postscreen_pre_queue_limit = 70;; *) echo 100;;")},
		{name: "two postscreen services", want: ProcessLimit{"postscreen", 70, true, false, 12 * time.Second},
			postconf: postfix("192.0.2.1:smtp inet n - y - 1 postscreen\n"+screened,
				"*-P) echo 192.0.2.1:smtp/inet/postscreen_greet_wait = 12; echo 192.0.2.1:smtp/inet/postscreen_pre_queue_limit = 70;; *wait) echo 6s;; *) echo 100;;")},
		{name: "postscreen before a few smtpd", postconf: postfix(screened, "*_queue_*) echo 100;; *wait) echo;; *) echo 30;;"), want: ProcessLimit{"postscreen", 30, true, false, 6 * time.Second}},
		{name: "Exim behind a Postfix that only sends", postconf: postfix("smtp unix - - y - - smtp", "*) echo 100;;"),
			exim: "printf 'smtp_accept_max = 200\\nsmtp_accept_reserve = 10\\n'", want: ProcessLimit{"Exim", 190, true, true, 0}},
		{name: "Exim that does not answer", exim: "exit 1", eximConfig: "smtp_accept_max=50\n", want: ProcessLimit{"Exim", 50, true, true, 0}},
		{name: "Exim with a macro", exim: "exit 1", eximConfig: "smtp_accept_max = MOST\n", want: ProcessLimit{"Exim", 20, true, true, 0}},
		{name: "Exim without a limit", exim: "echo smtp_accept_max = 0", want: ProcessLimit{"Exim", 0, true, true, 0}},
		{name: "leftovers of an Exim installation", eximConfig: "smtp_accept_max=50\n"},
		{name: "Sendmail", sendmailConfig: "#O MaxDaemonChildren=0\nO MaxDaemonChildren=12\n", want: ProcessLimit{"Sendmail", 12, true, true, 0}},
		{name: "Sendmail by default", sendmailConfig: "#O MaxDaemonChildren=0\n", want: ProcessLimit{"Sendmail", 0, true, true, 0}},
	} {
		none := filepath.Join(t.TempDir(), "none")
		opts := DiscoverOptions{Root: t.TempDir(), Postconf: none, Exim: []string{none}}
		if c.postconf != "" {
			opts.Postconf = fakeCommand(t, c.postconf)
		}
		if c.exim != "" {
			opts.Exim = append(opts.Exim, fakeCommand(t, c.exim))
		}
		for path, text := range map[string]string{"/etc/exim4/exim4.conf": c.eximConfig, "/etc/mail/sendmail.cf": c.sendmailConfig} {
			if text != "" {
				must(t, os.MkdirAll(filepath.Dir(opts.underRoot(path)), 0o755))
				must(t, os.WriteFile(opts.underRoot(path), []byte(text+"\n"), 0o644))
			}
		}
		if got, err := QueryProcessLimit(t.Context(), []uint16{25}, opts); err != nil || got != c.want {
			t.Errorf("%s: %+v, %v, want %+v", c.name, got, err, c.want)
		}
	}
}

// The caller must be able to tell a default from a setting, so that it can keep the values of an earlier query.
func TestQueryProcessLimitReportsUnreadSettings(t *testing.T) {
	for _, failing := range []string{"*-P", "*greet_wait", "*pre_queue_limit"} {
		postconf := fakeCommand(t, `case "$*" in -M) echo smtp inet n - y - 1 postscreen;; `+failing+`) exit 1;; *) echo 100;; esac`)
		if got, err := QueryProcessLimit(t.Context(), []uint16{25}, DiscoverOptions{Postconf: postconf}); err == nil || got.GreetWait == 0 {
			t.Errorf("postconf %s fails: got %+v, %v", failing, got, err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	if got, err := eximProcessLimit(ctx, &DiscoverOptions{Exim: []string{fakeCommand(t, "exec sleep 1000")}, Root: t.TempDir()}); err == nil || got.Limit != eximDefaultLimit {
		t.Errorf("Exim times out: got %+v, %v", got, err)
	}
}
