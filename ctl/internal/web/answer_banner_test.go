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
	queued := &control.LogMatch{Queued: true}
	possiblyQueued := &control.LogMatch{Queued: true, MayHaveLeftQueue: true}
	bounce := &control.Rejection{Ours: true, Silent: true}

	for name, tt := range map[string]struct {
		answer control.Answer
		want   string
	}{
		"no mail":               {control.Answer{Result: free}, noMailAdvice},
		"accepted mail":         {control.Answer{Result: free, Passed: message}, acceptedAdvice},
		"queued mail":           {control.Answer{Result: free, Passed: queued}, queuedBanner.NextStep},
		"possibly queued mail":  {control.Answer{Result: free, Passed: possiblyQueued}, mayBeQueuedBanner.NextStep},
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
	around := freeSender(network, "address")

	onPeer := func(result control.AskResult, summary string) control.Answer {
		answer := answerWith(result, "", freeSender(client, "text"))
		answer.Senders[0].BlockedOn = []string{"mx2"}
		answer.Senders[0].Undo = undo
		answer.Nodes = []control.NodeReport{{Node: "mx2", Blocks: []control.NodeBlock{{Prefix: blocked.Prefix}}}}
		answer.Summary = summary
		return answer
	}

	// The summary is set because of the command that admits the delayed sender. The block may be unrelated.
	delayed := onPeer(control.ResultRefused, "summary")
	delayed.Senders = append(delayed.Senders, freeSender("198.18.3.1", "spf"))
	delayed.Senders[1].Why.Waits = "must wait"

	for name, tt := range map[string]struct {
		answer control.Answer
		want   banner
	}{
		"client":          {answerWith(control.ResultBlocked, client, blocked), blockedBanner},
		"network":         {answerWith(control.ResultBlocked, network, blocked, around), blockedInsideBanner},
		"doubt":           {answerWith(control.ResultUnclear, "", blocked), mayBeUnrelatedBanner},
		"text, peer":      {onPeer(control.ResultBlocked, ""), blockedElsewhereBanner},
		"domain, peer":    {onPeer(control.ResultBlocked, "summary"), blockedElsewhereBanner},
		"delay, peer":     {delayed, delayedBanner},
		"doubt, peer":     {onPeer(control.ResultUnclear, ""), mayBeUnrelatedBanner},
		"rejection, peer": {onPeer(control.ResultRefused, ""), refusedBanner},
	} {
		if got := newAnswerView(&tt.answer, visitor{}).banner; got != tt.want {
			t.Errorf("%s: got the headline %q, want %q", name, got.Headline, tt.want.Headline)
		}
	}
}

func TestPartlyDeliveredMessageHasItsOwnBanner(t *testing.T) {
	message := control.LogMatch{Time: time.Now(), Source: attackerPrefix.Addr()}
	earlier, ofOtherHost, onPeer := message, message, message
	earlier.Time = message.Time.Add(-time.Second)
	ofOtherHost.Source = message.Source.Next()
	onPeer.Node = "mx2"

	for name, tt := range map[string]struct {
		accepted *control.LogMatch
		want     banner
	}{
		"same message":    {&message, partlyDeliveredBanner},
		"earlier message": {&earlier, unclearBanner},
		"another host":    {&ofOtherHost, unclearBanner},
		"another node":    {&onPeer, unclearBanner},
		"none":            {nil, unclearBanner},
	} {
		answer := control.Answer{Result: control.ResultUnclear, Passed: tt.accepted, Refused: &message}
		if got := newAnswerView(&answer, visitor{}).Headline; got != tt.want.Headline {
			t.Errorf("%s: headline = %q, want %q", name, got, tt.want.Headline)
		}
	}
}
