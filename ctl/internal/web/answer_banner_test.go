package web

import (
	"net/http"
	"net/url"
	"os"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

func TestNextStepFitsAnswer(t *testing.T) {
	const free, unclear = control.ResultFree, control.ResultUnclear
	message := &control.LogMatch{}
	bounce := &control.Rejection{Ours: true, Silent: true}

	for name, tt := range map[string]struct {
		answer control.Answer
		want   string
	}{
		"no mail":               {control.Answer{Result: free}, noMailAdvice},
		"accepted mail":         {control.Answer{Result: free, Passed: message}, acceptedAdvice},
		"queued mail":           {control.Answer{Result: free, Passed: &control.LogMatch{Queued: true}}, queuedBanner.NextStep},
		"old bounce":            {control.Answer{Result: free, Passed: message, Refusal: bounce}, newestErrorAdvice},
		"no sender":             {control.Answer{Result: unclear}, unclearBanner.NextStep},
		"bounce without sender": {control.Answer{Result: unclear, Refusal: bounce}, unknownSenderAdvice},
		"another message":       {control.Answer{Result: unclear, Refused: message}, unknownMessageAdvice},
		"unknown login":         {control.Answer{Result: unclear, Account: true}, userAdvice},
	} {
		if got := newAnswerView(&tt.answer, visitor{}).NextStep; got != tt.want {
			t.Errorf("%s: next step = %q, want %q", name, got, tt.want)
		}
	}
}

func TestHeadlineTellsAllowlistingFromUnblock(t *testing.T) {
	now := time.Now()
	allow := &block.Entry{Kind: block.Allow, Prefix: attackerPrefix, Since: now, Until: now.Add(7 * 24 * time.Hour)}
	blockUntil := func(end time.Time) []block.Entry {
		return []block.Entry{{Kind: block.Block, Since: now.Add(-2 * time.Hour), Until: end}}
	}

	for name, tt := range map[string]struct {
		entries []block.Entry
		letIn   time.Time
		want    string
	}{
		"never blocked": {nil, now, "This sender is allowlisted"},
		"expired block": {blockUntil(now.Add(-time.Hour)), now, "This sender is allowlisted"},
		"blocked":       {blockUntil(now.Add(time.Hour)), now, "This sender has been unblocked and allowlisted"},
		"mail since":    {blockUntil(now.Add(time.Hour)), time.Time{}, "This sender is allowlisted"},
	} {
		sender := senderWith("198.18.0.1", "address", block.Decision{Rule: block.RuleManualAllow, By: allow})
		sender.Why.Entries = tt.entries
		answer := answerWith(control.ResultFree, "198.18.0.1", sender)
		answer.Now = now
		answer.LetIn = tt.letIn

		page := renderAnswer(t, answer, roleHelpdesk)
		wantContains(t, name, page, tt.want+"</h1>", "until "+control.LocalTime(allow.Until))
	}
}

// The agent's answer has no details about the servers of a domain that has several.
func TestLookupOfDomainShowsAllowlistedServer(t *testing.T) {
	socket, _ := runAgent(t, newFakeAgent(t))
	helpdesk := serveBehindProxy(t, socket, os.Getuid()).asUser(roleHelpdesk, "alice")

	form := url.Values{"prefix": {"198.18.0.1"}, "ticket": {"4711"}, "for": {"7d"}}
	helpdesk.post("/let-in", form).want(http.StatusSeeOther)

	helpdesk.get("/?q=partner.example").want(http.StatusOK, "unblocked and allowlisted", "198.18.0.1, until")
}

func TestHeadlineSaysWhatIsBlocked(t *testing.T) {
	const client, network = "198.18.2.10", "198.18.2.0/24"
	blocked := senderWith(client, "text", block.Decision{Drop: true})

	for want, answer := range map[banner]control.Answer{
		blockedBanner:        answerWith(control.ResultBlocked, client, blocked),
		blockedInsideBanner:  answerWith(control.ResultBlocked, network, blocked, freeSender(network, "address")),
		mayBeUnrelatedBanner: answerWith(control.ResultUnclear, "", blocked),
	} {
		if got := newAnswerView(&answer, visitor{}).banner; got != want {
			t.Errorf("got the headline %q, want %q", got.Headline, want.Headline)
		}
	}
}
