package diagnose

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// This file invents helpdesk calls whose truth is known, writes the logs of two nodes, and judges the answers.

// A call is a question about one message, among other mail that the answer must not mistake for it.
type call struct {
	question   string
	message    invented
	others     []invented
	server     netip.Addr // the only host in the sender's SPF record
	isExim     bool
	isPeerDown bool
}

// An invented message arrives at mx1, where the helpdesk asks, or at its peer mx2.
type invented struct {
	fate   *fate
	sender string
	source netip.Addr
	node   string
	time   time.Time
}

func inventCall(rng *rand.Rand) call {
	const caller = "joe@firm.example"
	c := call{isExim: rng.IntN(3) == 0, isPeerDown: rng.IntN(8) == 0}
	c.server = netip.MustParseAddr(pickOne(rng, "198.51.100.70", "2001:db8:70::25"))
	forger := netip.MustParseAddr(pickOne(rng, "198.18.9.9", "2001:db8:99::9"))

	invent := func(sender string, source netip.Addr, age time.Duration, isAllowed func(*fate) bool) invented {
		for {
			f := &fates[rng.IntN(len(fates))]
			if (f.exim != "" || !c.isExim) && isAllowed(f) {
				return invented{f, sender, source, pickOne(rng, "mx1", "mx2"), now.Add(-age)}
			}
		}
	}
	isAboutMessage := func(f *fate) bool { return !f.isAboutServer && f.source == "" }

	c.message = invent(caller, c.server, time.Hour, func(*fate) bool { return true })
	if source := c.message.fate.source; source != "" {
		c.message.source = netip.MustParseAddr(source)
	}
	if rng.IntN(8) == 0 {
		c.message.fate = &neverSent
	} else if rng.IntN(2) == 0 {
		c.others = append(c.others, invent(caller, c.server, 72*time.Hour, isAboutMessage))
	}

	// Later mail of a colleague does not concern the caller's address, but it is mail of the domain and the server.
	c.question = pickOne(rng, caller, caller, "firm.example", c.message.source.String())
	if c.question == caller && rng.IntN(2) == 0 {
		c.others = append(c.others, invent("ann@firm.example", c.server, time.Minute, isAboutMessage))
	}

	// If the caller has sent nothing, a forger's message cannot be told from the caller's.
	if c.message.fate != &neverSent && rng.IntN(4) == 0 {
		sender := pickOne(rng, caller, "ceo@firm.example")
		age := pickOne(rng, 2*time.Minute, 48*time.Hour)
		c.others = append(c.others, invent(sender, forger, age, func(f *fate) bool { return f.isAboutServer }))
	}
	return c
}

func pickOne[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

// logOf returns the log of a node.
func (c *call) logOf(node string) string {
	regular := invented{&fates[0], "office@regular.example", netip.MustParseAddr("198.18.1.1"), node, now.AddDate(0, 0, -9)}
	messages := append([]invented{regular, c.message}, c.others...)
	slices.SortFunc(messages, func(a, b invented) int { return a.time.Compare(b.time) })

	var log strings.Builder
	for i, m := range messages {
		if m.node != node {
			continue
		}

		lines, start := m.fate.postfix, m.time.Format(time.RFC3339)+" "+node+" postfix/"
		id := fmt.Sprintf("4A1B2C3D%02d", i%2) // short queue IDs are used again
		if c.isExim {
			lines, start = m.fate.exim, m.time.Format(time.DateTime)+" "
			id = fmt.Sprintf("1tPabc-0001%02d-4X", i)
		}
		values := strings.NewReplacer("{id}", id, "{copy}", fmt.Sprintf("4A1B2C3D%02d", 1-i%2),
			"{ip}", m.source.String(), "{from}", m.sender)
		for line := range strings.Lines(lines) {
			log.WriteString(start + values.Replace(line))
		}
	}
	return log.String()
}

// callPeer connects a Service to that of the node mx2.
type callPeer struct {
	service *Service
	inputs  []stream.Input
	isDown  bool
}

func (*callPeer) PeerNames() []string { return []string{"mx2"} }

func (p *callPeer) Query(ctx context.Context, _ string, request []byte) ([]byte, error) {
	if p.isDown {
		return nil, errors.New("connection refused")
	}
	return p.service.AnswerLogSearch(ctx, p.inputs, request), nil
}

// ask returns the answer of mx1. The logs are written to dir.
func (c *call) ask(t *testing.T, dir string) control.Answer {
	mechanism := "ip4:"
	if c.server.Is6() {
		mechanism = "ip6:"
	}
	record := &dns.TXT{Txt: []string{"v=spf1 " + mechanism + c.server.String() + " -all"}}

	newNode := func(node string) (*Service, []stream.Input) {
		path := filepath.Join(dir, node+".log")
		if err := os.WriteFile(path, []byte(c.logOf(node)), 0o600); err != nil {
			t.Fatal(err)
		}
		inputs := []stream.Input{tail.NewFile(path, tail.FileOptions{})}

		s := newTestService(t, logsearch.Result{})
		s.Node = node
		s.Resolver = zoneResolver{"firm.example.TXT": {record}}
		s.HashLogin = func(name string) accounts.LoginHash {
			sum := sha256.Sum256([]byte(name))
			return accounts.LoginHash(sum[:])
		}
		s.SearchLogs = searchFile(path)
		return s, inputs
	}

	local, _ := newNode("mx1")
	peer, peerInputs := newNode("mx2")
	local.Peers = &callPeer{peer, peerInputs, c.isPeerDown}
	return local.Diagnose(t.Context(), c.question)
}

// fault returns why an answer is wrong, or "". An answer that admits what it does not know is not wrong.
func (c *call) fault(a *control.Answer) string {
	m := c.message
	text := a.Words + " " + strings.Join(a.Notes, " ")
	isReinjection := func(s control.AskSender) bool { return s.Prefix.Addr().IsLoopback() }
	switch {
	case slices.ContainsFunc(a.Senders, isReinjection):
		return "it takes the content filter for a server of the sender"
	case m.fate.source != "" && strings.Contains(text, m.source.String()+", which is not in"),
		m.fate.source != "" && len(c.others) == 0 && strings.Contains(text, "SPF"):
		return "it gives SPF advice for a client that no SPF record lists"
	case c.isPeerDown && !strings.Contains(a.Words, "mx2 were not searched"):
		return "it does not say that a node is missing"
	case a.Result == control.ResultUnclear:
		return ""
	case c.isPeerDown && a.Passed == nil && a.Refused == nil:
		return "it concludes that there is no mail, although a node is missing"
	case c.isPeerDown && m.node == "mx2":
		return "" // it describes an earlier message, and names the missing node
	}

	cited, wantResult := a.Passed, control.ResultFree
	if m.fate.reason != "" {
		cited, wantResult = a.Refused, control.ResultRefused
	}
	switch {
	case a.Result != wantResult:
		return "the result is not " + string(wantResult)
	case m.fate == &neverSent && !strings.Contains(a.Words, "no mail from it"):
		return "it does not say that there is no mail"
	case m.fate == &neverSent:
		return ""
	case cited == nil || cited.Source != m.source || !cited.Time.Equal(m.time):
		return "it cites another message"
	case m.node == "mx2" && !strings.Contains(a.Words, "on mx2"):
		return "it does not name the node"
	}

	refersToPeer := m.node == "mx2" && strings.Contains(a.Words, "see the log on mx2")
	if !refersToPeer && !regexp.MustCompile(m.fate.reason).MatchString(a.Words) {
		return "it lacks the reason " + m.fate.reason
	}
	return ""
}

func TestAnswersAgreeWithInventedCalls(t *testing.T) {
	const calls = 1000
	dir := t.TempDir()
	wrong, unclear := 0, 0
	for seed := range uint64(calls) {
		c := inventCall(rand.New(rand.NewPCG(seed, 130)))
		answer := c.ask(t, dir)
		if answer.Result == control.ResultUnclear {
			unclear++
		}

		fault := c.fault(&answer)
		if fault == "" {
			continue
		}
		if wrong++; wrong <= 5 {
			t.Errorf("seed %d: %s\nquestion: %s\nanswer (%s): %s\nnotes: %q\n%s%s",
				seed, fault, c.question, answer.Result, answer.Words, answer.Notes, c.logOf("mx1"), c.logOf("mx2"))
		}
	}

	t.Logf("%d calls: %d wrong, %d unclear", calls, wrong, unclear)
	if unclear > calls/6 { // a peer is down in one call of eight
		t.Errorf("%d of %d answers are unclear, want at most a sixth", unclear, calls)
	}
}
