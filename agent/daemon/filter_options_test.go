package daemon

import (
	"reflect"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/bpf"
)

// BenchmarkPacketRate in package bpf must measure what the agent loads, but cannot import its config.
func TestEmptyConfigGivesBenchmarkedOptions(t *testing.T) {
	want := bpf.Options{
		Pins:            bpf.DefaultPins,
		Interfaces:      []string{"auto"},
		Attach:          bpf.Auto,
		MXPorts:         []uint16{25},
		SubmissionPorts: []uint16{465, 587},
		Flood:           true,
		Trials:          true,
	}
	if got := filterOptions(config.Default()); !reflect.DeepEqual(got, want) {
		t.Errorf("the default config gives %+v, want %+v; change openAgentShield in package bpf too", got, want)
	}
}
