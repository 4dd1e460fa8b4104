package replay

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/score"
)

func TestNextStepFollowsWhatLogShows(t *testing.T) {
	for want, write := range map[string]func(*scenario){
		"manual quickstart": func(s *scenario) { s.guessRecipients(30) },
		"has mail events":   func(s *scenario) { s.logf("cron[7]", "session opened") },
		"a tunnel or proxy": func(s *scenario) { s.from("fd00::1", func() { s.guessRecipients(30) }) },
		"still hides": func(s *scenario) { // scanners guess no names, so they cause only the note
			s.from("fd00::1", func() {
				s.repeat(time.Second, 30, func(int) {
					s.logf("postfix/smtpd[7]", "warning: non-SMTP command from CLIENT: GET / HTTP/1.1")
				})
			})
		},
		"add it to `allow`": func(s *scenario) {
			s.guessRecipients(12)
			s.repeat(time.Hour, 15, s.deliverMessage)
		},
		"the log does not show": func(s *scenario) {
			s.repeat(time.Second, 30, func(i int) {
				s.logf("postfix/smtpd[7]", "NOQUEUE: reject: RCPT from CLIENT: 550 5.7.1 <r%d@example.org>: "+
					"Recipient address rejected: Nein; from=<a@example.net> to=<r%[1]d@example.org> "+
					"proto=ESMTP helo=<h>", i)
			})
		},
	} {
		s := newScenario()
		write(s)
		_, out := replayText(t, config.Default(), s.lines)
		_, step, _ := strings.Cut(out, "\nNext: ")
		wantText(t, step, want)
	}
}

func TestNextStepPutsGatewayAndErrorFirst(t *testing.T) {
	s := newScenario()
	s.guessRecipients(30)
	r, _ := replayText(t, config.Default(), s.lines)

	r.notices = append(r.notices, score.GatewayNotice(r.blocks[0].Prefix, s.at))
	wantText(t, r.nextStep(r.summarize()), "your gateway")

	r.readErr = errors.New("unexpected EOF")
	wantText(t, r.nextStep(r.summarize()), "correct the error")
}

func TestHostWithAgentIsNotSentToDryRun(t *testing.T) {
	s := newScenario()
	s.guessRecipients(30)
	log := writeTempFile(t, "mail.log", joinLines(s.lines))
	state := filepath.Join(t.TempDir(), "state.db")
	if err := os.WriteFile(state, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	cfg := writeTempFile(t, "mxshield.yaml", joinLines([]string{"state: " + state}))

	var out strings.Builder
	runProgram(t.Context(), []string{"mxshield-agent", "--config", cfg, "replay", "--no-dns", log}, &out, &out)

	wantText(t, out.String(), "Next: review the agent's own blocks")
	wantNoText(t, out.String(), "dry run")
	wantNoText(t, out.String(), "quickstart")
}
