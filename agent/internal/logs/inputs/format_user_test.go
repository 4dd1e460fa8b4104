package inputs

import (
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/config"
)

func TestConfiguredUnitTrustsUserOfItsFormat(t *testing.T) {
	for unit, want := range map[string]bool{"maddy.service": true, "postfix.service": false, "": false} {
		log := withFormatUser(config.Default().Logs, config.Log{Journal: unit})
		if got := slices.Contains(log.Users, "maddy"); got != want {
			t.Errorf("the unit %q trusts the user maddy: %t, want %t", unit, got, want)
		}
	}
}
