package stream

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestCheckpointEncodingMatchesPackageJSON(t *testing.T) {
	p := Position{Dev: 1 << 63, Ino: 131, Offset: 1 << 40, N: 4, Head: HeadHash([]byte("head")), Fingerprint: "AQID"}
	for _, m := range []Checkpoint{{}, {Time: 1795316820674122, Files: []Position{p}}, {Files: []Position{{}}}, {Files: []Position{p, p}}} {
		m.Version = checkpointVersion
		if want, _ := json.Marshal(m); string(m.Encode()) != string(want) {
			t.Errorf("got %s, want %s", m.Encode(), want)
		}
	}
}

func FuzzMark(f *testing.F) {
	head := strings.Repeat("ab", headHashDigits/2)
	f.Add([]byte(`{"v":1,"time":5,"files":[{"dev":1,"ino":2,"off":3,"n":256,"head":"` + head + `"}]}`))
	f.Add(Checkpoint{Time: 7, Cursor: "s=aa5d661a;i=3;b=eb9d18c8;m=31170de6;t=660d4c55c8fb2;x=36e846a2"}.Encode())
	f.Add([]byte(`{"v":1}`))
	f.Add([]byte(`{"v":1,"files":[{"off":-1}]}`))

	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := DecodeCheckpoint(b)
		if err != nil {
			if !errors.Is(err, ErrBadCheckpoint) {
				t.Errorf("DecodeCheckpoint(%q) = %v, want ErrBadCheckpoint", b, err)
			}
			return
		}

		if len(c.Files) == 0 {
			c.Files = nil
		}
		encoded := c.Encode()
		again, err := DecodeCheckpoint(encoded)
		if err != nil {
			t.Fatalf("DecodeCheckpoint(%s): %v", encoded, err)
		}
		if diff := cmp.Diff(c, again); diff != "" {
			t.Errorf("encoding and decoding changed the checkpoint %s (-want +got):\n%s", b, diff)
		}

		for _, p := range c.Files {
			if p.Offset < 0 || p.N < 0 || p.N > MaxHeadSize {
				t.Errorf("DecodeCheckpoint(%s) accepted the position %+v, want an error", b, p)
			}
		}
	})
}
