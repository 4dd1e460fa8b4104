package gossip

import (
	"encoding/hex"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// Metadata written by older agents must remain readable.
func TestMetadataEncodingIsStable(t *testing.T) {
	m := nodeMeta{
		session:      sessionID{1, 2, 3, 4, 5, 6, 7, 8},
		wireVersions: Wire{1, 300},
		keys:         []KeyID{{0xde, 0xad, 0xbe, 0xef}, {1, 2, 3, 4}},
		version:      "1.2.3",
	}
	const golden = "01" + "0102030405060708" + "01" + "ac02" + "02" + "deadbeef" + "01020304" + "05" + "312e322e33"

	if got := hex.EncodeToString(m.appendTo(nil)); got != golden {
		t.Errorf("encoded metadata = %s, want %s", got, golden)
	}
	b, _ := hex.DecodeString(golden)
	wantParsedMeta(t, b, m)
	wantParsedMeta(t, slices.Concat(b, []byte("a later field")), m)

	for n := range len(b) {
		if _, err := parseMeta(b[:n]); err == nil {
			t.Errorf("parseMeta of the first %d bytes succeeded, want an error", n)
		}
	}
	for name, invalid := range map[string]string{
		"version 2":          "02" + golden[2:],
		"wire 0":             strings.Replace(golden, "01ac02", "00ac02", 1),
		"min over max":       strings.Replace(golden, "01ac02", "0201", 1),
		"three keys":         strings.Replace(golden, "ac0202", "ac0203", 1),
		"a key twice":        strings.Replace(golden, "deadbeef01020304", "deadbeefdeadbeef", 1),
		"control characters": strings.Replace(golden, "31", "1b", 1),
	} {
		b, _ := hex.DecodeString(invalid)
		if got, err := parseMeta(b); err == nil {
			t.Errorf("%s: parseMeta = %+v, want an error", name, got)
		}
	}

	// Alert IDs are appended.
	m.sentAlerts = []uint32{7, 0xdeadbeef}
	const withAlerts = golden + "0102" + "00000007" + "deadbeef"
	if got := hex.EncodeToString(m.appendTo(nil)); got != withAlerts {
		t.Errorf("encoded metadata with alert IDs = %s, want %s", got, withAlerts)
	}
	for _, alerts := range [][]uint32{nil, {}, {1}, make([]uint32, maxSentAlerts)} {
		m.sentAlerts = alerts
		wantParsedMeta(t, m.appendTo(nil), m)
	}

	// The longest possible metadata must fit memberlist's limit.
	m.version = strings.Repeat("v", 1000)
	if n := len(m.appendTo(nil)); n > maxMetaSize {
		t.Errorf("the longest metadata has %d bytes, want at most %d", n, maxMetaSize)
	}
}

func wantParsedMeta(t *testing.T, encoded []byte, want nodeMeta) {
	t.Helper()
	got, err := parseMeta(encoded)
	if err != nil {
		t.Fatalf("parseMeta(%x): %v", encoded, err)
	}
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(nodeMeta{})); diff != "" {
		t.Errorf("parseMeta(%x) mismatch (-want +got):\n%s", encoded, diff)
	}
}

func TestHighestCommonWireVersion(t *testing.T) {
	for _, tt := range []struct {
		a, b Wire
		want uint32
	}{
		{Wire{1, 1}, Wire{1, 1}, 1},
		{Wire{1, 3}, Wire{2, 5}, 3},
		{Wire{1, 2}, Wire{3, 4}, 0},
		{Wire{1, 2}, Wire{}, 0},
		{Wire{2, 9}, Wire{1, 2}, 2},
	} {
		if got := tt.a.highestCommon(tt.b); got != tt.want {
			t.Errorf("%v.highestCommon(%v) = %d, want %d", tt.a, tt.b, got, tt.want)
		}
		if got := tt.b.highestCommon(tt.a); got != tt.want {
			t.Errorf("%v.highestCommon(%v) = %d, want %d", tt.b, tt.a, got, tt.want)
		}
	}
}

func FuzzMeta(f *testing.F) {
	f.Add(nodeMeta{wireVersions: Wire{1, 2}, keys: []KeyID{{1}}, version: "x"}.appendTo(nil))
	f.Add([]byte{1})
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := parseMeta(b)
		if err != nil {
			return
		}

		if len(m.keys) > maxKeys || len(m.version) > maxVersionLen {
			t.Fatalf("parseMeta = %+v, want at most %d keys and %d bytes of version", m, maxKeys, maxVersionLen)
		}
		if wire := m.wireVersions; wire.Min == 0 || wire.Min > wire.Max {
			t.Fatalf("parseMeta returned the wire versions %v, want a valid range", wire)
		}
		wantParsedMeta(t, m.appendTo(nil), m)
	})
}

func TestMetadataFeatureFlagsRoundTrip(t *testing.T) {
	for _, alerts := range [][]uint32{nil, {}, {7, 8}} {
		meta := nodeMeta{wireVersions: Wire{1, 3}, sentAlerts: alerts, features: featureQuery}

		got, err := parseMeta(meta.appendTo(nil))
		if err != nil {
			t.Fatalf("parseMeta(%+v): %v", meta, err)
		}
		if diff := cmp.Diff(meta, got, cmp.AllowUnexported(nodeMeta{})); diff != "" {
			t.Errorf("metadata round trip mismatch (-want +got):\n%s", diff)
		}
	}
}
