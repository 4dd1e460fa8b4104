package pipeline_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// poolOf returns n addresses, for a format with one number.
func poolOf(format string, n int) (pool []string) {
	for i := range n {
		pool = append(pool, fmt.Sprintf(format, i+1))
	}
	return pool
}

// deliverFromEach logs n messages from each client.
func (s *smallSite) deliverFromEach(clients []string, n int) {
	for range n {
		for _, client := range clients {
			s.messages++
			id := fmt.Sprintf("4A%08X", s.messages)
			s.log("postfix/smtpd[7]: %s: client=unknown[%s]", id, client)
			s.log("postfix/qmgr[8]: %s: from=<news@firm%d.example>, size=2000, nrcpt=1 (queue active)", id, s.messages)
		}
	}
}

// failFromEach logs n failures with different names for each client, in turn.
func (s *smallSite) failFromEach(format string, clients []string, n int) {
	for i := range n {
		time.Sleep(time.Second)
		for _, client := range clients {
			s.log(format, client, fmt.Sprintf("n%x@example.org", (i+1)*2654435761))
		}
	}
}

func TestWarningAboutClientsBehindPool(t *testing.T) {
	t.Parallel()
	const gateway = "192.168.1.5"
	three := poolOf("10.8.0.%d", 3)
	attackThrough := func(pool []string) func(*smallSite) {
		return func(s *smallSite) {
			s.deliverFromEach(pool, 4)
			s.failFromEach(unknownRecipient, pool, 25)
		}
	}

	for _, tt := range []struct {
		name string
		run  func(s *smallSite)
		want string // a part of the only warning; empty if there must be none
	}{
		{"three addresses", attackThrough(three), "a pool with the internal address 10.8.0.1,"},
		{"128 addresses", attackThrough(poolOf("10.8.0.%d", 128)), "a pool with the internal address 10.8.0.1,"},
		{"IPv6", attackThrough(poolOf("fd00:%d::1", 3)), "a pool with the internal address fd00:1::1,"},
		{"no mail yet", func(s *smallSite) { s.failFromEach(unknownRecipient, three, 25) }, "a pool"},
		{"program beside a gateway that guesses", func(s *smallSite) {
			s.deliverFromEach([]string{gateway}, 30)
			attackThrough([]string{"10.8.0.1", gateway})(s)
		}, "from the internal address " + gateway},

		{"programs beside a gateway with a few mistakes", func(s *smallSite) {
			s.deliverFromEach([]string{gateway}, 30)
			s.failFromEach(unknownRecipient, []string{gateway}, 19)
			attackThrough(three)(s)
		}, ""},
		{"programs in one IPv6 network beside a gateway", func(s *smallSite) {
			s.deliverFromEach([]string{gateway}, 30)
			attackThrough(poolOf("fd00::%d", 3))(s)
		}, ""},
		{"programs beside a public client", func(s *smallSite) {
			s.deliverFromEach([]string{publicClient}, 1)
			attackThrough(three)(s)
		}, ""},
		{"webmail servers", func(s *smallSite) {
			s.deliverFromEach(three, 4)
			s.failFromEach(failedIMAPLogin, three, 25)
		}, ""},
		{"allowlisted pool", func(s *smallSite) {
			attackThrough(three)(s)
			entry := block.Entry{Prefix: netip.MustParsePrefix("10.8.0.0/24"), Kind: block.Allow}
			if _, err := s.Table.Apply(entry, time.Now()); err != nil {
				panic(err)
			}
		}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSmallSite(t)
				tt.run(s)

				got := slices.DeleteFunc(s.Server.Status().Warnings, func(w string) bool {
					return !strings.Contains(w, "seems to hide the real clients")
				})
				if tt.want == "" && len(got) > 0 {
					t.Errorf("got the warnings %q, want none", got)
				}
				if tt.want != "" && (len(got) != 1 || !strings.Contains(got[0], tt.want)) {
					t.Errorf("got the warnings %q, want one with %q", got, tt.want)
				}
			})
		})
	}
}
