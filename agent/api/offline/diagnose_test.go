package offline

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

// TestAskDiagnosesPastedReply checks that a pasted SMTP reply is diagnosed without an agent, with a note that the logs
// were not searched.
func TestAskDiagnosesPastedReply(t *testing.T) {
	agent := openAgent(t, newStateDir(t))

	got, err := agent.Ask(t.Context(), "> 450 4.7.1 Client host rejected: [198.18.0.1]\r\n")
	if err != nil {
		t.Fatalf("Ask: %v", err)
	}
	if got.Result != control.ResultFree || got.About != "198.18.0.1" {
		t.Errorf("Ask = %q about %q, want free about 198.18.0.1", got.Result, got.About)
	}
	if want := "logs were not searched"; !strings.Contains(strings.Join(got.Notes, " "), want) {
		t.Errorf("Ask returned the notes %q, want %q in them", got.Notes, want)
	}
}

// The state file lists 203.0.113.5 as a local MX, so it is another server that has rejected it.
func TestAskRecognizesRejectionOfLocalMX(t *testing.T) {
	const reply = "554 5.7.1 Service unavailable; Client host [203.0.113.5] blocked using bl.example"
	agent := openAgent(t, newStateDir(t))

	got, err := agent.Ask(t.Context(), reply)
	if err != nil {
		t.Fatalf("Ask about the local MX: %v", err)
	}
	if got.Result != control.ResultElsewhere {
		t.Errorf("Ask about the local MX = %q, want elsewhere", got.Result)
	}
}

// The state file lists 203.0.113.6 as the MX of a filtering service, which also serves other sites.
func TestAskDoesNotTakeProviderForOwnServer(t *testing.T) {
	agent := openAgent(t, newStateDir(t))

	for addr, want := range map[string]control.AskResult{
		"203.0.113.5": control.ResultOwn,
		"203.0.113.6": control.ResultFree,
	} {
		got, err := agent.Ask(t.Context(), addr)
		if err != nil {
			t.Fatalf("Ask(%s): %v", addr, err)
		}
		if got.Result != want {
			t.Errorf("Ask(%s) = %q, want %q", addr, got.Result, want)
		}
	}
}
