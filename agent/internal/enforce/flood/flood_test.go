package flood

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// While the shield is off, the status must not show stale statistics or warnings.
func TestFloodStatusIsResetWhileShieldIsOff(t *testing.T) {
	f := &controller{
		opts:    &Options{IsOff: func() bool { return true }},
		holders: "192.0.2.1 (100)",
		stats:   control.Flood{Served: 100, Waiting: 20, Strangers: 110, Few: true},
	}
	f.poll(t.Context(), time.Now(), nil)
	warnings := map[string]string{}
	status := control.Status{}
	f.addStatus(&status, warnings)
	if len(warnings) > 0 || *status.Flood != (control.Flood{}) || len(status.Notes) > 0 {
		t.Errorf("%+v, %v", *status.Flood, warnings)
	}
}
