package outcomes

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// An authPenalty is what a stock Dovecot knows about the failed logins of an address. It follows Dovecot's
// src/auth/auth-penalty.c and src/anvil/penalty.c. Dovecot also checks the passwords of the simulated MTAs.
type authPenalty struct {
	level               int
	raisedAt, updatedAt time.Time
	recent              []credentials // the latest one is first
}

type credentials struct {
	name     string
	password int
}

// awaitPenalty waits until Dovecot begins an attempt of the client, and returns the level of its penalty.
func (w *world) awaitPenalty() (level int) {
	delays := []time.Duration{0, 4 * time.Second, 8 * time.Second, 15 * time.Second}
	if w.now.Sub(w.penalty.raisedAt) < 15*time.Second {
		level = min(w.penalty.level, len(delays)-1)
	}
	w.sleep(delays[level])
	return level
}

// recordFailure raises the penalty, unless Dovecot sees that the password is one of the last ten.
func (p *authPenalty) recordFailure(level int, c credentials, mechanism string, now time.Time) {
	if now.Sub(p.updatedAt) >= 29*time.Second {
		p.recent = nil
	}
	p.updatedAt = now
	p.level = level

	if mechanism != "CRAM-MD5" {
		isRepeat := slices.Contains(p.recent, c)
		others := slices.DeleteFunc(p.recent, func(old credentials) bool { return old == c })
		p.recent = slices.Insert(others[:min(len(others), 9)], 0, c)
		if isRepeat {
			return
		}
	}
	p.level++
	p.raisedAt = now
}

// tryPassword sends the wrong password of the given number, and waits for the reply.
func (s *session) tryPassword(name string, password int, mechanism string) {
	level := s.w.awaitPenalty()
	s.w.penalty.recordFailure(level, credentials{name, password}, mechanism, s.w.now)
	s.w.sleep(2 * time.Second) // auth_failure_delay
	s.failLogin(name, mechanism)
}

// plainMechanisms are those of Thunderbird on a server without CRAM-MD5. The last one is IMAP's LOGIN command.
var plainMechanisms = []string{"PLAIN", "LOGIN", "PLAIN"}

// The durations were measured with Dovecot 2.3.19 and 2.4.1.
func TestSimulatedDelaysAreDovecots(t *testing.T) {
	for _, tt := range []struct {
		name        string
		mechanisms  []string
		perPassword int // attempts
		pause       time.Duration
		want        []int // seconds of each session
	}{
		{"one guess", []string{"PLAIN"}, 1, 0, []int{2, 6, 10, 17, 17}},
		{"three guesses", plainMechanisms, 1, 0, []int{18, 51, 51}},
		{"Retry", plainMechanisms, 100, 3 * time.Second, []int{14, 6, 6}},
		{"Retry with CRAM-MD5", mechanisms, 100, 3 * time.Second, []int{18, 14, 14}},
		{"new passwords", plainMechanisms, 3, 3 * time.Second, []int{14, 14, 14}},
	} {
		var got []int
		simulate(scenario{siteSize: 1, run: func(w *world) {
			w.stopAfter(time.Hour)
			for i := range tt.want {
				s := w.connect(w.client, dovecot)
				for j, mechanism := range tt.mechanisms {
					s.tryPassword(user(0), (i*len(tt.mechanisms)+j)/tt.perPassword, mechanism)
				}
				s.quit()
				got = append(got, int(w.now.Sub(s.opened).Seconds()))
				w.sleep(tt.pause)
			}
		}}, 1)

		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: the sessions take %v seconds, want %v", tt.name, got, tt.want)
		}
	}
}

// A delayedGuesser tries new passwords for one name, and waits for each reply.
type delayedGuesser struct {
	Server     server
	Name       string
	PerSession []int         // it picks one of these numbers of guesses for each session
	Mechanisms []string      // it uses them in turn
	Pause      time.Duration // between sessions
	LastCode   string        // Dovecot 2.4's reason code for a further attempt without a password, if it makes one
}

// runSession makes one session, and reports whether it has passed the filter.
func (g delayedGuesser) runSession(w *world) bool {
	s := w.connect(w.client, g.Server)
	if s == nil {
		return false
	}

	guesses := g.PerSession[w.rand.IntN(len(g.PerSession))]
	for i := 0; i < guesses && s.isOpen(); i++ {
		w.result.Attempts++
		s.tryPassword(g.Name, w.result.Attempts, g.Mechanisms[i%len(g.Mechanisms)])
	}
	if g.LastCode != "" {
		s.unfinished++
		if g.LastCode != "invalid_mech" {
			w.awaitPenalty()
		}
	}
	s.quit()

	w.sleep(g.Pause)
	return true
}

func delayedGuessers() (list []scenario) {
	for _, server := range []server{dovecot, dovecotVerbose} {
		for _, n := range []int{1, 3, 4, 10} {
			g := delayedGuesser{Server: server, Name: invented(0), PerSession: []int{n}, Mechanisms: []string{"PLAIN"}}
			list = append(list, scenario{name: fmt.Sprintf("%s, %d in a session", server, n), run: func(w *world) {
				for {
					if !g.runSession(w) {
						w.sleep(time.Minute)
					}
				}
			}})
		}
	}
	return list
}
