package replay

import (
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
)

func TestReportHasOneRowForEachClient(t *testing.T) {
	var log strings.Builder
	now := time.Date(2026, 3, 2, 10, 0, 0, 0, time.Local)
	add := func(text string) { fmt.Fprintf(&log, "%s mx postfix/smtpd[7]: %s\n", now.Format(time.RFC3339), text) }
	guess := func(client string, n int) {
		for range n {
			now = now.Add(time.Second)
			add(unknownRecipientLine(client, fmt.Sprint("u", now.Unix())))
		}
	}

	guess("203.0.113.7", 100)
	guess("198.51.100.9", 15)
	for range 700 { // a storm
		now = now.Add(time.Second / 5)
		add("connect from unknown[192.0.2.66]")
		add("disconnect from unknown[192.0.2.66] commands=0/0")
	}
	now = now.Add(9 * day)
	guess("203.0.113.7", 12)

	var out strings.Builder
	opts := options{files: []string{"-"}, termWidth: 80}
	r := newReplay(config.Default(), opts, strings.NewReader(log.String()), &out, io.Discard)
	if err := r.run(t.Context()); err != nil {
		t.Fatal(err)
	}

	const want = `
FIRST BLOCKED     CLIENT        CAUSE       PORTS  BLOCKS  PREVENTED
2026-03-02 10:00  203.0.113.7   dictionary  25     2       92
    10 unknown recipients
2026-03-02 10:01  198.51.100.9  dictionary  25     1       5
    10 unknown recipients
2026-03-02 10:03  192.0.2.66    flood       25     1       200
    1 storm of sessions or rejections
note: Some of these clients may be exempt. The PTR and SPF lookups were skipped
    or failed.

CAUSE       CLIENTS  LINES PREVENTED
dictionary  2        97
flood       1        200
total       3        297

Read 1527 lines: 1527 events, 0 logins, 0 authenticated messages

mxshield would have blocked 3 IP addresses in 9 days of logs. No blocked client
had accepted mail or successful logins in that period.
` + "Next: if mxshield is not installed yet, continue with\n    `mxshieldctl manual quickstart`.\n"
	got := regexp.MustCompile(` in \S+ s:`).ReplaceAllString(out.String(), ":")
	if diff := cmp.Diff(want, "\n"+got); diff != "" {
		t.Errorf("report mismatch (-want +got):\n%s", diff)
	}
}

func TestReasonMentionsLaterBlocks(t *testing.T) {
	row := clientRow{
		{Cause: block.ProtocolAbuse, reason: "2 pregreets", Lifted: time.Unix(1, 0)},
		{Cause: block.AuthBrute},
		{Cause: block.AuthBrute},
	}
	const want = "2 pregreets; later blocked for auth_brute; 1 block lifted"
	if got := row.reason(nil); got != want {
		t.Errorf("reason() = %q, want %q", got, want)
	}
}
