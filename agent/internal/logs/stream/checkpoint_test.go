package stream

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"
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
	f.Add([]byte(`{"v":1,"time":5,"files":[{"dev":1,"ino":2,"off":3,"n":256,"head":"` + strings.Repeat("ab", headHashDigits/2) + `"}]}`))
	f.Add(Checkpoint{Time: 7, Cursor: "s=aa5d661a;i=3;b=eb9d18c8;m=31170de6;t=660d4c55c8fb2;x=36e846a2"}.Encode())
	f.Add([]byte(`{"v":1}`))
	f.Add([]byte(`{"v":1,"files":[{"off":-1}]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := DecodeCheckpoint(b)
		if err != nil {
			if !errors.Is(err, ErrBadCheckpoint) {
				t.Errorf("error %v", err)
			}
			return
		}
		if len(m.Files) == 0 {
			m.Files = nil
		}
		again, err := DecodeCheckpoint(m.Encode())
		if err != nil || !reflect.DeepEqual(m, again) {
			t.Errorf("%s -> %s: %v", b, m.Encode(), err)
		}
		for _, p := range m.Files {
			if p.Offset < 0 || p.N < 0 || p.N > MaxHeadSize {
				t.Errorf("position %+v", p)
			}
		}
	})
}
