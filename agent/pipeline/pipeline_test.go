package pipeline_test

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func newTraps(t *testing.T, pattern string) *maillog.Traps {
	traps := new(maillog.Traps)
	must(t, traps.Add(pattern))
	return traps
}

func TestOpenMessageSurvivesRestartAndReload(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.process(logText(0, messageReceived))
		s.restart()
		s.Pipeline.SetTraps(nil, nil)
		s.process(logText(0, messageQueued))
		wantEqual(t, "the client has accepted mail", s.History.Activity(clientAddr, time.Now()).HasAcceptedMail(), true)
	})
}

func TestSpamtrapCannotCoverOwnDomain(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.Pipeline.SetTraps(newTraps(t, "@example.org"), []string{"example.org"})
		s.ProcessSMTPD(agenttest.UnknownRecipient(clientIP))
		checkBlocked(t, s.Agent, "after a mistake in an own domain", clientIP, false)
		s.wantWarnings("example.org")

		s.Pipeline.SetTraps(newTraps(t, "@example.org"), nil)
		s.ProcessSMTPD(agenttest.UnknownRecipient(otherIP))
		checkBlocked(t, s.Agent, "after a spamtrap hit", otherIP, true)
		s.wantWarnings()
	})
}

func TestFailureOfPostconfIsLogged(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Symlink(logtest.FakeCommand(t, "exit 1"), filepath.Join(dir, "postconf")))
	t.Setenv("PATH", dir)

	var log agenttest.LogBuffer
	agenttest.New(t, func(o *wiring.Options) { o.Log = slog.New(slog.NewTextHandler(&log, nil)) })
	logtest.WantContains(t, "the log", log.String(), "cannot get the local domains from Postfix")
}

func TestReloadAppliesOwnDomains(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.Pipeline.SetTraps(nil, []string{"branch.example"})
		var log agenttest.MailLog
		log.Submit(time.Now(), "anna@example.org", clientIP, "bob@branch.example", true)
		s.ProcessLog(&log)

		if !slices.ContainsFunc(s.observer.sent, func(o maillog.Outgoing) bool { return o.LocalDomain }) {
			t.Errorf("the outgoing mail is %+v, want a recipient in a local domain", s.observer.sent)
		}
	})
}

func TestReloadKeepsLearnedDomainsAndDropsRemovedOnes(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.Pipeline.SetTraps(nil, []string{"branch.example"})
		s.process(logText(0, messageReceived) + logText(0, messageQueued) + logText(0, messageStored))
		s.Pipeline.SetTraps(nil, nil)

		for recipient, wantLocal := range map[string]bool{"bob@example.org": true, "bob@branch.example": false} {
			var log agenttest.MailLog
			log.Submit(time.Now(), "anna@example.net", clientIP, recipient, true)
			s.ProcessLog(&log)

			sent := s.observer.sent[len(s.observer.sent)-1]
			wantEqual(t, recipient+" is in a local domain", sent.LocalDomain, wantLocal)
		}
	})
}

func TestForgetLoginsRemovesNames(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		var logins []string
		var log agenttest.MailLog
		for i := range 10 {
			logins = append(logins, fmt.Sprintf("user%d@example.org", i))
			log.Login(time.Now(), logins[i], clientIP)
		}
		log.FailedLogin(time.Now(), logins[0], clientIP)
		s.ProcessLog(&log)

		check := func(when string, want bool) {
			parser := savedParser(t, s.Agent)
			samples := fmt.Sprint(s.History.Samples(clientPrefix))
			users := s.History.LocalUsers(clientAddr, time.Now())
			wantEqual(t, when+", the saved parser has a name", strings.Contains(parser, logins[0]), want)
			wantEqual(t, when+", the samples have a login", strings.Contains(samples, "sasl_username"), want)
			wantEqual(t, when+", the client has several users", users > 1, want)
		}
		check("at first", true)
		s.Pipeline.ForgetLogins(logins, func(string) string { return "redacted" })
		check("after ForgetLogins", false)
	})
}

func TestForgetLoginsDeletesExpiredScores(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.ProcessDictionaryAttack(clientIP, 1)
		advance(365 * oneDay)

		s.Pipeline.ForgetLogins(nil, strings.Clone)
		_, isScored := s.LookupScore(clientAddr, time.Now())
		wantEqual(t, "the client has a score after a year", isScored, false)
	})
}

func TestAttackingProxyLosesExemptionAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		const saved = `{"settings": {"listeners": [{"port": 25}]}, "proxies": {%q: {"last_seen": %q}}}`
		s.State.Put("proxies", fmt.Appendf(nil, saved, clientIP, time.Now().Format(time.RFC3339)))
		s.restart()
		s.RefreshExemptions(t.Context(), wiring.KeepMyNetworks)
		if s.Table.CheckExemption(clientPrefix, time.Now()) == nil {
			t.Fatal("the saved proxy is not exempt, want an exemption")
		}

		s.attack(clientIP)
		checkBlocked(t, s.Agent, "after an attack", clientIP, true)
	})
}
