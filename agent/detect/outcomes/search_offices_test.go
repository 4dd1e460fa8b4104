package outcomes

import (
	"math/rand/v2"
	"testing"
	"time"
)

// Corrected passwords work within two hours, once all devices at the address have them, if their accounts have logged
// in before.
func TestCorrectedPasswordsWork(t *testing.T) {
	search(t, 10, func(t *testing.T, seed uint64) string {
		r := rand.New(rand.NewPCG(seed, 1))
		o := struct {
			Server                      server
			PCs, Mechanisms             int
			Interval, After, RepairTime time.Duration
			HasMail, HasLogin, Restarts bool
			OmitsDomain                 bool
		}{
			Server:      oneOf(r, dovecot, dovecot, dovecotVerbose, submission, submissionVerbose, eximSubmission),
			PCs:         between(r, 3, 100),
			Mechanisms:  oneOf(r, 1, 3),
			Interval:    time.Duration(between(r, 60, 1800)) * time.Second,
			After:       time.Duration(between(r, 30, 6000)) * time.Minute,
			RepairTime:  time.Duration(between(r, 1, 1440)) * time.Minute,
			HasMail:     oneIn(r, 3),
			HasLogin:    oneIn(r, 3),
			Restarts:    oneIn(r, 3),
			OmitsDomain: oneIn(r, 4),
		}
		site := randomSite(r)
		repaired := o.After + o.RepairTime

		before := func(w *world) {
			if o.HasMail {
				w.poll(time.Hour, func() { w.deliver(w.client, postfix, user(0)) })
			}
			if o.HasLogin {
				w.logIn(w.client, dovecot, "former@example.org")
			}
			if o.Restarts {
				w.poll(5*time.Hour, w.restart)
			}
		}

		var waited time.Duration
		run := func(w *world) {
			w.stopAfter(repaired + 4*time.Hour)
			for i := range o.PCs {
				correctedAt := o.After + o.RepairTime*time.Duration(i+1)/time.Duration(o.PCs)
				name := user(i)
				if o.OmitsDomain {
					name = shortForm(name)
				}

				w.poll(o.Interval, func() {
					if w.elapsed() < correctedAt {
						w.sendWrongPassword(o.Server, name, o.Mechanisms)
					} else if !w.logIn(w.client, o.Server, user(i)) {
						waited = w.elapsed() + o.Interval - repaired
					}
				})
			}
		}

		if got := simulate(site.apply(scenario{before: before, run: run}), seed); got.Blocks == 0 {
			return "are not blocked"
		}
		if waited > 2*time.Hour {
			t.Errorf("seed %d: a corrected PC waits for %v, want at most two hours\n%+v, %+v", seed, waited, o, site)
			return "wait for longer than promised"
		}
		return "are blocked, and free within two hours"
	})
}
