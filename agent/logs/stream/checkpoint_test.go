package stream

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// Checkpoints are stored in the state file, so their keys must not change.
func TestCheckpointEncodingIsStable(t *testing.T) {
	p := Position{Dev: 1 << 63, Ino: 131, Offset: 1 << 40, N: 4, Head: "ab", Fingerprint: "AQID"}
	tests := []struct {
		checkpoint Checkpoint
		want       string
	}{
		{Checkpoint{}, `{"v":1,"time":0}`},
		{Checkpoint{Time: 7, Cursor: "s=1"}, `{"v":1,"time":7,"cursor":"s=1"}`},
		{Checkpoint{Files: []Position{{}}}, `{"v":1,"time":0,"files":[{"dev":0,"ino":0,"off":0,"n":0,"head":""}]}`},
		{
			Checkpoint{Time: 1795316820674122, Files: []Position{p}},
			`{"v":1,"time":1795316820674122,"files":[` +
				`{"dev":9223372036854775808,"ino":131,"off":1099511627776,"n":4,"HEAD":"AQID","head":"ab"}]}`,
		},
	}

	for _, tt := range tests {
		if got := string(tt.checkpoint.Encode()); got != tt.want {
			t.Errorf("Encode(%+v) = %s, want %s", tt.checkpoint, got, tt.want)
		}
	}
}

// FuzzMark checks that any input is either rejected, or decodes to a valid checkpoint that survives a round trip.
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

		// Encode omits empty lists, so they come back as nil.
		if len(c.Files) == 0 {
			c.Files = nil
		}
		if len(c.Zones) == 0 {
			c.Zones = nil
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
