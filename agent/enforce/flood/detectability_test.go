package flood

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

func TestUndetectableReasonListsPorts(t *testing.T) {
	got := UndetectableReason([]uint16{465, 587}, mtaconf.ProcessLimit{Server: "Exim"}, nil)
	if want := "floods on ports 465 and 587 cannot be detected"; !strings.HasPrefix(got, want) {
		t.Errorf("UndetectableReason = %q, want prefix %q", got, want)
	}
}
