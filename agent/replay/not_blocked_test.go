package replay

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

// offenderLog builds a log whose lines are a second apart.
type offenderLog struct {
	lines   []string
	elapsed time.Duration
}

func (l *offenderLog) reject(client, reply string, times int) {
	for range times {
		l.elapsed += time.Second
		at := time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC).Add(l.elapsed)
		to := fmt.Sprintf("<u%d@example.org>", len(l.lines))
		l.lines = append(l.lines, fmt.Sprintf("%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: %s; "+
			"from=<a@example.net> to=%s proto=ESMTP helo=<x>",
			at.Format(time.RFC3339), client, strings.ReplaceAll(reply, "TO", to), to))
	}
}

func (l *offenderLog) guess(client string, times int) {
	l.reject(client, "550 5.1.1 TO: Recipient address rejected: User unknown in local recipient table", times)
}

func (l *offenderLog) rejectAsListed(client string) {
	l.reject(client, "554 5.7.1 Service unavailable; Client host ["+client+"] blocked using bl.example.net", 1)
}

func TestOffendersWithoutBlockGetTheReasonOfTheirLastOffence(t *testing.T) {
	var log offenderLog
	log.guess("198.18.1.1", 3)
	log.guess("198.18.2.1", 12) // blocked
	log.guess("2001:db8::1", 4)
	log.guess("2001:db8::2", 4)
	log.guess("10.0.0.1", 20) // listed as exempt
	log.guess("198.18.3.1", 1)
	log.rejectAsListed("198.18.3.1")
	log.elapsed += 72 * time.Hour
	log.rejectAsListed("198.18.4.1")
	log.guess("198.18.4.1", 1)
	log.elapsed -= 48 * time.Hour // as in logs that were joined in the wrong order
	log.guess("198.18.5.1", 2)

	var got []string
	for _, o := range replayLines(t, log.lines).topOffenders() {
		reason, _, _ := strings.Cut(o.Reason, " (")
		got = append(got, fmt.Sprint(o.Client, " ", o.Offences, ": ", reason))
	}

	want := []string{
		"2001:db8::2 8: its score of 80 is below the threshold of 100",
		"198.18.1.1 3: its score of 30 is below the threshold of 100",
		"198.18.3.1 2: the mail server rejected it as listed on bl.example.net in 1 session, " +
			"but a block needs a second session. Also, its score of 10 is below the threshold of 100",
		"198.18.4.1 2: its score of 10 is below the threshold of 100",
		"198.18.5.1 2: its score of 20 is below the threshold of 100",
	}
	if joinLines(got) != joinLines(want) {
		t.Errorf("the offenders are\n%swant\n%s", joinLines(got), joinLines(want))
	}
}

func TestWorstOffenderIsFoundAmongManyClients(t *testing.T) {
	var log offenderLog
	log.guess("203.0.113.9", 9)
	for i := range 2 * maxTrackedOffenders {
		log.guess(fmt.Sprintf("2001:db8:%x::1", i), 1)
	}

	got := replayLines(t, log.lines).topOffenders()
	if len(got) != maxReportedOffenders || got[0].Offences != 9 || got[1].Offences != 1 {
		t.Errorf("the offenders are %+v, want %d, the first with 9 offences and the others with 1",
			got, maxReportedOffenders)
	}
}

func TestOffendersAreNamedOnlyOnStandardError(t *testing.T) {
	var log offenderLog
	log.guess("198.18.1.1", 3)

	result := runWithConfig(t.Context(), os.DevNull, "--no-dns", writeTempFile(t, "mail.log", joinLines(log.lines)))

	wantText(t, result.stderr, "note: 198.18.1.1 was not blocked: its score of 30 is below", "3 offences")
	wantNoText(t, result.stdout, "198.18.1.1")
}

func TestReportEndsWithConclusionAndSaysEverythingOnce(t *testing.T) {
	var log offenderLog
	for range 3 { // on three days
		log.guess("10.0.0.1", 30)
		log.guess("10.0.0.2", 30)
		log.elapsed += 25 * time.Hour
	}
	log.guess("198.18.1.1", 3)
	log.guess("198.18.1.2", 2)

	var out strings.Builder
	args := []string{"mxshield-agent", "--config", os.DevNull, "replay", "--no-dns"}
	runProgram(t.Context(), append(args, writeTempFile(t, "mail.log", joinLines(log.lines))), &out, &out)

	for _, part := range []string{"address 10.0.0.1,", "10.0.0.2", "198.18.1.1", "198.18.1.2 (2)", "PROXY protocol"} {
		if n := strings.Count(out.String(), part); n != 1 {
			t.Errorf("%q appears %d times, want once:\n%s", part, n, &out)
		}
	}
	_, end, _ := strings.Cut(out.String(), "\nmxshield would have blocked no clients")
	if strings.Count(end, "\n") != 2 || !strings.Contains(end, "\nNext: check whether a tunnel") {
		t.Errorf("the report does not end with the conclusion and the next step:\n%s", &out)
	}
}
