package replay

import (
	"bytes"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
)

func TestReviewCoversWholeLogAndOrdersTerminalRows(t *testing.T) {
	attack := every(time.Second, 20, atOnce(15, rcptUnknown(anyNew)), mailTo(anyNew))
	staleList := sequence(atOnce(12, rcptUnknown(anyNew)), elapse(time.Hour), mailToList(30))
	l := newManualLog(t)
	l.run(attack, elapse(20*day), attack, fromAddr(distantAddr, staleList))

	for width, wantFirst := range map[int]string{0: manualClient, 400: distantAddr} {
		var out bytes.Buffer
		opts := options{files: []string{"-"}, termWidth: width}
		r := newReplay(config.Default(), opts, strings.NewReader(joinLines(l.lines)), &out, io.Discard)
		if err := r.run(t.Context()); err != nil {
			t.Fatal(err)
		}

		wantText(t, strings.Split(out.String(), "\n")[1], wantFirst)
		wantText(t, out.String(),
			"looks like an attacker (in total: 600 unknown recipients, 40 messages accepted)",
			"may be legitimate (in total: 12 unknown recipients, 1 message accepted for 30 recipients)")
	}
}
