package offline

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

// TestAskDiagnosesPastedReply checks that a pasted SMTP reply is diagnosed without an agent, with a note that the logs
// were not searched.
func TestAskDiagnosesPastedReply(t *testing.T) {
	a := openAgent(t, newStateDir(t))
	got, err := a.Ask(t.Context(), "> 450 4.7.1 Client host rejected: [198.18.0.1]\r\n")
	if err != nil || got.Result != control.ResultFree || got.About != "198.18.0.1" || !strings.Contains(strings.Join(got.Notes, " "), "logs were not searched") {
		t.Errorf("%+v, %v", got, err)
	}
	got, err = a.Ask(t.Context(), "554 5.7.1 Service unavailable; Client host [203.0.113.5] blocked using bl.example")
	if err != nil || got.Result != control.ResultElsewhere { // The state file lists this address as a local MX.
		t.Errorf("%+v, %v", got, err)
	}
}
