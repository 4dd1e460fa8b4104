package daemons

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestDaemonTableListsEverySupportedMTA checks that All has a user, a unit and a tag for every mail server that
// package maillog parses, and that each line of maillog's corpus is attributed to a server.
func TestDaemonTableListsEverySupportedMTA(t *testing.T) {
	for _, name := range maillog.MTANames()[maillog.Auto+1 : maillog.Format] {
		found := false
		for _, d := range All {
			found = found || strings.EqualFold(d.Name, name) && len(d.users) > 0 && len(d.Units) > 0 && len(d.tags) > 0
		}
		if !found {
			t.Errorf("All has no complete entry for %s", name)
		}
		corpus, err := os.ReadFile("../../parse/maillog/testdata/" + name + ".txt")
		if err != nil {
			t.Error(err)
		}
		lines := bytes.Split(corpus, []byte("\n"))
		n := 0
		for i := range len(lines) - 1 {
			_, header, _ := bytes.Cut(lines[i], []byte(" mx1 ")) // only syslog lines need a tag; direct logs are found by path
			if means, ok := bytes.CutPrefix(lines[i+1], []byte("\t= ")); !ok || bytes.Equal(means, []byte("none")) || len(header) == 0 {
				continue
			}
			n++
			if bytes.HasPrefix(header, []byte("auth")) || bytes.HasPrefix(header, []byte("last message repeated")) {
				continue // PAM writes "auth" lines to auth.log, and syslogd writes the repeat notices
			}
			if server, _ := ForLine(lines[i]); server < 0 {
				t.Errorf("line is not attributed to any mail server: %.120s", lines[i])
			}
		}
		if n < 3 {
			t.Errorf("only %d syslog lines for %s", n, name)
		}
	}
}

func TestDiscoveryRecognizesDovecotInstances(t *testing.T) {
	for text, want := range map[string]int{
		"dovecot2[7]: master: starting up":     Dovecot,
		"backend: imap-login: Login: user=<a>": Dovecot,
		"backend: job done":                    -1,
		"tickets[7]: imap-login: Login":        -1,
	} {
		if got, _ := ForLine([]byte("Mar  2 10:00:00 mx1 " + text)); got != want {
			t.Errorf("ForLine(%q) = %d, want %d", text, got, want)
		}
	}
}

func TestDaemonForLineRecognizesSyslogTags(t *testing.T) {
	for line, want := range map[string]int{
		"Dec 10 08:00:00 mx1 postfix/smtpd[71]: connect from unknown[192.0.2.1]":                                  Postfix,
		"Dec 10 08:00:00 mx1 dovecot: imap-login: Login: user=<anna>, method=PLAIN, rip=192.0.2.1, lip=192.0.2.9": Dovecot,
		"Dec 10 08:00:00 mx1 CRON[7]: (root) CMD (true) by postfix/smtpd[71]: dovecot: connect":                   -1,
		"": -1, "     ": -1,
		"2026-12-10T08:00:00.123456+01:00 mx1 postfix-in/smtpd[7]: x":               Postfix,
		"Dec 10 08:00:00 mx1 mx2/submission/smtpd[7]: x":                            Postfix,
		"<22>1 2026-12-10T08:00:00Z mx1 postfix/smtpd 7 - - x":                      Postfix,
		"Dec 10 08:00:00 [postfix/smtpd] x":                                         Postfix,
		"Dec 10 08:00:00 mx1 smtpd[7]: 0123456789abcdef smtp connected address=...": OpenSMTPD,
		"Dec 10 08:00:00 mx1 sm-mta[7]: x":                                          Sendmail,
		"Dec 10 08:00:00 mx1 exim[7]: x":                                            Exim,
		"Dec 10 08:00:00 mx1 imapd-ssl: LOGIN FAILED":                               Courier,
		"Dec 10 08:00:00 mx1 cyrus/imaps[7]: badlogin":                              Cyrus,
		"Dec 10 08:00:00 mx1 kernel: postfix/smtpd[7]: x":                           -1,
	} {
		if server, _ := ForLine([]byte(line)); server != want {
			t.Errorf("%q: %d, want %d", line, server, want)
		}
	}
}

func TestDaemonForUnitRecognizesMailUnits(t *testing.T) {
	for unit, want := range map[string]int{"postfix@-.service": Postfix, "postfix@mx2.service": Postfix, "dovecot.service": Dovecot, "exim4.service": Exim,
		"opensmtpd.service": OpenSMTPD, "smtpd.service": OpenSMTPD, "courier-imap-ssl.service": Courier, "cyrus-imapd.service": Cyrus, "sm-client.service": Sendmail,
		"ssh.service": -1, "postfix.slice": -1, "": -1} {
		if server := ForUnit(unit); server != want {
			t.Errorf("%s: %d, want %d", unit, server, want)
		}
	}
}
