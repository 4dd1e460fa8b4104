package score

import (
	"testing"

	"github.com/mxshield/mxshield/scripts/seeds"
)

func TestMain(m *testing.M) {
	seeds.ForRapid()
	m.Run()
}
