package tail

import (
	"encoding/json"
	"testing"
)

func TestCheckpointEncodingMatchesPackageJSON(t *testing.T) {
	p := position{Dev: 1 << 63, Ino: 131, Offset: 1 << 40, N: 4, Head: headHash([]byte("head")), Fingerprint: "AQID"}
	for _, m := range []checkpoint{{}, {Time: 1795316820674122, Files: []position{p}}, {Files: []position{{}}}, {Files: []position{p, p}}} {
		m.Version = checkpointVersion
		if want, _ := json.Marshal(m); string(m.encode()) != string(want) {
			t.Errorf("got %s, want %s", m.encode(), want)
		}
	}
}
