package bpf

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// wantClosedPorts checks to which of the usual ports s drops the packets of attackerIP.
func wantClosedPorts(t *testing.T, s *Shield, want ...uint16) {
	t.Helper()
	const xdpDrop = 1

	var got []uint16
	for _, port := range []uint16{25, 143, 587, 993} {
		action, _, err := xdpProgram(s).Test(frame{src: attackerIP, port: port}.bytes())
		must(t, err)
		if action == xdpDrop {
			got = append(got, port)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the closed ports are %v, want %v", got, want)
	}
}

func TestOpenKeepsThePortsOfThePinnedPrograms(t *testing.T) {
	t.Parallel()
	detected := func() []uint16 { return []uint16{143} }
	fourteenPorts := []uint16{25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38}

	for _, tt := range []struct {
		name       string
		next       Options
		isRecorded bool
		want       []uint16
	}{
		{"same config", Options{DetectMailboxPorts: detected}, true, []uint16{25, 993}},
		{"no detection", Options{}, true, []uint16{25}},
		{"no record", Options{DetectMailboxPorts: detected}, false, []uint16{25, 143, 587}},
		{"port in another group", Options{DetectMailboxPorts: detected, MXPorts: []uint16{993}}, true, []uint16{993}},
		{"too many ports", Options{DetectMailboxPorts: detected, MXPorts: fourteenPorts}, true, []uint16{25}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.next.Pins = testPins(t)
			s := openTestShield(t, Options{Pins: tt.next.Pins, DetectMailboxPorts: detected})
			setPermanent(t, s, attackerIP+"/32", ScopeAll)
			wantClosedPorts(t, s, 25, 587)

			must(t, s.SetMailboxPorts([]uint16{993}))
			must(t, s.SetUnfilteredListeners([]netip.AddrPort{netip.AddrPortFrom(netip.Addr{}, 587)}))
			s.Close()
			if !tt.isRecorded {
				must(t, os.Remove(filepath.Join(tt.next.Pins, portChangesPin)))
			}

			for range 2 { // the second start follows one that has failed
				s = openTestShield(t, tt.next)
				wantClosedPorts(t, s, tt.want...)
				s.Close()
			}
		})
	}
}
