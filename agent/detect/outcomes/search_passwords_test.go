package outcomes

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// randomLoginServer returns a server whose passwords Dovecot checks. If lastCode is set, it is a Dovecot 2.4 whose
// sessions end with that reason code.
func randomLoginServer(r *rand.Rand, lastCode string) server {
	if lastCode == "" && oneIn(r, 2) {
		return oneOf(r, dovecot, dovecotVerbose, submission, submissionVerbose, submissionWithoutNames, eximSubmission)
	}

	base := oneOf(r, dovecot, dovecot, dovecotVerbose)
	protocol := oneOf(r, "imap", "pop3", "submission", "managesieve")
	return base.with(base.name+", 2.4, "+protocol, func(s *server) {
		s.summary = protocol + "-login: Login aborted: Connection closed (description, %[4]s) (" +
			cmp.Or(lastCode, "auth_failed") + "): user=<%[3]s>, method=PLAIN, " + dovecotFields
	})
}

// A guesser of one name is blocked, however it divides its guesses into sessions.
func TestGuessesCountInAnySessions(t *testing.T) {
	search(t, 60, func(t *testing.T, seed uint64) string {
		r := rand.New(rand.NewPCG(seed, 1))
		g := delayedGuesser{
			Name:       oneOf(r, user(0), invented(0)),
			Mechanisms: oneOf(r, []string{"PLAIN"}, []string{"PLAIN", "LOGIN"}),
			Pause:      oneOf[time.Duration](r, 0, 0, 1, 5, 20) * time.Second,
		}
		if oneIn(r, 4) {
			g.LastCode = oneOf(r, "invalid_mech", "auth_waiting_client", "auth_aborted_by_client")
			g.Pause = 0
		}
		g.Server = randomLoginServer(r, g.LastCode)
		for range oneOf(r, 1, 1, 3) {
			g.PerSession = append(g.PerSession, 1+r.IntN(10))
		}
		connections := oneOf(r, 1, 1, 1, 2, 5)
		site := site{IsIPv6: oneIn(r, 4)}

		got := simulate(site.apply(scenario{siteSize: 1, run: func(w *world) {
			w.stopAfter(time.Hour)
			for range connections {
				w.spawn(func() {
					for g.runSession(w) {
					}
				})
				w.sleep(time.Duration(r.IntN(5000)) * time.Millisecond)
			}
		}}), seed)

		// A guesser that lets Dovecot's penalty expire can look like a mail client with three mechanisms. So can one
		// that changes its mechanism, if the log lacks its name or does not separate its sessions.
		outwaitsPenalty := g.Pause > 5*time.Second || g.LastCode != "" && g.LastCode != "invalid_mech"
		isAmbiguous := g.Server == submissionWithoutNames || g.Server == eximSubmission && connections > 1
		limit := 30
		if outwaitsPenalty || isAmbiguous && len(g.Mechanisms) > 1 {
			limit = 63
		}
		// The guesses of the sessions that are still open may not have been logged, and the first are faster.
		if connections > 1 || len(g.PerSession) > 1 {
			limit += connections * (slices.Max(g.PerSession) + 2)
		}
		if got.Blocks == 0 || got.Attempts > limit {
			t.Errorf("seed %d: %d blocks after %d guesses on %d connections, want a block within %d\n%+v, %+v",
				seed, got.Blocks, got.Attempts, connections, limit, g, site)
		}
		return fmt.Sprintf("make up to %3d guesses", (got.Attempts+9)/10*10)
	})
}

// Ordinary password trouble does not block a new address.
func TestPasswordTroubleCausesNoBlock(t *testing.T) {
	search(t, 60, func(t *testing.T, seed uint64) string {
		r := rand.New(rand.NewPCG(seed, 1))
		c := struct {
			Kind           string
			Server         server
			Mechanisms     []string
			Pause          time.Duration // of a user, between passwords
			Interval, Idle time.Duration // of a phone: between polls, and before it closes a connection
		}{
			Kind:       oneOf(r, "phone", "wizard", "Retry", "dialog"),
			Server:     randomLoginServer(r, ""),
			Mechanisms: oneOf(r, mechanisms, plainMechanisms)[:1+r.IntN(3)],
			Pause:      time.Duration(between(r, 1, 60)) * time.Second,
			Interval:   oneOf[time.Duration](r, 1, 2, 3, 5, 15) * time.Minute,
			Idle:       oneOf[time.Duration](r, 0, 0, 10, 20, 30, 60, 160) * time.Second,
		}
		site := site{IsIPv6: oneIn(r, 4)}

		// Not covered: with CRAM-MD5, the lines of auth_verbose span 16 seconds, so a minute has no pause of 45.
		if c.Server.badLogin == dovecotVerbose.badLogin && slices.Equal(c.Mechanisms, mechanisms) && c.Idle > 0 {
			c.Interval = max(c.Interval, 65*time.Second)
		}

		// runSession tries passwords on one connection, for at most the three minutes that Dovecot allows.
		runSession := func(w *world, password, end int, pause time.Duration) (next int) {
			s := w.connect(w.client, c.Server)
			if s == nil {
				return end
			}
			defer s.quit()

			timeout := w.now.Add(3 * time.Minute)
			for ; password < end && w.now.Before(timeout); password++ {
				for _, mechanism := range c.Mechanisms {
					s.tryPassword(user(0), password, mechanism)
				}
				w.sleep(min(pause, timeout.Sub(w.now)))
			}
			return password
		}

		run := func(w *world) {
			w.stopAfter(6 * time.Hour)
			switch c.Kind {
			case "phone":
				w.poll(c.Interval, func() { runSession(w, 0, 1, c.Idle) })
			case "wizard":
				for password := range 8 {
					w.sendPassword(c.Server, shortForm(user(0)), password, c.Mechanisms)
					w.sendPassword(c.Server, user(0), password, c.Mechanisms)
					w.sleep(c.Pause)
				}
			case "Retry":
				for range 13 {
					w.sendPassword(c.Server, user(0), 0, c.Mechanisms)
					w.sleep(c.Pause)
				}
			case "dialog": // the connection stays open while the user types
				for password := 0; password < 8; {
					password = runSession(w, password, 8, c.Pause)
				}
			}
		}

		if got := simulate(site.apply(scenario{siteSize: 1, run: run}), seed); got.Blocks > 0 {
			t.Errorf("seed %d: the client is blocked, want no block\n%+v, %+v", seed, c, site)
			return "are blocked: " + c.Kind
		}
		return "are not blocked"
	})
}
