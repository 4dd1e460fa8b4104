package bpf

import (
	"slices"
	"strings"
	"testing"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/btf"
)

// checkReasonEnum compares the names in the C enum with the strings of Reason.
func checkReasonEnum(t *testing.T, spec *ebpf.CollectionSpec) {
	t.Helper()
	var enum *btf.Enum
	if err := spec.Types.TypeByName("reason", &enum); err != nil {
		t.Fatal(err)
	}

	for _, v := range enum.Values {
		if v.Name == "REASONS" { // the last value is the number of reasons
			continue
		}
		if got := Reason(v.Value).String(); got != strings.ToLower(v.Name) {
			t.Errorf("C name is %s, Go name is %s", v.Name, got)
		}
	}
	if n := len(enum.Values) - 1; n != reasonCount {
		t.Errorf("C has %d reasons, Go has %d", n, reasonCount)
	}
}

// The structs that Go and C share must have the same sizes.
func TestGoStructsMatchCLayout(t *testing.T) {
	t.Parallel()
	spec, err := loadShield()
	must(t, err)

	const indexSize, wordSize = 4, 8 // the key of an array, and a uint64
	for _, tt := range []struct {
		name       string
		key, value uintptr
	}{
		{shieldMapExactV4, indexSize, unsafe.Sizeof(shieldLineV4{})},
		{shieldMapExactV6, indexSize, unsafe.Sizeof(shieldLineV6{})},
		{shieldMapBloomV4, indexSize, wordSize},
		{shieldMapBloomV6, indexSize, wordSize},
		{shieldMapCidrV4, unsafe.Sizeof(shieldCidrV4Key{}), unsafe.Sizeof(shieldCidrValue{})},
		{shieldMapCidrV6, unsafe.Sizeof(shieldCidrV6Key{}), unsafe.Sizeof(shieldCidrValue{})},
		{cidrRegionsMap, indexSize, wordSize * regionsEnd},
		{shieldMapCidrHash, indexSize, unsafe.Sizeof(shieldLineV6{})},
		{stateMap, indexSize, unsafe.Sizeof(shieldStateValue{})},
		{shieldMapCounters, unsafe.Sizeof(shieldReason(0)), wordSize},
	} {
		m := spec.Maps[tt.name]
		if uintptr(m.KeySize) != tt.key || uintptr(m.ValueSize) != tt.value {
			t.Errorf("%s: key and value have %d and %d bytes in C, want %d and %d",
				tt.name, m.KeySize, m.ValueSize, tt.key, tt.value)
		}
	}

	if got, want := spec.Variables[shieldVarPorts].Size(), uint32(unsafe.Sizeof([maxPorts]shieldPort{})); got != want {
		t.Errorf("ports: %d bytes, want %d", got, want)
	}
	if got, want := spec.Variables[shieldVarClock].Size(), uint32(unsafe.Sizeof(shieldClock{})); got != want {
		t.Errorf("clock: %d bytes, want %d", got, want)
	}

	for name := range spec.Maps {
		if !strings.HasPrefix(name, ".") && !slices.Contains(mapNames, name) {
			t.Errorf("map %s is missing from mapNames", name)
		}
	}
}
