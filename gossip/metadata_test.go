package gossip

import (
	"encoding/hex"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func sampleMeta() nodeMeta {
	return nodeMeta{
		session:      sessionID{1, 2, 3, 4, 5, 6, 7, 8},
		wireVersions: Wire{1, 300},
		keys:         []KeyID{{0xde, 0xad, 0xbe, 0xef}, {1, 2, 3, 4}},
		version:      "1.2.3",
	}
}

// These are the parts of the encoding of sampleMeta, in hexadecimal.
const (
	hexFormat  = "01"
	hexSession = "0102030405060708"
	hexWire    = "01" + "ac02" // the varints 1 and 300
	hexKeys    = "02" + "deadbeef" + "01020304"
	hexVersion = "05" + "312e322e33"

	hexSampleMeta = hexFormat + hexSession + hexWire + hexKeys + hexVersion
)

// Metadata written by older agents must remain readable.
func TestMetadataEncodingIsStable(t *testing.T) {
	meta := sampleMeta()
	encoded := meta.encode()

	if got := hex.EncodeToString(encoded); got != hexSampleMeta {
		t.Errorf("encoded metadata = %s, want %s", got, hexSampleMeta)
	}
	wantParsedMeta(t, encoded, meta)
	wantParsedMeta(t, slices.Concat(encoded, []byte("a later field")), meta)
}

func TestInvalidMetadataIsRejected(t *testing.T) {
	encoded := sampleMeta().encode()
	for n := range len(encoded) {
		if _, err := parseMeta(encoded[:n]); err == nil {
			t.Errorf("parseMeta of the first %d bytes succeeded, want an error", n)
		}
	}

	for name, invalid := range map[string]string{
		"format 2":           "02" + hexSession + hexWire + hexKeys + hexVersion,
		"wire 0":             hexFormat + hexSession + "00ac02" + hexKeys + hexVersion,
		"min over max":       hexFormat + hexSession + "0201" + hexKeys + hexVersion,
		"three keys":         hexFormat + hexSession + hexWire + "03deadbeef01020304" + hexVersion,
		"a key twice":        hexFormat + hexSession + hexWire + "02deadbeefdeadbeef" + hexVersion,
		"control characters": hexFormat + hexSession + hexWire + hexKeys + "051b2e322e33",
	} {
		b, _ := hex.DecodeString(invalid)
		if got, err := parseMeta(b); err == nil {
			t.Errorf("%s: parseMeta = %+v, want an error", name, got)
		}
	}
}

func TestAlertIDsAreAppendedToMetadata(t *testing.T) {
	meta := sampleMeta()
	meta.sentAlerts = []uint32{7, 0xdeadbeef}

	const want = hexSampleMeta + "01" + "02" + "00000007" + "deadbeef" // tag, count and IDs
	if got := hex.EncodeToString(meta.encode()); got != want {
		t.Errorf("encoded metadata with alert IDs = %s, want %s", got, want)
	}

	for _, alerts := range [][]uint32{nil, {}, {1}, make([]uint32, maxSentAlerts)} {
		meta.sentAlerts = alerts
		wantParsedMeta(t, meta.encode(), meta)
	}
}

func TestLongestMetadataFitsMemberlistLimit(t *testing.T) {
	meta := sampleMeta()
	meta.sentAlerts = make([]uint32, maxSentAlerts)
	meta.version = strings.Repeat("v", 1000)

	if n := len(meta.encode()); n > maxMetaSize {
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
	f.Add(nodeMeta{wireVersions: Wire{1, 2}, keys: []KeyID{{1}}, version: "x"}.encode())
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
		wantParsedMeta(t, m.encode(), m)
	})
}

func TestMetadataFeatureFlagsRoundTrip(t *testing.T) {
	for _, alerts := range [][]uint32{nil, {}, {7, 8}} {
		meta := nodeMeta{wireVersions: Wire{1, 3}, sentAlerts: alerts, features: featureDryRun}
		wantParsedMeta(t, meta.encode(), meta)
	}
}
