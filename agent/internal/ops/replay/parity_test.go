package replay

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// A parityLog generates the log of a Postfix and Dovecot host.
type parityLog struct {
	at    time.Time
	lines []string
}

func (l *parityLog) add(format string, args ...any) {
	l.lines = append(l.lines, l.at.Format(time.RFC3339)+" mx "+fmt.Sprintf(format, args...))
}

// rejects logs n sessions, each with a new recipient that is rejected with reply.
func (l *parityLog) rejects(client string, n int, reply string) {
	for range n {
		to := fmt.Sprintf("u%d@example.org", len(l.lines))
		l.add("postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: %s; from=<s@example.net> to=<%s> proto=ESMTP helo=<h>",
			client, strings.NewReplacer("TO", to, "CLIENT", client).Replace(reply), to)
		l.add("postfix/smtpd[7]: disconnect from unknown[%s] ehlo=1 quit=1 commands=2", client)
	}
}

func TestReplayAndAgentMakeTheSameBlocks(t *testing.T) {
	const unknown = "550 5.1.1 <TO>: Recipient address rejected: User unknown in virtual mailbox table"
	const listed = "554 5.7.1 Service unavailable; Client host [CLIENT] blocked using bl.example.net"
	server, resolver, _ := resolvetest.Serve(t)
	for _, reversed := range []string{"2.0.0.127", "7.4.18.198", "7.5.18.198"} {
		server.Set(reversed+".bl.example.net.", "A", "127.0.0.2")
	}
	log := parityLog{at: time.Now().UTC()}
	now := log.at
	for days := 6; days > 3; days-- {
		log.at = now.AddDate(0, 0, -days)
		for i, client := range []string{"2001:db8:2::25", "198.18.5.7"} {
			log.add("postfix/smtpd[7]: 4B1A0%d%dF: client=unknown[%s]", days, i, client)
			log.add("postfix/qmgr[8]: 4B1A0%d%dF: from=<s@example.net>, size=4100, nrcpt=1 (queue active)", days, i)
			log.add("postfix/smtpd[7]: disconnect from unknown[%s] ehlo=1 mail=1 rcpt=1 data=1 quit=1 commands=5", client)
		}
	}
	log.add("dovecot: imap-login: Login: user=<anna@example.org>, method=PLAIN, rip=192.0.2.10, lip=198.51.100.25, session=<s>")
	log.at = now
	for _, client := range []string{"198.18.1.7", "10.1.2.3", "2001:db8:1::bad", "2001:db8:2::bad", "198.18.9.10"} {
		log.rejects(client, 60, unknown)
	}
	for i := 10; i < 50; i++ { // two offending networks, of which the first has allowlisted names
		client, name := fmt.Sprint("198.18.9.", i), fmt.Sprintf("h%d.pool.example.", i)
		server.Set(resolvetest.ReverseName(t, client), "PTR", name)
		server.Set(name, "A", client)
		log.rejects(client, 4, unknown)
		log.rejects(fmt.Sprint("198.18.8.", i), 4, unknown)
	}
	for i := range 3 * 130 { // several rounds, because the start of an attack is only estimated
		log.add("dovecot: imap-login: Disconnected: Connection closed (auth failed, 1 attempts in 2 secs): "+
			"user=<anna@example.org>, method=PLAIN, rip=198.19.%d.7, lip=198.51.100.25, TLS, session=<s%d>", i%130, i)
	}
	log.rejects("198.18.5.7", 2, listed)
	log.rejects("198.18.4.7", 2, listed)

	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("domain:pool.example"))
	describe := func(p netip.Prefix, cause block.Cause, scope block.Scope, d time.Duration) string {
		return fmt.Sprintf("%s %s %s %.0fh", p, cause, scope, d.Hours())
	}
	o := options{files: []string{"-"}, resolver: resolver, trustDNSBLs: true}
	r := newReplay(agent.Config, o, strings.NewReader(strings.Join(log.lines, "\n")), io.Discard, io.Discard)
	if err := r.run(context.Background()); err != nil {
		t.Fatal(err)
	}
	var want []string
	for _, b := range r.blocks {
		want = append(want, describe(b.Prefix, b.Cause, b.Scope, b.Until.Sub(b.BlockedAt)))
	}
	for _, p := range []string{"198.18.1.7/32", "2001:db8:1::/64", "2001:db8:2::bad/128", "198.18.8.0/24", "198.19.129.7/32"} {
		if r.blockByPrefix[netip.MustParsePrefix(p)] == nil {
			t.Errorf("replay did not block %s; its blocks are %q", p, want)
		}
	}

	agent.RefreshExemptions(t.Context(), false)
	agent.RunLookups(t)
	agenttest.Go(t, func(ctx context.Context) {
		agent.MTARejects.Run(ctx, func(x mtareject.Rejection) { agent.Driver.Submit(engine.RejectedClient(x)) })
	})
	isWaiting := false
	for _, line := range log.lines {
		agent.Pipeline.Process(&tail.Batch{Input: "file:test", ReadTime: now, Lines: [][]byte{[]byte(line)}})
		agenttest.Eventually(t, "no verdict waits for a PTR lookup", func() bool {
			if saved, changed := agent.Engine.SaveDeferred(); changed {
				isWaiting = string(saved) != "[]"
			}
			return !isWaiting
		})
	}
	agenttest.Eventually(t, "the listing is confirmed", func() bool { return agent.Drops("198.18.4.7") })
	entries, _ := agent.Table.List(block.Query{}, time.Now())
	for _, e := range entries {
		got := describe(e.Prefix, e.Cause, e.Scope, e.Until.Sub(e.Since))
		if i := slices.Index(want, got); i >= 0 {
			want = slices.Delete(want, i, i+1)
		} else {
			t.Errorf("only the agent made the block %s", got)
		}
	}
	if len(want) > 0 {
		t.Errorf("only replay made the blocks %q", want)
	}
}
