package tail

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestEachServerIsFound: what package maillog reads, this package finds. The table of mail servers has each of them, with a user, a unit
// and a tag, and knows whose log each line of maillog's corpus is from.
func TestEachServerIsFound(t *testing.T) {
	for _, name := range maillog.MTANames()[maillog.Auto+1 : maillog.Format] {
		found := false
		for _, d := range daemons {
			found = found || strings.EqualFold(d.name, name) && len(d.users) > 0 && len(d.units) > 0 && len(d.tags) > 0
		}
		if !found {
			t.Errorf("the table of mail servers has no whole row for %s", name)
		}
		corpus, err := os.ReadFile("../../parse/maillog/testdata/" + name + ".txt")
		if err != nil {
			t.Error(err)
		}
		lines, n := bytes.Split(corpus, []byte("\n")), 0
		for i := range len(lines) - 1 {
			_, header, _ := bytes.Cut(lines[i], []byte(" mx1 ")) // syslog's: what a server writes itself is found by its path
			if means, ok := bytes.CutPrefix(lines[i+1], []byte("\t= ")); !ok || bytes.Equal(means, []byte("none")) || len(header) == 0 {
				continue
			}
			n++
			if bytes.HasPrefix(header, []byte("auth")) || bytes.HasPrefix(header, []byte("last message repeated")) {
				continue // PAM writes the first into auth.log; the second is syslogd's
			}
			if who, _ := writerOf(lines[i]); who < 0 {
				t.Errorf("no mail server has written %.120s", lines[i])
			}
		}
		if n < 3 {
			t.Errorf("%d lines of %s", n, name)
		}
	}
}
