package flood

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// While the shield is off, the status must not show stale statistics or warnings.
func TestFloodStatusIsResetWhileShieldIsOff(t *testing.T) {
	ctl := &controller{
		opts:    &Options{IsOff: func() bool { return true }, History: history.New(score.DefaultConfig())},
		holders: "192.0.2.1 (100)",
		stats:   control.Flood{Served: 100, Waiting: 20, Strangers: 110, Few: true},
	}

	ctl.poll(t.Context(), time.Now(), nil)
	warnings := map[string]string{}
	status := control.Status{}
	ctl.addStatus(&status, warnings)

	if diff := cmp.Diff(control.Flood{}, *status.Flood); diff != "" {
		t.Errorf("flood statistics mismatch (-want +got):\n%s", diff)
	}
	if len(warnings) > 0 {
		t.Errorf("got the warnings %q, want none", warnings)
	}
	if len(status.Notes) > 0 {
		t.Errorf("got the notes %q, want none", status.Notes)
	}
}
