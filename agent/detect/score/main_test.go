package score

import (
	"testing"

	"github.com/mxshield/mxshield/scripts/seeds"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestMain(m *testing.M) {
	seeds.ForRapid()
	m.Run()
}
