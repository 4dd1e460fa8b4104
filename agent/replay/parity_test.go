package replay

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/mtareject"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// A parityLog generates the log of a Postfix and Dovecot host.
type parityLog struct {
	at    time.Time
	lines []string // each starts with an RFC 3339 timestamp
}

func (l *parityLog) add(format string, args ...any) {
	l.lines = append(l.lines, l.at.Format(time.RFC3339)+" mx "+fmt.Sprintf(format, args...))
}

// rejects logs n sessions, each with a new recipient that is rejected with reply.
func (l *parityLog) rejects(client string, n int, reply string) {
	for range n {
		to := fmt.Sprintf("u%d@example.org", len(l.lines))
		text := strings.NewReplacer("TO", to, "CLIENT", client).Replace(reply)
		l.add("postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: %s; "+
			"from=<s@example.net> to=<%s> proto=ESMTP helo=<h>", client, text, to)
		l.add("postfix/smtpd[7]: disconnect from unknown[%s] ehlo=1 quit=1 commands=2", client)
	}
}

// A logForm returns the record for text that a container wrote to a stream. The last fragment of a line ends in a
// newline.
type logForm func(at time.Time, stream, text string) string

var logForms = map[string]logForm{
	"syslog": nil,
	"Docker": func(at time.Time, stream, text string) string {
		return toJSON(map[string]any{"log": text, "stream": stream, "time": at})
	},
	"CRI": func(at time.Time, stream, text string) string {
		text, isLast := strings.CutSuffix(text, "\n")
		tag := "P"
		if isLast {
			tag = "F"
		}
		return fmt.Sprintf("%s %s %s %s", at.Format(time.RFC3339Nano), stream, tag, text)
	},
	"journal": func(at time.Time, stream, text string) string {
		text, isLast := strings.CutSuffix(text, "\n")
		return toJSON(map[string]any{
			"__REALTIME_TIMESTAMP":      fmt.Sprint(at.UnixMicro()),
			"_COMM":                     "dockerd",
			"_UID":                      "0",
			"CONTAINER_NAME":            "mail",
			"CONTAINER_PARTIAL_MESSAGE": fmt.Sprint(!isLast),
			"PRIORITY":                  map[string]string{"stdout": "6", "stderr": "3"}[stream],
			"MESSAGE":                   text,
		})
	},
}

func toJSON(fields map[string]any) string {
	b, _ := json.Marshal(fields)
	return string(b)
}

// encode returns the log as a file. Unless form is nil, it is the log of a container in another time zone. Each line
// then has two fragments, some lines have no timestamp, and a client forges failed logins in nginx's output.
func (l *parityLog) encode(form logForm) string {
	if form == nil {
		return joinLines(l.lines)
	}

	const nginx = "2026/03/02 10:00:00 [info] 22#22: *7 client 192.0.2.66:40000 connected to 0.0.0.0:25\n"
	const forged = "%s imap-login: Info: Disconnected (auth failed, 1 attempts in 2 secs): " +
		"user=<u%d>, method=PLAIN, rip=198.18.66.7, lip=192.0.2.1\n"
	const firstFragmentLen = 30
	containerZone := time.FixedZone("", -(9*60+30)*60) // UTC-09:30

	var records []string
	for i, line := range l.lines {
		timestamp, text, _ := strings.Cut(line, " mx ")
		at, _ := time.Parse(time.RFC3339, timestamp)
		local := at.In(containerZone).Format(time.Stamp)
		if hasTimestamp := !strings.Contains(text, "[198.18.1.7]"); hasTimestamp {
			text = local + " mx " + text
		}

		records = append(records, form(at, "stdout", text[:firstFragmentLen]))
		if i%50 == 0 { // output on the other stream comes between the fragments
			records = append(records, form(at, "stderr", nginx), form(at, "stderr", fmt.Sprintf(forged, local, i)))
		}
		records = append(records, form(at, "stdout", text[firstFragmentLen:]+"\n"))
	}
	return joinLines(records)
}

// followLog yields a batch for each line that the agent's input reads from its log.
func followLog(t *testing.T, agent *agenttest.Agent) iter.Seq[*stream.Batch] {
	batches := make(chan stream.Batch)
	agenttest.Go(t, func(ctx context.Context) { _ = agent.Inputs.All[0].Run(ctx, nil, batches) })

	return func(yield func(*stream.Batch) bool) {
		for caughtUp := false; !caughtUp; {
			b := <-batches
			caughtUp = b.CaughtUp
			for line := range slices.Chunk(b.Lines, 1) {
				if !yield(&stream.Batch{Input: b.Input, ReadTime: b.ReadTime, Lines: line}) {
					return
				}
			}
		}
	}
}

// One log with several kinds of attacks is read by replay and by a running agent, in each of the logForms.
func TestReplayAndAgentMakeTheSameBlocks(t *testing.T) {
	const unknown = "550 5.1.1 <TO>: Recipient address rejected: User unknown in virtual mailbox table"
	const listed = "554 5.7.1 Service unavailable; Client host [CLIENT] blocked using bl.example.net"
	server, resolver, _ := resolvetest.Serve(t)
	for _, reversed := range []string{"2.0.0.127", "7.4.18.198", "7.5.18.198"} {
		server.Set(reversed+".bl.example.net.", "A", "127.0.0.2")
	}

	// Two senders and a user have a history.
	log := parityLog{at: time.Now().UTC()}
	now := log.at
	for days := 6; days > 3; days-- {
		log.at = now.AddDate(0, 0, -days)
		for i, client := range []string{"2001:db8:2::25", "198.18.5.7"} {
			log.add("postfix/smtpd[7]: 4B1A0%d%dF: client=unknown[%s]", days, i, client)
			log.add("postfix/qmgr[8]: 4B1A0%d%dF: from=<s@example.net>, size=4100, nrcpt=1 (queue active)", days, i)
			log.add("postfix/smtpd[7]: disconnect from unknown[%s] ehlo=1 mail=1 rcpt=1 data=1 quit=1 commands=5",
				client)
		}
	}
	log.add("dovecot: imap-login: Login: user=<anna@example.org>, method=PLAIN, " +
		"rip=192.0.2.10, lip=198.51.100.25, session=<s>")

	// Single clients run dictionary attacks.
	log.at = now
	for _, client := range []string{"198.18.1.7", "10.1.2.3", "2001:db8:1::bad", "2001:db8:2::bad", "198.18.9.10"} {
		log.rejects(client, 60, unknown)
	}

	// Two networks do the same. The first has allowlisted names.
	for i := 10; i < 50; i++ {
		client := fmt.Sprint("198.18.9.", i)
		name := fmt.Sprintf("h%d.pool.example.", i)
		server.Set(resolvetest.ReverseName(t, client), "PTR", name)
		server.Set(name, "A", client)
		log.rejects(client, 4, unknown)
		log.rejects(fmt.Sprint("198.18.8.", i), 4, unknown)
	}

	// A botnet guesses the user's password in several rounds, because the start of an attack is only estimated.
	const bots, rounds = 130, 3
	for i := range rounds * bots {
		log.add("dovecot: imap-login: Disconnected: Connection closed (auth failed, 1 attempts in 2 secs): "+
			"user=<anna@example.org>, method=PLAIN, rip=198.19.%d.7, lip=198.51.100.25, TLS, session=<s%d>", i%bots, i)
	}

	// A known and an unknown client are on a DNSBL.
	log.rejects("198.18.5.7", 2, listed)
	log.rejects("198.18.4.7", 2, listed)

	for name, form := range logForms {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("domain:pool.example"))
			writeFile(t, agent.Config.Logs.Inputs[0].File, log.encode(form))
			checkParity(t, agent, resolver)
		})
	}
}

// checkParity compares the blocks that the agent and replay make for the agent's log.
func checkParity(t *testing.T, agent *agenttest.Agent, resolver *resolve.Resolver) {
	want := blocksByReplay(t, agent, resolver)
	got := blocksByAgent(t, agent)

	slices.Sort(got)
	slices.Sort(want)
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the blocks differ (-replay +agent):\n%s", diff)
	}
}

func describeForParity(p netip.Prefix, cause block.Cause, scope block.Scope, d time.Duration) string {
	return fmt.Sprintf("%s %s %s %.0fh", p, cause, scope, d.Hours())
}

// blocksByReplay replays the agent's log with its config. It checks that each kind of attack has caused a block.
func blocksByReplay(t *testing.T, agent *agenttest.Agent, resolver *resolve.Resolver) (blocks []string) {
	o := options{files: []string{agent.Config.Logs.Inputs[0].File}, resolver: resolver, trustDNSBLs: true}
	r := newReplay(agent.Config, o, nil, io.Discard, io.Discard)
	if err := r.run(context.Background()); err != nil {
		t.Fatal(err)
	}

	for _, b := range r.blocks {
		blocks = append(blocks, describeForParity(b.Prefix, b.Cause, b.Scope, b.Until.Sub(b.BlockedAt)))
	}
	attackers := []string{"198.18.1.7/32", "2001:db8:1::/64", "2001:db8:2::bad/128", "198.18.8.0/24", "198.19.129.7/32"}
	for _, p := range attackers {
		if !hasBlockOf(r, p) {
			t.Errorf("replay did not block %s; its blocks are %q", p, blocks)
		}
	}
	return blocks
}

// blocksByAgent lets the agent process its log. As in replay, each line is processed only when the lookups for the
// previous one are complete.
func blocksByAgent(t *testing.T, agent *agenttest.Agent) (blocks []string) {
	const withoutPostconf = false
	agent.RefreshExemptions(t.Context(), withoutPostconf)
	agent.RunLookups(t)
	submit := func(r mtareject.Rejection) { agent.Driver.Submit(engine.RejectedClient(r)) }
	agenttest.Go(t, func(ctx context.Context) { agent.MTARejects.Run(ctx, submit) })

	// The engine saves the verdicts that wait for a lookup as a JSON array.
	isWaiting := false
	lookupsAreComplete := func() bool {
		if saved, changed := agent.Engine.SaveDeferred(); changed {
			isWaiting = string(saved) != "[]"
		}
		return !isWaiting
	}
	for line := range followLog(t, agent) {
		agent.Pipeline.Process(line)
		agenttest.Eventually(t, "no verdict waits for a PTR lookup", lookupsAreComplete)
	}
	agenttest.Eventually(t, "the listing is confirmed", func() bool { return agent.Drops("198.18.4.7") })

	entries, _ := agent.Table.List(block.Query{}, time.Now())
	for _, e := range entries {
		blocks = append(blocks, describeForParity(e.Prefix, e.Cause, e.Scope, e.Until.Sub(e.Since)))
	}
	return blocks
}
