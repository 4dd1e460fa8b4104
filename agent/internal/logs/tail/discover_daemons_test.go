package tail

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestDaemonTableListsEverySupportedMTA checks that daemons has a user, a unit and a tag for every mail server that
// package maillog parses, and that each line of maillog's corpus is attributed to a server.
func TestDaemonTableListsEverySupportedMTA(t *testing.T) {
	for _, name := range maillog.MTANames()[maillog.Auto+1 : maillog.Format] {
		found := false
		for _, d := range daemons {
			found = found || strings.EqualFold(d.name, name) && len(d.users) > 0 && len(d.units) > 0 && len(d.tags) > 0
		}
		if !found {
			t.Errorf("daemons has no complete entry for %s", name)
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
			if server, _ := daemonForLine(lines[i]); server < 0 {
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
		"dovecot2[7]: master: starting up":     dovecot,
		"backend: imap-login: Login: user=<a>": dovecot,
		"backend: job done":                    -1,
		"tickets[7]: imap-login: Login":        -1,
	} {
		if got, _ := daemonForLine([]byte("Mar  2 10:00:00 mx1 " + text)); got != want {
			t.Errorf("daemonForLine(%q) = %d, want %d", text, got, want)
		}
	}
}
