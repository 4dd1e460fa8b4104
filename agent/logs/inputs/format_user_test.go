package inputs

import (
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestConfiguredUnitTrustsUserOfItsFormat(t *testing.T) {
	for unit, want := range map[string]bool{"maddy.service": true, "postfix.service": false, "": false} {
		cfg := config.Default().Logs
		cfg.Inputs = []config.Log{{Journal: unit}}
		log := Configured(cfg)[0]
		if got := slices.Contains(log.Users, "maddy"); got != want {
			t.Errorf("the unit %q trusts the user maddy: %t, want %t", unit, got, want)
		}
	}
}
