//go:build linux

package e2e

import (
	"bufio"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// stockDelays restores Dovecot's delays after failed logins, which the lab turns off.
func stockDelays(files map[string]string) {
	for name, text := range files {
		if strings.Contains(text, "auth_failure_delay = 0") {
			files[name] += "auth_failure_delay = 2s\n" +
				"service anvil {\n unix_listener anvil-auth-penalty {\n mode = 0600\n }\n}\n"
		}
	}
}

// tryPasswords tries wrong passwords of one user in an IMAP session, and returns how many were rejected.
func (r *rig) tryPasswords(from netip.Addr, passwords []string) (rejected int) {
	ctx, cancel := context.WithTimeout(r.t.Context(), 10*time.Second)
	defer cancel()
	conn, err := r.topology.Net.Dial(ctx, from, r.port(143))
	if err != nil {
		return 0
	}
	defer conn.Close()

	replies := bufio.NewScanner(conn)
	for _, password := range passwords {
		_ = conn.SetDeadline(time.Now().Add(30 * time.Second)) // on a closed connection, Scan fails too
		fmt.Fprintf(conn, "a LOGIN user1@example.org %s\r\n", password)
		for isRejected := false; !isRejected; {
			if !replies.Scan() {
				return rejected
			}
			isRejected = strings.HasPrefix(replies.Text(), "a NO")
		}
		rejected++
	}
	return rejected
}

// guessInSessions tries new passwords until one gets no reply, or it has exceeded the limit. It returns their number.
func (r *rig) guessInSessions(from netip.Addr, perSession, limit int) (guesses int) {
	passwords := numbered(limit+perSession, "guess%d")
	for session := range slices.Chunk(passwords, perSession) {
		rejected := r.tryPasswords(from, session)
		guesses += rejected
		if rejected < perSession {
			break
		}
	}
	return guesses
}

// TestGuessersAreBlockedDespiteDovecotsDelays takes seven minutes, because each guess takes 17 seconds.
func TestGuessersAreBlockedDespiteDovecotsDelays(t *testing.T) {
	testenv.Require(t, testenv.Long)
	t.Parallel()
	for _, kind := range []lab.Kind{lab.KindDovecot, lab.KindDovecot24} {
		for _, setting := range []string{"auth_verbose=no", "auth_verbose=yes"} {
			t.Run(string(kind)+","+setting, func(t *testing.T) {
				options := lab.Options{Syslog: "iso", Mailboxes: true, Extra: setting + "\n", Edit: stockDelays}
				d := daemon{kind: kind, logPath: syslogLog, options: options}
				r := d.newRig(t)
				r.start()

				r.testDelayedLogins()
			})
		}
	}
}

func (r *rig) testDelayedLogins() {
	const maxGuesses = 30
	var clients sync.WaitGroup
	wantBlocked := map[netip.Addr]bool{}

	for _, perSession := range []int{1, 2, 3, 4, 7, 10} {
		from := netip.AddrFrom4([4]byte{198, 18, byte(perSession), 1})
		wantBlocked[from] = true
		clients.Go(func() {
			guesses := r.guessInSessions(from, perSession, maxGuesses)
			r.t.Logf("%d in a session: %d guesses", perSession, guesses)
			if guesses > maxGuesses {
				r.t.Errorf("%d guesses with %d in a session, want at most %d", guesses, perSession, maxGuesses)
			}
		})
	}

	// Mail clients send each password three times.
	for i, client := range []struct {
		name      string
		passwords []string
		pause     time.Duration
	}{
		{"a phone", slices.Repeat([]string{"old"}, 7), 46 * time.Second},
		{"a user who presses Retry", slices.Repeat([]string{"old"}, 13), 3 * time.Second},
		{"a user who mistypes", numbered(13, "typo%d"), 2 * time.Second},
	} {
		from := netip.AddrFrom4([4]byte{198, 18, byte(100 + i), 1})
		wantBlocked[from] = false
		clients.Go(func() {
			for _, password := range client.passwords {
				if replies := r.tryPasswords(from, []string{password, password, password}); replies != 3 {
					r.t.Errorf("%s gets %d replies, want 3", client.name, replies)
				}
				harness.Sleep(r.t.Context(), client.pause)
			}
		})
	}

	clients.Wait()
	for from, want := range wantBlocked {
		if got := r.why(from).Decision.Drop; got != want {
			r.t.Errorf("%s is blocked: %t, want %t", from, got, want)
		}
	}
}
