package pipeline_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// A smallSite writes the log of a host with little mail. It needs a simulated clock.
type smallSite struct {
	*agenttest.Agent
	messages int
}

func newSmallSite(t *testing.T, options ...agenttest.Option) *smallSite {
	s := &smallSite{Agent: agenttest.New(t, options...)}
	s.RefreshExemptions(t.Context(), wiring.KeepMyNetworks)
	return s
}

func (s *smallSite) log(format string, args ...any) {
	line := time.Now().Format(time.RFC3339) + " mx " + fmt.Sprintf(format, args...)
	s.Pipeline.Process(&stream.Batch{Input: "file:test", ReadTime: time.Now(), Lines: [][]byte{[]byte(line)}})
}

// deliver logs a day with n messages from a client, of the given number of sender domains.
func (s *smallSite) deliver(client string, n, domains int) {
	for i := range n {
		time.Sleep(20 * time.Hour / time.Duration(n))
		s.messages++
		id := fmt.Sprintf("4A%08X", s.messages)
		s.log("postfix/smtpd[7]: %s: client=unknown[%s]", id, client)
		s.log("postfix/qmgr[8]: %s: from=<news@firm%d.example>, size=2000, nrcpt=1 (queue active)", id, i%domains)
		s.log("postfix/virtual[9]: %s: to=<user%d@example.org>, relay=virtual, delay=0.1, delays=0.1/0/0/0, "+
			"dsn=2.0.0, status=sent (delivered to maildir)", id, i%3)
	}
}

// These are the formats of failures, with a client and a name.
const (
	unknownRecipient = "postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <%s>: " +
		"Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.com> to=<%[2]s> " +
		"proto=ESMTP helo=<h>"
	relayDenied = "postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 554 5.7.1 <%s>: " +
		"Relay access denied; from=<s@example.com> to=<%[2]s> proto=ESMTP helo=<h>"
	failedSMTPLogin = "postfix/smtpd[7]: warning: unknown[%s]: SASL LOGIN authentication failed: " +
		"(reason unavailable), sasl_username=%s"
	unnamedSMTPLogin = "postfix/smtpd[7]: warning: unknown[%s]: SASL LOGIN authentication failed: UGFzc3dvcmQ6%.0s"
	failedIMAPLogin  = "dovecot: imap-login: Disconnected: Connection closed (auth failed, 1 attempts in 2 secs): " +
		"user=<%[2]s>, method=PLAIN, rip=%[1]s, lip=192.0.2.25, session=<a>"
)

// fail logs 300 failures of a client, with the given number of different names.
func (s *smallSite) fail(format, client string, names int) {
	for i := range 300 {
		time.Sleep(time.Second)
		s.log(format, client, fmt.Sprintf("n%x@example.org", (i%names+1)*2654435761))
	}
}

func (s *smallSite) warnsOf(client string) bool {
	return slices.ContainsFunc(s.Server.Status().Warnings, func(w string) bool {
		return strings.Contains(w, "internal address "+client+",")
	})
}

// These are the results of reportOf.
const nothing, note, warning = "nothing", "a note", "a warning"

func (s *smallSite) reportOf(client string) string {
	isNote := func(text string) bool { return strings.Contains(text, "internal address "+client+" ") }
	switch {
	case s.warnsOf(client):
		return warning
	case slices.ContainsFunc(s.Server.Status().Notes, isNote):
		return note
	}
	return nothing
}

const publicClient = "198.18.0.1"

func TestWarningAboutHiddenClients(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name string
		run  func(s *smallSite, internal string)
		want string
	}{
		{"tunnel on its first day", func(s *smallSite, a string) { s.fail(unknownRecipient, a, 300) }, warning},
		{"tunnel with five messages, recipients", func(s *smallSite, a string) {
			s.deliver(a, 5, 5)
			s.fail(unknownRecipient, a, 300)
		}, warning},
		{"tunnel with five messages, SMTP passwords", func(s *smallSite, a string) {
			s.deliver(a, 5, 5)
			s.fail(failedSMTPLogin, a, 300)
		}, warning},
		{"tunnel with five messages, IMAP passwords", func(s *smallSite, a string) {
			s.deliver(a, 5, 5)
			s.fail(failedIMAPLogin, a, 300)
		}, note},
		{"busy tunnel", func(s *smallSite, a string) {
			s.deliver(a, 2000, 300)
			s.fail(unknownRecipient, a, 300)
		}, warning},
		{"busy tunnel, few guesses", func(s *smallSite, a string) {
			s.deliver(a, 2000, 300)
			s.fail(unknownRecipient, a, 20)
		}, warning},
		{"tunnel whose log has no login names", func(s *smallSite, a string) {
			s.deliver(a, 60, 60)
			s.fail(unnamedSMTPLogin, a, 1)
		}, warning},
		{"tunnel with too few guesses", func(s *smallSite, a string) { s.fail(unknownRecipient, a, 19) }, nothing},
		{"program behind a gateway on the LAN", func(s *smallSite, a string) {
			s.deliver("192.168.1.5", 60, 60)
			s.fail(unknownRecipient, a, 300)
		}, note},
		{"tunnel beside a direct port", func(s *smallSite, a string) {
			s.deliver(a, 5, 5)
			s.log(unknownRecipient, publicClient, "x@example.org")
			s.fail(unknownRecipient, a, 300)
		}, note},
		{"tunnel beside direct logins whose port is not logged", func(s *smallSite, a string) {
			s.deliver(a, 5, 5)
			s.log("exim[7]: 1aBcDe-000009-2b <= al@example.org H=(pc) [%s] P=esmtpsa A=plain:al S=500", publicClient)
			s.log("exim[7]: plain authenticator failed for (pc) [%s]: 535 Incorrect authentication data", publicClient)
			s.fail(unknownRecipient, a, 300)
		}, warning},

		{"tunnel without an attack", func(s *smallSite, a string) { s.deliver(a, 60, 60) }, nothing},
		{"webmail on a host without other clients", func(s *smallSite, a string) {
			s.deliver(a, 20, 2)
			s.fail(failedIMAPLogin, a, 300)
		}, note},
		{"webmail of many domains", func(s *smallSite, a string) {
			s.deliver(a, 20, 10)
			s.log(unknownRecipient, publicClient, "x@example.org")
			s.fail(failedIMAPLogin, a, 300)
		}, note},
		{"content filter that reinjects an attack", func(s *smallSite, a string) {
			s.deliver(publicClient, 5, 5)
			s.fail(unknownRecipient, a, 300)
		}, note},
		{"fetchmail with a deleted mailbox", func(s *smallSite, a string) {
			s.deliver(a, 60, 60)
			s.fail(unknownRecipient, a, 1)
		}, nothing},
		{"device with a wrong password", func(s *smallSite, a string) { s.fail(failedSMTPLogin, a, 1) }, nothing},
		{"device that may not relay", func(s *smallSite, a string) { s.fail(relayDenied, a, 30) }, note},
		{"application with an old list", func(s *smallSite, a string) {
			s.deliver(a, 20, 1)
			s.log(unknownRecipient, publicClient, "x@example.org")
			s.fail(unknownRecipient, a, 300)
		}, note},
	}
	for _, tt := range tests {
		for _, internal := range []string{"10.8.0.1", "127.0.0.1", "100.64.0.9", "::1", "fd00::1"} {
			t.Run(tt.name+", "+internal, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newSmallSite(t)
					tt.run(s, internal)
					if got := s.reportOf(internal); got != tt.want {
						t.Errorf("got %s, want %s; warnings: %q", got, tt.want, s.Server.Status().Warnings)
					}
				})
			})
		}
	}
}

func TestWarningAboutHiddenClientsEnds(t *testing.T) {
	t.Parallel()
	const tunnel = "127.0.0.1"
	prefix := netip.MustParsePrefix(tunnel + "/32")
	apply := func(t *testing.T, s *smallSite, kind block.Kind) {
		if _, err := s.Table.Apply(block.Entry{Prefix: prefix, Kind: kind}, time.Now()); err != nil {
			t.Fatal(err)
		}
	}

	for name, tt := range map[string]struct {
		act   func(*testing.T, *smallSite)
		stays bool
	}{
		"public client": {func(_ *testing.T, s *smallSite) { s.deliver(publicClient, 1, 1) }, false},
		"IPv6 client":   {func(_ *testing.T, s *smallSite) { s.deliver("2001:db8::25", 1, 1) }, true},
		"a day":         {func(*testing.T, *smallSite) { time.Sleep(25 * time.Hour) }, false},
		"allow add":     {func(t *testing.T, s *smallSite) { apply(t, s, block.Allow) }, false},
		"allow remove": {func(t *testing.T, s *smallSite) {
			apply(t, s, block.Allow)
			apply(t, s, block.Disallow)
		}, true},
		"config": {func(t *testing.T, s *smallSite) {
			s.AllowlistRules.Configure([]config.Allow{{Prefix: netip.MustParsePrefix("127.0.0.0/16")}})
			s.RefreshExemptions(t.Context(), wiring.KeepMyNetworks)
		}, false},
		"mynetworks": {func(t *testing.T, s *smallSite) {
			rules := append(s.Table.Never(), block.Never{Prefix: prefix, Rule: "Postfix mynetworks"})
			if err := s.Table.SetNever(rules, time.Now()); err != nil {
				t.Fatal(err)
			}
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSmallSite(t)
				s.deliver(tunnel, 5, 5)
				s.fail(unknownRecipient, tunnel, 300)
				if !s.warnsOf(tunnel) {
					t.Fatal("no warning after the attack")
				}

				tt.act(t, s)
				want := nothing
				if tt.stays {
					want = warning
				}
				if got := s.reportOf(tunnel); got != want {
					t.Errorf("got %s, want %s", got, want)
				}
			})
		})
	}
}

// Mail, logins and other offences pass through a tunnel before and during an attack of three days.
func TestWarningAboutHiddenClientsStaysAmidOtherTraffic(t *testing.T) {
	t.Parallel()
	const login = "dovecot: imap-login: Login: user=<user%d@example.org>, method=PLAIN, rip=%s, lip=192.0.2.25, " +
		"mpid=9, TLS, session=<a>"

	for seed, tunnel := range []string{"10.8.0.1", "fd00::1", "100.64.0.9", "127.0.0.1"} {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(uint64(seed), 0))
			s := newSmallSite(t)
			failWithNewNames := func(format string, n int) {
				for range n {
					s.log(format, tunnel, fmt.Sprintf("n%x@example.org", random.Uint64()))
				}
			}

			want := nothing
			for day := range 4 {
				s.deliver(tunnel, 1+random.IntN(100), 1+random.IntN(10))
				for range random.IntN(200) {
					s.log(login, random.IntN(10), tunnel)
				}
				if got := s.reportOf(tunnel); got != want {
					t.Fatalf("seed %d, day %d: got %s, want %s", seed, day, got, want)
				}

				failWithNewNames(unknownRecipient, 20+random.IntN(10))
				failWithNewNames(failedIMAPLogin, 600)
				want = warning
			}
		})
	}
}
